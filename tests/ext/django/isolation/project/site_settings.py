"""The settings. Connections are kept, so that a session can pass from one attempt to the next."""

import json
from importlib.util import find_spec
from pathlib import Path

CHOICES = json.loads(Path("choices.json").read_text())

SECRET_KEY = "only for tests"
INSTALLED_APPS = ["flowactor.ext.django"] + ([] if find_spec("django.tasks") else ["django_tasks"])
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "CONN_MAX_AGE": 600,
        **CHOICES["database"],
    }
}
TASKS = {"default": {"BACKEND": "flowactor.ext.django.Backend"}}
FLOWACTOR = {
    "app": "work:app",
    "connect": CHOICES["connect"],
    "timeout": 60,
    "tasks": {
        "timeouts.export": {"start_to_close": 0.5},
        "timeouts.export_remotely": {"start_to_close": 0.5, "on": "far"},
        "*_in_a_process": {"process": True},
        "*_on_a_worker": {"on": "far"},
        "*_in_a_workers_process": {"on": "far", "process": True},
    },
}
