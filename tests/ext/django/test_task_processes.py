"""Tasks in the processes of a real worker."""

import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.ext.conftest import HOST, free_port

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
