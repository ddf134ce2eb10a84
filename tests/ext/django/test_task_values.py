"""Enums and other subclasses of JSON's types, between processes that import different modules."""

import os
import subprocess
import sys
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

import flowactor as fa
from tests.ext.conftest import HOST, free_port
from tests.waiting import until

pytestmark = pytest.mark.processes

SETTINGS = """
INSTALLED_APPS = ["flowactor.ext.django"]
TASKS = {{"default": {{"BACKEND": "flowactor.ext.django.Backend"}}}}
OPTIONS = {{"*.produce": {{"process": True}}, "*.on_worker": {{"on": "heavy"}}}}
FLOWACTOR = {{"connect": {address!r}, "timeout": 60, "databases": [], "tasks": OPTIONS}}
"""
JOBS = """
import time
from flowactor.ext.django.framework import task

IMPORTED_AT = time.time()

@task
def describe(*values, keys=(), padding=""):
    return [f"{type(value).__name__}:{value}" for value in (*values, *keys)]

@task
def on_worker(*values, **options):
    return describe.call(*values, **options)

@task
def produce():
    import only_in_task
    length = only_in_task.Meters(2)
    length.bounds = (1, 3)
    return [length]
"""
CLASSES = """
import os, random
from django.db import models

random.random()  # workflow code must not do this, but a module may

class Color(models.TextChoices):
    RED = "red"
    if "NEXT_RELEASE" in os.environ:
        BLUE = "blue"

class Meters(float):
    def __init__(self, value):
        self.is_exact = True

    def __repr__(self):
        return f"{float(self)} m"
"""
WEB = """
import contextlib, enum, time, django, flowactor
django.setup()
import jobs, large, views

class Size(enum.IntEnum):
    LARGE = 3

def show(result):
    while not result.is_finished:
        time.sleep(0.1)
        with contextlib.suppress(flowactor.Unavailable):  # the only node is being deployed
            result.refresh()
    print(*result.errors or map(repr, result.return_value))
"""
IMPORTABLE = """
show(jobs.describe.enqueue(views.Meters(1.5), keys={views.Color.RED: 1, "a": 2}))
show(jobs.describe.enqueue(large.Color.RED, padding="x" * 200_000))
show(jobs.describe.enqueue(views.Color.RED, Size.LARGE))
show(jobs.produce.enqueue())
"""
NOT_DEPLOYED = """
import added
results = [
    jobs.on_worker.enqueue(views.Color.BLUE),
    jobs.on_worker.enqueue(keys={views.Color.BLUE: 1}),
    jobs.on_worker.enqueue(large.Color.BLUE, padding="x" * 200_000),
    jobs.on_worker.enqueue(added.Meters(1)),
]
for result in results:
    show(result)
"""
NODE = ("-m", "django", "flowactor", "node", "--data", "data")
WORKER = ("-m", "django", "flowactor", "worker", "--label", "heavy")


@dataclass
class Site:
    folder: Path
    address: str

    @contextmanager
    def running(self, *arguments, is_new=False):
        """Run Python in the project, with the code of the current or the next release."""
        environment = os.environ | {"DJANGO_SETTINGS_MODULE": "settings"}
        if is_new:
            environment |= {"NEXT_RELEASE": "1", "PYTHONPATH": str(self.folder / "next_release")}
        command = [sys.executable, *arguments]
        with subprocess.Popen(
            command, cwd=self.folder, env=environment, stdout=subprocess.PIPE, text=True
        ) as process:
            try:
                yield process
            finally:
                process.kill()


def is_serving(address):
    with suppress(fa.Unavailable), fa.sync.connect(address) as client:
        return bool(client.queues.list())
    return False


@pytest.fixture
def site(tmp_path):
    site = Site(tmp_path, f"{HOST}:{free_port()}")
    files = {"settings": SETTINGS.format(address=site.address), "jobs": JOBS}
    modules = ["views", "large", "only_in_task", "next_release/added"]
    (tmp_path / "next_release").mkdir()
    for name, text in (files | dict.fromkeys(modules, CLASSES)).items():
        (tmp_path / f"{name}.py").write_text(text)
    return site


def test_a_value_keeps_its_class_if_the_receiver_can_import_it(site, capfd):
    """A class from the sender's ``__main__`` arrives as plain JSON."""
    with site.running(*NODE, "--bootstrap"):
        until(lambda: is_serving(site.address))
        with site.running("-c", WEB + IMPORTABLE, is_new=True) as web:
            output, _ = web.communicate(timeout=90)
    assert "in workflow code" not in capfd.readouterr().err
    assert output.splitlines() == [
        "'Meters:1.5 m' 'Color:red' 'str:a'",
        "'Color:red'",
        "'Color:red' 'int:3'",
        "2.0 m",
    ]


def test_a_task_waits_for_the_class_of_its_argument(site):
    """The web process is deployed first, then the node, and then the worker."""

    def all_tasks_mention(text):
        with suppress(fa.Unavailable), fa.sync.connect(site.address) as client:
            runs = [client.get_handle(run.workflow_id) for run in client.search("type=django_task")]
            views = [run.describe() for run in runs]
            assert all(view.status.is_open for view in views)
            return sum(text in repr(view) for view in views) == 4
        return False

    with site.running(*NODE, "--bootstrap") as old_node:
        until(lambda: is_serving(site.address))
        with site.running("-c", WEB + NOT_DEPLOYED, is_new=True) as web:
            until(lambda: all_tasks_mention("an argument has the"))
            old_node.terminate()
            old_node.wait(60)
            with site.running(*NODE, is_new=True):
                with site.running(*WORKER) as old_worker:
                    until(lambda: all_tasks_mention("waiting for code"))
                    old_worker.terminate()
                    old_worker.wait(60)
                with site.running(*WORKER, is_new=True):
                    output, _ = web.communicate(timeout=90)
    assert output.splitlines() == ["'Color:blue'"] * 3 + ["'Meters:1.0 m'"]
