"""Operates the Django site in ``project/`` as the manual describes, with three nodes."""

import json
import os
import shutil
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from tests.processes.addresses import free_addresses
from tests.processes.services import descendants, signal_each

PROJECT = Path(__file__).with_name("project")
PATIENCE_SECONDS = 120


@dataclass(frozen=True)
class Job:
    """An enqueued task. The ledger names it by its ``number``, and the cluster by its ``id``."""

    number: int
    task: str
    id: str


class Deployment:
    """The processes of the site. Each release is a copy of the project with edited code.

    Attributes:
        jobs: all tasks that were enqueued.
        stop_seconds: how long each stop of a node took.
        web_release: the release that the web process runs.
    """

    def __init__(self, folder, database):
        self.addresses = free_addresses(3)
        self.jobs, self.stop_seconds = [], []
        self.release = self.web_release = 0
        self._folder = folder
        self._nodes = {}
        self._web = None
        self._web_lock = threading.Lock()
        self._log = (folder / "log").open("a")
        settings = {"ENGINE": "django.db.backends.postgresql", "NAME": database.name}
        settings |= {"HOST": database.host, "PORT": database.port, "USER": database.user}
        self._environment = os.environ | {
            "WEEK_DATABASE": json.dumps(settings),
            "WEEK_NODES": ",".join(self.addresses),
            "WEEK_LEDGER": str(folder / "ledger"),
        }

    def start(self):
        self._write_release()
        self._run("manage.py", "migrate")
        for address in self.addresses:
            self._start_node(address)
        for address in self.addresses:
            self._wait_until(address, "--ready")
        self._replace_web()

    def deploy(self, choose):
        """Roll out a new release, to the nodes and the web process in a random order. The first
        deploy begins with the web process, whose new tasks no node can call yet.

        Every other deploy, including the first, signals all processes of a node, as systemd does.
        """
        self._write_release()
        order = choose.sample([*self.addresses, "web"], 4)
        if self.release == 2:
            order.sort(key=lambda address: address != "web")
        for address in order:
            if address == "web":
                self._replace_web()
            else:
                self._wait_until(address, "--safe-to-stop")
                self.stop_node(address, signals_all=self.release % 2 == 0)
                self._start_node(address)
                self._wait_until(address, "--ready")

    def stop_node(self, address, *, signals_all=False):
        began = time.monotonic()
        pid = self._nodes[address].pid
        signal_each([pid, *descendants(pid)] if signals_all else [pid])
        assert self._nodes[address].wait(PATIENCE_SECONDS) == 0, self.log()[-3000:]
        self.stop_seconds.append(time.monotonic() - began)

    def enqueue(self, task, *arguments, in_transaction=False, **keywords):
        with self._web_lock:
            number = len(self.jobs)
            self._web.stdin.write(
                json.dumps([task, [number, *arguments], keywords, in_transaction]) + "\n"
            )
            self._web.stdin.flush()
            job = Job(number, task, self._web.stdout.readline().strip())
            assert job.id, self.log()[-3000:]
            self.jobs.append(job)
        return job

    def executions(self):
        return [json.loads(line) for line in (self._folder / "ledger").read_text().splitlines()]

    def log(self):
        return (self._folder / "log").read_text()

    def close(self):
        for process in filter(None, [*self._nodes.values(), self._web]):
            with process:
                process.kill()
        self._log.close()

    def _write_release(self):
        self.release += 1
        jobs = shutil.copytree(PROJECT, self._folder / f"release-{self.release}") / "jobs.py"
        edited = "\n" * self.release + f"RELEASE = {self.release}"
        code = jobs.read_text().replace("RELEASE = 0", edited)
        for number in range(1, self.release + 1):
            code = code.replace("option_0=None", f"option_0=None, option_{number}=None")
            code += f'\n@task(queue_name="mails-0")\ndef greet_{number}(job):\n    note(job)\n'
        jobs.write_text(code)
        for file in (jobs, jobs.with_name("settings.py")):
            file.write_text(file.read_text().replace("mails-0", f"mails-{self.release}"))

    def _start_node(self, address):
        data = self._folder / f"data-{self.addresses.index(address)}"
        options = ["--data", data, "--listen", address, "--peers", ",".join(self.addresses)]
        self._nodes[address] = self._spawn("manage.py", "flowactor", "node", *options)

    def _replace_web(self):
        new = self._spawn("web.py", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        with self._web_lock:
            old, self._web = self._web, new
            self.web_release = self.release
        if old is not None:
            old.communicate(timeout=PATIENCE_SECONDS)

    def _wait_until(self, address, check):
        options = ["--connect", address, check, "--wait", str(PATIENCE_SECONDS)]
        self._run("-m", "flowactor", "health", *options)

    def _run(self, *words):
        assert self._spawn(*words).wait() == 0, self.log()[-3000:]

    def _spawn(self, *words, stdin=subprocess.DEVNULL, stdout=None):
        return subprocess.Popen(
            [sys.executable, *words],
            cwd=self._folder / f"release-{self.release}",
            env=self._environment,
            stdin=stdin,
            stdout=stdout or self._log,
            stderr=self._log,
            text=True,
            start_new_session=True,  # as under a process manager
        )
