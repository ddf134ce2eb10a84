"""The Django settings of every host. A scenario's folder is the working directory."""

import json
import os
import time
from importlib.util import find_spec
from pathlib import Path

import flowactor as fa
from tests.ext.attempts import ledger

CHOICES = json.loads(os.environ["ATTEMPTS_CHOICES"])

if Path("import raises").exists() or Path("import exits").exists():
    ledger.write(".", "refused")
    if Path("import exits").exists():
        os._exit(1)
    raise ImportError("the deploy is not complete")
if Path("import waits").exists():
    ledger.write(".", "importing")
    while Path("import waits").exists():
        time.sleep(0.1)


def options_of(work):
    options = {"process": work.runner == "process", "at_most_once": work.kind == "unique_task"}
    if work.kind.startswith("single"):
        options["retry"] = fa.RetryPolicy(maximum_attempts=1)
    return options | ({"on": "far", "queue": "far"} if work.place == "worker" else {})


SECRET_KEY = "only for tests"
INSTALLED_APPS = ["flowactor.ext.django"] + ([] if find_spec("django.tasks") else ["django_tasks"])
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", **CHOICES["database"]}}
TASKS = {"default": {"BACKEND": "flowactor.ext.django.Backend", "QUEUES": ["default", "far"]}}
FLOWACTOR = {
    "app": "tests.ext.attempts.project:app",
    "connect": CHOICES["connect"],
    "concurrency": 100,
    "tasks": {
        f"tests.ext.attempts.project.{work.name}": options_of(work)
        for work in ledger.WORKS
        if work.is_task
    },
}
