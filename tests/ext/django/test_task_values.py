"""Enums and other subclasses of JSON's types, between processes that import different modules."""

import os
import subprocess
import sys
from contextlib import suppress

import pytest

import flowactor as fa
from tests.ext.conftest import HOST, free_port
from tests.ext.django.conftest import until

pytestmark = pytest.mark.processes

SETTINGS = """
INSTALLED_APPS = ["flowactor.ext.django"]
TASKS = {{"default": {{"BACKEND": "flowactor.ext.django.Backend"}}}}
OPTIONS = {{"*.produce": {{"process": True}}}}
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
import enum, time, django
django.setup()
import jobs, large, views

class Size(enum.IntEnum):
    LARGE = 3

def show(result):
    while not result.is_finished:
        time.sleep(0.1)
        result.refresh()
    print(*result.errors or map(repr, result.return_value))

show(jobs.describe.enqueue(views.Meters(1.5), keys={views.Color.RED: 1, "a": 2}))
show(jobs.describe.enqueue(large.Color.RED, padding="x" * 200_000))
show(jobs.describe.enqueue(views.Color.RED, views.Color.BLUE, Size.LARGE))
show(jobs.produce.enqueue())
"""


def is_serving(address):
    with suppress(fa.Unavailable), fa.sync.connect(address) as client:
        return bool(client.queues.list())
    return False


def test_a_value_keeps_its_class_if_the_receiver_can_import_it(tmp_path, capfd):
    """Otherwise it arrives as plain JSON, like a member that only the next release has."""
    address = f"{HOST}:{free_port()}"
    files = {"settings": SETTINGS.format(address=address), "jobs": JOBS, "web": WEB}
    for name, text in (files | dict.fromkeys(["views", "large", "only_in_task"], CLASSES)).items():
        (tmp_path / f"{name}.py").write_text(text)
    environment = os.environ | {"DJANGO_SETTINGS_MODULE": "settings"}
    command = [sys.executable, "-m", "django", "flowactor", "node", "--bootstrap", "--data", "data"]
    with subprocess.Popen(command, cwd=tmp_path, env=environment) as node:
        try:
            until(lambda: is_serving(address))
            output = subprocess.check_output(
                [sys.executable, "web.py"],
                cwd=tmp_path,
                env=environment | {"NEXT_RELEASE": "1"},
                text=True,
                timeout=90,
            )
        finally:
            node.kill()
    assert "in workflow code" not in capfd.readouterr().err
    assert output.splitlines() == [
        "'Meters:1.5 m' 'Color:red' 'str:a'",
        "'Color:red'",
        "'Color:red' 'str:blue' 'int:3'",
        "2.0 m",
    ]
