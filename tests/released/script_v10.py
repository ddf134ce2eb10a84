"""A Django project with tasks, for the fixtures of data format 10. Frozen.

The variable WHEN goes into every result. With "then", the script ends while one task waits for a
retry, one waits in a paused queue, and others are still in the outbox.
"""

import json
import os
import sys
from pathlib import Path

import django
import trio
from django.conf import settings
from django.core.management import call_command
from django.db import models, transaction

import flowactor as fa
from flowactor.ext.django import make_app

WHEN = os.environ["WHEN"]
IDS = Path("ids.json")
CENTURY = 100 * 365 * 86_400
"""Nothing may expire, however old the fixture is."""
OPTIONS = {
    "retention": fa.Retention(completed=CENTURY, failed=CENTURY),
    "keep": CENTURY,
    "concurrency": 1,
    "tasks": {"__main__.flaky": {"retry": fa.RetryPolicy(maximum_attempts=2)}},
}
settings.configure(
    INSTALLED_APPS=["flowactor.ext.django"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": "shop.db",
            "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 30},
        }
    },
    TASKS={
        "default": {
            "BACKEND": "flowactor.ext.django.Backend",
            "QUEUES": ["default", "paused"],
            "OPTIONS": OPTIONS,
        }
    },
)
django.setup()

if django.VERSION >= (6, 0):
    from django.tasks import task
else:
    from django_tasks import task


class Size(models.TextChoices):
    LARGE = "L"


@task
def pack(what: str, size: str = "") -> str:
    return f"{what} {size!r} {WHEN}"


@task(takes_context=True)
def flaky(context) -> str:
    if WHEN == "then":
        raise fa.RetryAfter(86_400)
    return f"attempt {context.attempt} {WHEN}"


def open_node() -> fa.Node:
    return fa.Node(make_app(), fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True))


@transaction.atomic
def enqueue_first() -> list[str]:
    queued = pack.using(queue_name="paused").enqueue("queued", Size.LARGE)
    return [queued.id, flaky.enqueue().id, pack.enqueue("finished").id]


@transaction.atomic
def enqueue_last() -> list[str]:
    """Each priority has a lane of its own in the outbox."""
    return [
        pack.using(priority=priority).enqueue(f"priority {priority}", size=Size.LARGE).id
        for priority in (-1, 0, 1)
    ]


async def begin() -> list[str]:
    async with open_node() as node:
        await node.client.queues.pause("paused")
        ids = await trio.to_thread.run_sync(enqueue_first)
        await node.client.execute("django_outbox")
        await node.client.get_handle(ids[-1]).wait()
        return ids


async def finish(ids: list[str]) -> list[str]:
    async with open_node() as node:
        await node.client.queues.resume("paused")
        await node.client.get_handle(ids[1]).retry_now()
        await node.client.execute("django_outbox")
        return [await node.client.get_handle(task_id).result() for task_id in ids]


call_command("migrate", verbosity=0)
if WHEN == "then":
    IDS.write_text(json.dumps(trio.run(begin) + enqueue_last()))
else:
    sys.stdout.write(json.dumps(trio.run(finish, json.loads(IDS.read_text()))))
