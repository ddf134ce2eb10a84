"""Runs copies of the site in ``project`` as real processes."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.processes.addresses import free_addresses
from tests.processes.services import descendants, signal_each
from tests.waiting import until

PATIENCE_SECONDS = 90
PROJECT = Path(__file__).parent / "project"
ENVIRONMENT = {"DJANGO_SETTINGS_MODULE": "site_settings", "PYTHONHASHSEED": "0"}


class Site:
    def __init__(self, folder, stack, tasks=None, backend="flowactor.ext.django.Backend"):
        self.folder = shutil.copytree(PROJECT, folder)
        self._stack = stack
        self._web = None
        self.address = free_addresses(2)[0]  # a second core takes the next port
        choices = {"backend": backend, "connect": self.address, "tasks": tasks or {}}
        (folder / "choices.json").write_text(json.dumps(choices))
        for name in ("notes", "console"):
            (folder / name).touch()

    def spawn(self, *words, **streams):
        """Start a program of the site. By default, its output goes to the file ``console``."""
        console = self._stack.enter_context((self.folder / "console").open("a"))
        options = {"cwd": self.folder, "env": os.environ | ENVIRONMENT, "text": True}
        streams = {"stdout": console, "stderr": console} | streams
        process = subprocess.Popen([sys.executable, *words], **options, **streams)
        self._stack.enter_context(process)
        self._stack.callback(self.kill, process)
        return process

    def node(self, *options):
        return self.spawn("manage.py", "flowactor", "node", "--bootstrap", "--data=data", *options)

    def worker(self, *options):
        return self.spawn("manage.py", "flowactor", "worker", *options)

    def kill(self, process):
        if process.poll() is None:
            signal_each([process.pid, *descendants(process.pid)], signal.SIGKILL)
            process.wait()

    def ask(self, *words):
        """Let the web server do something."""
        if self._web is None:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            self._web = self.spawn("visit.py", **pipes, stderr=None)
        self._web.stdin.write(" ".join(words) + "\n")
        self._web.stdin.flush()
        return json.loads(self._web.stdout.readline())

    def begin(self, task, name, *arguments):
        """Enqueue a task of ``jobs``, wait until it has begun, and return its id."""
        result_id = self.ask("enqueue", f"jobs.{task}", name, *arguments)
        self.until(lambda: self.attempts(name))
        return result_id

    def outcome(self, result_id):
        self.until(lambda: self.ask("result", result_id)["status"] in {"SUCCESSFUL", "FAILED"})
        return self.ask("result", result_id)

    def attempts(self, name):
        lines = [line.split() for line in self.read("notes").splitlines()]
        return [int(line[1]) for line in lines if line[0] == name]

    def release(self, name):
        (self.folder / f"{name}.go").touch()

    def read(self, pattern):
        return "".join(file.read_text() for file in sorted(self.folder.glob(pattern)))

    def until(self, condition):
        until(
            condition, lambda: self.read("console")[-3000:], seconds=PATIENCE_SECONDS, interval=0.05
        )


@pytest.fixture(scope="session")
def migrated(tmp_path_factory):
    """The site's database, with all tables."""
    with ExitStack() as stack:
        site = Site(tmp_path_factory.mktemp("migrated") / "site", stack)
        assert site.spawn("manage.py", "migrate", "--skip-checks").wait() == 0, site.read("console")
    return site.folder / "db"


@pytest.fixture
def make_site(tmp_path, migrated):
    def make(tasks=None):
        site = Site(tmp_path / "site", stack, tasks)
        shutil.copy(migrated, site.folder)
        return site

    with ExitStack() as stack:
        yield make
