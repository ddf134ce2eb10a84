"""A step or a task for each ``Work``, under its name. Every body waits for the file ``release``."""

import asyncio
import time
from pathlib import Path

from django.db import connection

import flowactor as fa
from flowactor.ext.django import make_app, once
from flowactor.ext.django.framework import task
from tests.ext.attempts import ledger

PAUSE_SECONDS = 0.25
STEP_OPTIONS = {
    "step": {"retry": fa.RetryPolicy(initial_interval=0.1)},
    "single_step": {"retry": fa.RetryPolicy(maximum_attempts=1)},
    "at_most_once": {"at_most_once": True},
}


def pauses(job):
    ledger.write(".", "begin", job)
    while not (job.startswith("late") or Path("release").exists()):
        yield PAUSE_SECONDS
    yield 0.02
    ledger.write(".", "end", job)


def define(work):
    def plain(job: str) -> None:
        if work.kind in ledger.WITH_ONCE:
            connection.cursor().execute("INSERT INTO bookings VALUES (%s)", [job])
        for seconds in pauses(job):
            time.sleep(seconds)

    async def asynchronous(job: str) -> None:
        for seconds in pauses(job):
            await asyncio.sleep(seconds)

    body = asynchronous if work.runner == "async" else plain
    body.__name__ = body.__qualname__ = work.name
    if work.is_task:
        return task(once(body) if work.kind in ledger.WITH_ONCE else body)
    label = "far" if work.place == "worker" else None
    return fa.step(process=work.runner == "process", on=label, **STEP_OPTIONS[work.kind])(body)


DEFINED = {work: define(work) for work in ledger.WORKS}
globals().update({work.name: defined for work, defined in DEFINED.items()})
app = make_app([defined for work, defined in DEFINED.items() if not work.is_task])
