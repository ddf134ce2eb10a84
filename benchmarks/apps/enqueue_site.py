"""The tasks of bench_enqueue.py: one of Django, and two of ``@app.task``."""

import os

import django
import sqlalchemy as sql
from django.conf import settings

import flowactor as fa
from flowactor.ext.sqlalchemy import Database

FOLDER = os.environ["FOLDER"]
OPTIONS = {
    "transaction_mode": "IMMEDIATE",
    "timeout": 30,
    "init_command": "PRAGMA journal_mode=WAL",
}
DATABASE = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{FOLDER}/django.db"}
settings.configure(
    DATABASES={"default": DATABASE | {"OPTIONS": OPTIONS}},
    INSTALLED_APPS=["flowactor.ext.django"],
    FLOWACTOR={"connect": os.environ["FLOWACTOR_CONNECT"]},
    TASKS={"default": {"BACKEND": "flowactor.ext.django.Backend"}},
)
django.setup()

from django.tasks import task  # noqa: E402

from flowactor.ext.django import make_app  # noqa: E402

engine, metadata = sql.create_engine(f"sqlite:///{FOLDER}/sqlalchemy.db"), sql.MetaData()
app = make_app(databases=[Database(engine, metadata)])
app_without_database = fa.App()


@task
def django_task(to: str) -> None:
    pass


@app_without_database.task
def plain_task(to: str) -> None:
    pass


@app.task
def task_with_database(to: str) -> None:
    pass
