"""Tasks, and the calls of them that must behave alike on every backend."""

import asyncio
import enum
import json
import sys
from collections import OrderedDict, defaultdict, namedtuple
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from http import HTTPStatus
from uuid import UUID
from zoneinfo import ZoneInfo

from django.core.cache import cache
from django.core.exceptions import ValidationError
from django.core.management import CommandError
from django.db import connection, models, transaction
from django.http import QueryDict
from django.urls import path, reverse
from django.utils import timezone as django_timezone
from django.utils import translation
from django.utils.safestring import mark_safe
from django_tasks_db.models import DBTaskResult

from flowactor.ext.django.framework import task

urlpatterns = [path("reset/", lambda _: None, name="reset")]


class Color(models.TextChoices):
    RED = "red"


class Size(models.IntegerChoices):
    LARGE = 3


class Mode(str, enum.Enum):  # noqa: UP042  # its ``str`` is not its value
    FAST = "fast"


class Meters(float):
    pass


class Harbor(tzinfo):
    """Stands for the zones of pytz and dateutil."""

    def utcoffset(self, _):
        return timedelta(hours=2)

    def dst(self, _):
        return timedelta()


class Declined(Exception):
    def __init__(self, code):
        self.message = f"card declined with {code}"

    def __str__(self):
        return f"<{self.message}>"


def local_class(base):
    class Local(base):
        pass

    return Local


def nested(depth):
    return json.loads("[" * depth + "]" * depth)


VALUES = {
    "plain": [None, True, -1, 0.5, "é\N{SNOWMAN}", {"a": [{}]}],
    "tuples": [(1, 2), namedtuple("Point", "x y")(1, 2)],  # noqa: PYI024
    "mappings": [OrderedDict(a=1), defaultdict(list, a=[1]), QueryDict("a=1&a=2")],
    "choices": [Color.RED, Size.LARGE, {Color.RED: 1}],
    "enums": [Mode.FAST, HTTPStatus.OK],
    "safe string": mark_safe("<b>"),
    "float subclass": Meters(1.5),
    "local classes": [local_class(str)("a"), local_class(int)(1)],
    "local enum": enum.StrEnum("Unnamed", "a").a,
    "huge integer": 10**40,
    "null character": "a\0b",
    "deep": nested(40),
    "long": "x" * 500_000,
    "keys like tags": {"$type": "set", "__class__": "x", "": 1},
}
NOT_JSON = {
    "range": range(3),
    "bytes": b"text",
    "date": date(2024, 3, 4),
    "decimal": Decimal(1),
    "uuid": UUID(int=1),
    "set": {1},
    "lazy string": translation.gettext_lazy("Yes"),
    "binary": b"\xff",
}
"""These are not tried as results, where django-tasks-db differs from Django's own backends."""
ERRORS = {
    "value": lambda: ValueError("no"),
    "empty": ValueError,
    "key": lambda: KeyError("no"),
    "file": lambda: FileNotFoundError(2, "missing", "a.txt"),
    "exit": lambda: SystemExit("no"),
    "interrupt": KeyboardInterrupt,
    "cancelled": asyncio.CancelledError,
    "generator": GeneratorExit,
    "stop": lambda: StopIteration("no"),
    "validation": lambda: ValidationError("is taken"),
    "validation with parameters": lambda: ValidationError("%(a)s is taken", params={"a": "ann"}),
    "validation of fields": lambda: ValidationError({"email": "is taken"}),
    "command": lambda: CommandError("no", returncode=3),
    "model": lambda: DBTaskResult.DoesNotExist("no"),
    "own text": lambda: Declined(51),
    "local": lambda: local_class(Exception)("no"),
}
ZONES = {"named": ZoneInfo("Asia/Tokyo"), "fixed": timezone(timedelta(hours=1)), "own": Harbor()}


@task
def echo(*args, **kwargs):
    return json.dumps([args, kwargs])


@task
def produce(name):
    return VALUES[name]


@task
def fail(name):
    error = ERRORS[name]()
    raise error


@task
def leave():
    sys.exit(3)


def surroundings():
    return [
        reverse("reset"),
        translation.get_language(),
        django_timezone.get_current_timezone_name(),
        cache.get_or_set("rate", 7),
    ]


@task
def look_around():
    committed = []
    transaction.on_commit(lambda: committed.append(True))
    return [*surroundings(), connection.in_atomic_block, connection.get_autocommit(), committed]


@task
async def look_around_in_asyncio():
    return [*surroundings(), await DBTaskResult.objects.aexists()]


@task(takes_context=True)
def introspect(context, number):
    result = context.task_result
    return [context.attempt, result.status, result.args, result.task.priority, number]


def calls():
    """Yield the name of each behavior, with a task and its arguments."""
    for name, value in (VALUES | NOT_JSON).items():
        yield f"argument: {name}", echo, [value], {"value": value}
    for name in VALUES:
        yield f"result: {name}", produce, [name], {}
    for name in ERRORS:
        yield f"error: {name}", fail, [name], {}
    for name, zone in ZONES.items():
        yield f"zone: {name}", echo.using(run_after=datetime(2020, 1, 1, tzinfo=zone)), [], {}
    for year in (1900, 2100, 9000):
        yield f"run after {year}", echo.using(run_after=datetime(year, 1, 1, tzinfo=UTC)), [], {}
    yield "keywords like options", echo, [], {"id": 1, "queue": 2, "task": 3, "not a name": 4}
    yield "queue from choices", echo.using(queue_name=Color.RED, priority=Size.LARGE), [], {}
    yield "wrong arguments", leave, [1], {}
    yield "sys.exit", leave, [], {}
    yield "surroundings", look_around, [], {}
    yield "surroundings in asyncio", look_around_in_asyncio, [], {}
    yield "context", introspect.using(priority=5.0), [1], {}
