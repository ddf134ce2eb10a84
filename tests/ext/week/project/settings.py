"""The settings of the site. They must have no option that the guides do not show."""

import json
import os

import django

import flowactor as fa

SECRET_KEY = "only for tests"
USE_TZ = True
INSTALLED_APPS = ["flowactor.ext.django", *([] if django.VERSION >= (6,) else ["django_tasks"])]
DATABASES = {"default": json.loads(os.environ["WEEK_DATABASE"])}
TASKS = {
    "default": {
        "BACKEND": "flowactor.ext.django.Backend",
        "QUEUES": ["default", "uploads", "webhooks", "mails-0"],
        "OPTIONS": {
            "connect": os.environ["WEEK_NODES"],
            "retry": {"webhooks": fa.RetryPolicy()},
            "start_to_close": {"uploads": 1},
            # A thread that hangs keeps its slot for a minute, in which several bursts arrive.
            "concurrency": {"uploads": 100},
            "tasks": {"jobs.make_report": {"start_to_close": 300, "process": True}},
        },
    }
}
