"""Generated steps that mix computing, locks, sleeps and pools, for bench_pacing.py."""

import copy
import hashlib
import io
import logging
import random
import sqlite3
import threading
import time
from collections.abc import Callable

import attrs
import cachetools
import django
from django.conf import settings
from django.template import Context, Template
from sqlalchemy.pool import QueuePool

settings.configure(TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}])
django.setup()

MAIL = Template("{% for price in prices %}{{ price|floatformat:2 }}{% endfor %}")
ROW = {"id": 1, "tags": ["a", "b"], "owner": {"id": 1}}
BLOCK = bytes(1_000_000)
POOL = QueuePool(lambda: sqlite3.connect(":memory:", check_same_thread=False))
LOCK = threading.Lock()
SEMAPHORE = threading.Semaphore(3)
LOGGER = logging.getLogger("mixed steps")
LOGGER.addHandler(logging.StreamHandler(io.StringIO()))
LOGGER.propagate = False


def compute(rows: int = 100) -> None:
    for _ in range(rows):
        copy.deepcopy(ROW)


def template() -> None:
    """Django takes a short lock for each number that it formats."""
    MAIL.render(Context({"prices": range(25)}))


@cachetools.cached(cachetools.TTLCache(100, 60), lock=threading.Lock())
def look_up(key: int) -> int:
    return key


def cache() -> None:
    for key in range(20):
        look_up(key)
        compute(5)


def lock() -> None:
    for _ in range(5):
        with LOCK:
            compute(10)
        compute(10)


def semaphore() -> None:
    with SEMAPHORE:
        compute()


def pool() -> None:
    connection = POOL.connect()
    connection.cursor().execute("select 1")
    compute(50)
    connection.close()
    compute(40)


def log() -> None:
    for _ in range(5):
        LOGGER.warning("a line")
        compute(15)


def digest() -> None:
    """Computes without the GIL."""
    hashlib.sha256(BLOCK)


ACTIVITIES = (compute, template, cache, lock, semaphore, pool, log, digest)
"""Each takes about a millisecond."""


@attrs.frozen
class Mix:
    """What each step does: it sleeps before each of its ``phases``, and then works."""

    at_once: int
    activities: list[Callable[[], None]]
    milliseconds: int
    phases: int
    sleep_seconds: float

    @classmethod
    def of(cls, seed: int) -> "Mix":
        choices = random.Random(seed)
        at_once = (10, 40, 150, 500)[seed % 4]
        return cls(
            at_once,
            activities=choices.sample(ACTIVITIES, choices.randint(1, 3)),
            milliseconds=choices.choice([x for x in (12, 36, 240) if x * at_once < 10_000]),
            phases=choices.choice([1, 2, 4]),
            sleep_seconds=choices.choice([0, 0.001, 0.02, 0.1]),
        )

    @property
    def rounds(self) -> int:
        """How many steps follow each other, for a load of at least three seconds."""
        computing = self.at_once * self.milliseconds / 1000
        return max(1, round(3 / max(computing, self.phases * self.sleep_seconds)))

    def work(self) -> None:
        for _ in range(self.phases):
            time.sleep(self.sleep_seconds)
            for number in range(self.milliseconds // self.phases):
                self.activities[number % len(self.activities)]()

    def __str__(self) -> str:
        names = ", ".join(activity.__name__ for activity in self.activities)
        sleeps = f"{self.phases} x {self.sleep_seconds * 1000:g} ms of sleep"
        return f"{self.at_once} at once, {self.milliseconds} ms of {names}, {sleeps}"
