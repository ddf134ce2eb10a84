"""The tasks of the site. Each execution writes a line to the ledger when it begins."""

import json
import os
import time
from pathlib import Path
from xml.dom import minidom

import django
from django.db import connection

if django.VERSION >= (6,):
    from django.tasks import task
else:
    from django_tasks import task

RELEASE = 0  # each deploy edits this line
FEED = "<rows>" + "<row id='1'>text</row>" * 10_000 + "</rows>"
ROWS = json.dumps([{"id": number} for number in range(20_000)])


def note(job):
    execution = {
        "job": job,
        "release": RELEASE,
        "pid": os.getpid(),
        "megabytes": int(Path("/proc/self/statm").read_text().split()[1]) // 256,
        "files": len(list(Path("/proc/self/fd").iterdir())),
    }
    with Path(os.environ["WEEK_LEDGER"]).open("a") as ledger:
        ledger.write(json.dumps(execution) + "\n")


@task()
def send_receipt(job, seconds):
    """An ordinary short job."""
    note(job)
    connection.ensure_connection()
    time.sleep(seconds)


@task()
def make_report(job):
    """Runs in a process."""
    note(job)
    time.sleep(1)


@task()
def import_feed(job):
    """Leaves over 10 MB of cyclic garbage, which includes an open file."""
    note(job)
    connection.ensure_connection()
    document = minidom.parseString(FEED)
    document.source = Path(__file__).open()  # noqa: SIM115


@task(queue_name="uploads")
def upload(job):
    """Computes for a moment, and then waits for a service that never answers."""
    note(job)
    for _ in range(15):
        json.loads(ROWS)
    time.sleep(10**6)


@task(queue_name="webhooks")
def call_webhook(job):
    """Fails all week."""
    note(job)
    raise ConnectionError("the customer's server is down")


@task(queue_name="mails-0")
def greet_0(job):
    """Each deploy adds a task like this one, and renames their queue."""
    note(job)


@task()
def tag(job, *, option_0=None):
    """Each deploy adds a parameter."""
    note(job)
