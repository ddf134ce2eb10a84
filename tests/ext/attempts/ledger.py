"""The ledger of a scenario, and the rules by which it is judged. This imports nothing of flowactor.

Each body writes ``begin`` and ``end``. The scenario adds the moments of its ``event``, and of the
``release`` after which the bodies may end.
"""

import itertools
import os
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

RUNNERS = ("thread", "async", "process")
PLACES = ("node", "worker")
REPEATABLE = ("step", "task", "once_task", "single_once")
KINDS = (*REPEATABLE, "single_step", "single_task", "at_most_once", "unique_task")
"""``single`` is ``maximum_attempts=1``, and ``unique_task`` is a task with ``at_most_once``.
Work with ``once`` may be repeated even with a single attempt, because it commits only once.
"""
WITH_ONCE = ("once_task", "single_once")
SHORT_SECONDS = 4
"""Work that ends this soon after a planned event is well within the shortest wait, 7 seconds."""


@dataclass(frozen=True)
class Work:
    """One step or task of the project."""

    kind: str
    runner: str
    place: str

    @property
    def name(self):
        return f"{self.kind}_{self.runner}_{self.place}"

    @property
    def is_task(self):
        return self.kind not in ("step", "single_step", "at_most_once")


WORKS = [
    Work(kind, runner, place)
    for kind, runner, place in itertools.product(KINDS, RUNNERS, PLACES)
    if not (kind in WITH_ONCE and runner == "async")
]


def write(folder, what, job="-"):
    with Path(folder, "ledger").open("a") as file:
        file.write(f"{time.monotonic():.3f} {what} {job} {os.getpid()}\n")


@dataclass(frozen=True)
class Line:
    time: float
    what: str
    job: str
    process: int


def read(folder, what=None):
    lines = (text.split() for text in Path(folder, "ledger").read_text().split("\n")[:-1])
    return [Line(float(a), b, c, int(d)) for a, b, c, d in lines if what in (None, b)]


def may_be_interrupted(work, plan, *, is_short):
    """True if the event is allowed to interrupt this work after it has begun."""
    match plan.event:
        case "kill node":
            return True
        case "kill worker":
            return work.place == "worker"
        case "kill process":
            return work.runner == "process" and not plan.is_importing
        case "failed import":
            return False
        case "read-only database":  # its transaction may be the one that is ended
            return work.kind in WITH_ONCE
        case "stop node" if plan.is_embedded and work.place == "node":
            return not is_short
        case "stop node" if plan.is_embedded and work.kind in ("at_most_once", "unique_task"):
            return not is_short  # no other owner may adopt it
        case "stop worker" if work.place == "node":
            return False
        case _:
            return work.kind == "step" and not is_short


def violations(plan, jobs, lines, bookings):
    """Describe what is wrong. ``jobs`` maps each job to its work, and ``bookings`` has a job for
    each row that a ``once`` function has committed.
    """
    counts = Counter((line.what, line.job) for line in lines)
    times = {line.what: line.time for line in lines}
    is_short = times["release"] - times["event"] < SHORT_SECONDS
    for job, work in jobs.items():
        begins, ends, rows = counts["begin", job], counts["end", job], bookings.count(job)
        is_safe = not may_be_interrupted(work, plan, is_short=is_short)
        if not begins:
            yield f"{job} has never begun"
        elif begins > 1 and work.kind not in REPEATABLE:
            yield f"{job} must not be repeated, but began {begins} times"
        elif is_safe and (begins, ends) != (1, 1):
            yield f"{job} must not be interrupted, but began {begins} and ended {ends} times"
        elif work.kind == "step" and not ends:
            yield f"{job} has retries, but never ended"
        elif work.kind in WITH_ONCE and (rows > 1 or (is_safe and not rows)):
            yield f"{job} was booked {rows} times"
