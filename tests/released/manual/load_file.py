"""Executes a file of the manual in the surroundings that its page assumes.

    python load_file.py FILE

A file that mentions Django gets a small project, and Django checks the settings that the file
defines. A FastAPI service is started and stopped.
"""

import os
import runpy
import sys
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from django.test import override_settings
from fastapi import FastAPI
from fastapi.testclient import TestClient


def set_up_django() -> None:
    backport = ["django_tasks"] if django.VERSION < (6,) else []
    settings.configure(
        INSTALLED_APPS=["flowactor.ext.django", *backport],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        FLOWACTOR={"connect": os.environ["FLOWACTOR_CONNECT"]},
        TASKS={"default": {"BACKEND": "flowactor.ext.django.Backend"}},
    )
    django.setup()


def main(file: Path) -> None:
    sys.path[0] = str(file.parent)
    if "django" in file.read_text():
        set_up_django()
    names = runpy.run_path(str(file), run_name="__main__")
    if "TASKS" in names:
        with override_settings(TASKS=names["TASKS"]):
            call_command("check")
    for value in names.values():
        if isinstance(value, FastAPI):
            with TestClient(value) as client:
                client.get("/openapi.json").raise_for_status()


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
