"""The Django site of bench_split.py. Each task notes in a file how long it has waited."""

import os
import time
from pathlib import Path

import django
from django.conf import settings

import flowactor as fa

FOLDER = Path(os.environ["SPLIT_FOLDER"])
DELAYS = FOLDER / "delays"
settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": FOLDER / "site.db",
            "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 30},
        }
    },
    INSTALLED_APPS=["flowactor.ext.django"],
    FLOWACTOR={"connect": os.environ["SPLIT_ADDRESS"]},
)
django.setup()

from flowactor.ext.django import make_app  # noqa: E402  # it needs the settings


@fa.step
def task(enqueued: float) -> None:
    with DELAYS.open("a") as file:
        file.write(f"{time.time() - enqueued}\n")


@fa.step
async def nothing() -> None:
    pass


@fa.workflow
async def stored(sleep_seconds: float) -> None:
    await nothing()
    if sleep_seconds:
        await fa.sleep(sleep_seconds)


TASKS = fa.Queue("tasks", concurrency=16)
app = make_app([task, stored], queues=[TASKS])
