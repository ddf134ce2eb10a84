"""Tasks in the processes of a real worker."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.ext.conftest import HOST, free_port
from tests.processes.services import descendants, signal_each
from tests.waiting import until

pytestmark = pytest.mark.processes

SETTINGS = """
INSTALLED_APPS = ["flowactor.ext.django"]
DATABASES = {{"default": {database!r}}}
OPTIONS = {{"on": "heavy", "process": True, "tasks": {{"*.hang": {{"start_to_close": 2}}}}}}
TASKS = {{"default": {{"BACKEND": "flowactor.ext.django.Backend", "OPTIONS": OPTIONS}}}}
FLOWACTOR = {{"connect": {address!r}, "timeout": 60}}
"""
JOBS = """
import os, time
from django.db import connection
from flowactor.ext.django.framework import task

@task
def hang():
    connection.cursor().execute("SELECT pg_advisory_lock(1), pg_sleep(600)")

@task
def crash():
    os._exit(1)

@task
def take_lock():
    connection.cursor().execute("SET lock_timeout = '20s'")
    connection.cursor().execute("SELECT pg_advisory_lock(1)")

def main():
    for each in (hang, crash, take_lock):
        result = each.enqueue()
        while not result.is_finished:
            time.sleep(0.2)
            result.refresh()
        print(result.attempts, *(error.exception_class.__name__ for error in result.errors))
"""


def test_a_killed_task_releases_its_locks(tmp_path, postgres):
    """Without a policy, neither a timeout nor the death of a process is retried."""
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": postgres.name}
    database |= {"HOST": postgres.host, "PORT": postgres.port, "USER": postgres.user}
    address = f"{HOST}:{free_port()}"
    (tmp_path / "settings.py").write_text(SETTINGS.format(database=database, address=address))
    (tmp_path / "jobs.py").write_text(JOBS)
    manage = [sys.executable, "-m", "django"]
    place = {"cwd": tmp_path, "env": os.environ | {"DJANGO_SETTINGS_MODULE": "settings"}}
    subprocess.check_call([*manage, "migrate"], **place)
    with ExitStack() as stack:
        for words in (
            ["node", "--bootstrap", "--data", "data"],
            ["worker", "--recycle-after", "1"],
        ):
            process = stack.enter_context(subprocess.Popen([*manage, "flowactor", *words], **place))
            stack.callback(process.kill)
        shell = [*manage, "shell", "-v0", "-c", "import jobs; jobs.main()"]
        output = subprocess.check_output(shell, text=True, timeout=120, **place)
    assert output.splitlines() == ["1 StepTimedOut", "1 Unavailable", "1"]


REPORT_SETTINGS = """
import django
SECRET_KEY, INSTALLED_APPS = "only for tests", ["flowactor.ext.django"]
TASKS = {{"default": {{"BACKEND": "flowactor.ext.django.Backend"}}}}
OPTIONS = {{"*": {{"on": "heavy", "process": {process}}}, "*.fail": {{"start_to_close": 3}}}}
FLOWACTOR = {{"connect": {address!r}, "timeout": 60, "databases": [], "tasks": OPTIONS}}
ADMINS = ["ann@example.com" if django.VERSION >= (6,) else ("Ann", "ann@example.com")]
EMAIL_BACKEND, EMAIL_FILE_PATH = "django.core.mail.backends.filebased.EmailBackend", "mails"
LOGGING = {{
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {{"mail": {{"class": "django.utils.log.AdminEmailHandler", "level": "ERROR"}}}},
    "loggers": {{"django_tasks": {{"handlers": ["mail"]}}}},
}}
"""
REPORTS = """
import os, subprocess, time
from flowactor.ext.django.framework import task

time.sleep(float(os.environ.get("IMPORT_SECONDS", 0)))

class NoPrice(Exception):
    pass

@task
def fail():
    raise NoPrice("row " + "17")

@task(takes_context=True)
def convert(context):
    if context.attempt == 1:
        subprocess.check_call(["/bin/sh", "-c", ": > began; exec sleep 100"])

def main():
    for each in (fail, convert):
        result = each.enqueue()
        while not result.is_finished:
            time.sleep(0.2)
            result.refresh()
        print(result.attempts, *(error.exception_class.__name__ for error in result.errors))
"""


@pytest.mark.parametrize("process", [False, True])
def test_a_task_behaves_alike_in_a_thread_and_in_a_process(tmp_path, process):
    """Its import does not count towards its time limit, and its error is mailed with a traceback.
    An attempt that a deploy cuts off is repeated, and is not mailed.
    """
    address = f"{HOST}:{free_port()}"
    (tmp_path / "settings.py").write_text(REPORT_SETTINGS.format(process=process, address=address))
    (tmp_path / "jobs.py").write_text(REPORTS)

    def manage(*words, import_seconds=0, **options):
        env = os.environ | {
            "DJANGO_SETTINGS_MODULE": "settings",
            "IMPORT_SECONDS": str(import_seconds),
        }
        command = [sys.executable, "-m", "django", *words]
        child = subprocess.Popen(command, cwd=tmp_path, env=env, text=True, **options)
        stack.callback(stack.enter_context(child).kill)
        return child

    with ExitStack() as stack:
        manage(
            "flowactor", "node", "--bootstrap", "--data", "data", stdout=subprocess.PIPE
        ).stdout.readline()
        worker = manage("flowactor", "worker", import_seconds=4)
        web = manage("shell", "-v0", "-c", "import jobs; jobs.main()", stdout=subprocess.PIPE)
        until((tmp_path / "began").exists)
        signal_each([worker.pid, *descendants(worker.pid)])
        worker.wait(60)
        manage("flowactor", "worker")
        assert web.communicate(timeout=60)[0].splitlines() == ["1 NoPrice", "2"]
    mails = "".join(file.read_text() for file in tmp_path.glob("mails/*"))
    assert mails.count("Subject:") == 1
    for part in ("Exception Type: NoPrice", "Exception Value: row 17", 'raise NoPrice("row "'):
        assert part in mails


SESSION_SETTINGS = """
INSTALLED_APPS = ["flowactor.ext.django"]
DATABASES = {{"default": {database!r}}}
OPTIONS = {{"on": "heavy", "process": True, "tasks": {{"jobs.charge": {{"at_most_once": True}}}}}}
BACKEND = {{"BACKEND": "flowactor.ext.django.Backend", "QUEUES": ["default", "mails"]}}
TASKS = {{"default": BACKEND | {{"OPTIONS": OPTIONS}}}}
FLOWACTOR = {{"connect": {address!r}, "timeout": 60}}
"""
SESSION_JOBS = """
import gc, json, os, time
from django.db import connection
import flowactor as fa
from flowactor.ext.django.framework import task

@task
def session():
    cursor = connection.cursor()
    cursor.execute(
        "SELECT pg_backend_pid(), current_setting('application_name'),"
        " current_setting('client_connection_check_interval')"
    )
    found = cursor.fetchone()
    cursor.execute("SET application_name = 'earlier'; SET client_connection_check_interval = 0")
    return found

@task
def fork():
    if not (child := os.fork()):
        gc.collect()  # finds the spare session of its parent
        connection.cursor().execute("SELECT 1")
        connection.close()
        os._exit(0)
    return [os.waitpid(child, 0)[1], session.call()]

@task(queue_name="mails", priority=7)
def place():
    info = fa.step_info()
    return [info.place.queue, info.place.priority, info.is_at_most_once]

@task
def charge():
    return fa.step_info().is_at_most_once

def main():
    values = []
    for each in (session, session, session, fork, session, place, charge):
        result = each.enqueue()
        while not result.is_finished:
            time.sleep(0.05)
            result.refresh()
        values.append(result.return_value)
    print(json.dumps(values))
"""


def test_a_process_reuses_its_session_after_a_reset(tmp_path, postgres):
    """A fork leaves the spare session alone, but it is not reused after that attempt. The worker's
    pool knows the queue of a task, and whether it is at-most-once.
    """
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": postgres.name}
    database |= {"HOST": postgres.host, "PORT": postgres.port, "USER": postgres.user}
    database |= {"CONN_MAX_AGE": 600}
    address = f"{HOST}:{free_port()}"
    settings = SESSION_SETTINGS.format(database=database, address=address)
    (tmp_path / "settings.py").write_text(settings)
    (tmp_path / "jobs.py").write_text(SESSION_JOBS)
    manage = [sys.executable, "-m", "django"]
    place = {"cwd": tmp_path, "env": os.environ | {"DJANGO_SETTINGS_MODULE": "settings"}}
    subprocess.check_call([*manage, "migrate"], **place)
    with ExitStack() as stack:
        for words in (["node", "--bootstrap", "--data", "data"], ["worker", "--processes", "1"]):
            process = stack.enter_context(subprocess.Popen([*manage, "flowactor", *words], **place))
            stack.callback(process.kill)
        shell = [*manage, "shell", "-v0", "-c", "import jobs; jobs.main()"]
        output = subprocess.check_output(shell, text=True, timeout=120, **place)
    *before, forked, after, queue, is_at_most_once = json.loads(output)
    assert before == [[before[0][0], "", "1s"]] * 3
    assert forked == [0, before[0]]
    assert after[0] != before[0][0]
    assert queue == ["mails", 7, False]
    assert is_at_most_once
