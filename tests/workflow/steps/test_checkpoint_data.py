"""A checkpoint never answers a call with other data silently, and no call is paid for twice."""

import asyncio
import os
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import partial
from types import SimpleNamespace
from uuid import UUID

import numpy as np
import pydantic
import pytest
import trio

import flowactor as fa
from flowactor.testing import step_attempt
from flowactor.workflow.steps import call_data
from flowactor.workflow.steps.call_data import data_digest


class Client:
    def __init__(self, number=0):
        self.lock, self.number = threading.Lock(), number


class Customer:
    def __init__(self, name):
        self.name = name

    def greet(self):
        return self.name


class User:
    def __init__(self, name, **others):
        self.name, self._cache = name, os.urandom(8)
        vars(self).update(others)


class Account:
    def __init__(self, number):
        self.__number = number

    @property
    def number(self):
        return self.__number


class Session(User):
    def close(self):
        pass


@dataclass
class Job:
    size: float
    client: Client = field(default_factory=Client)
    trace: object = field(default=None, compare=False)


class Order(pydantic.BaseModel, extra="allow"):
    price: Decimal = Decimal(1)


def cyclic(number):
    items = [number]
    items.append(items)
    return items


VALUES = {
    "string": lambda n: f"item {n}",
    "float": lambda n: n / 7,
    "decimal": lambda n: Decimal(n) / 8,
    "fraction": lambda n: Fraction(n, 3),
    "datetime": lambda n: datetime(2026, 3, 1, n, tzinfo=UTC),
    "date": lambda n: date(2026, 3, 1 + n),
    "time": time,
    "timedelta": timedelta,
    "uuid": lambda n: UUID(int=n),
    "none": lambda n: [None, 0][n],
    "enum": lambda n: list(Enum("Plan", "BASIC PRO"))[n],
    "range": range,
    "key": lambda n: {n: "same"},
    "row": lambda n: {"id": 1, "size": n / 2},
    "huge": lambda n: [10**5000 + n],
    "set": lambda n: {"a", n},
    "nesting": lambda n: [[[1], [2]], [[1, 2], []]][n],
    "long list": lambda n: [*range(5000), n, *range(5000)],
    "dataclass": Job,
    "model": lambda n: Order(price=n),
    "extra": lambda n: Order(more=n),
    "plain object": lambda n: Customer(Customer(n)),
    "namespace": lambda n: SimpleNamespace(size=n, client=Client()),
    "private attribute": User,
    "nested private attribute": lambda n: Customer([User(User(n))]),
    "object with a client": lambda n: User(n, session=Session(os.urandom(8))),
    "property": Account,
    "array": lambda n: np.array([*range(5000), n, *range(5000)]),
    "cycle": cyclic,
    "callback": lambda n: lambda: n,
}


async def results_of(*calls):
    """Make one call in each attempt, and return the results."""
    checkpoints, results = None, []
    for call in calls:
        with step_attempt(checkpoints=checkpoints) as attempt:
            results.append(await fa.compute("work", *call))
        checkpoints = attempt.checkpoints
    assert dict(checkpoints) == {"work": results[0]}
    return results


def work(*_, **__):
    return os.urandom(8)


@pytest.mark.parametrize("kind", VALUES)
async def test_other_data_is_reported(caplog, kind):
    """Equal data is not. In both cases the function is called only once."""
    make = VALUES[kind]
    assert len(set(await results_of((work, make(0)), (work, make(0))))) == 1
    assert not caplog.records
    assert len(set(await results_of((work, make(0)), (work, make(1))))) == 1
    assert "fa.compute('work', ...)" in caplog.text


@pytest.mark.parametrize(
    "bind",
    [
        lambda n: lambda: n,
        lambda n: lambda x=n: x,
        lambda n: lambda *, x=n: x,
        lambda n: partial(work, x=n),
        lambda n: Customer(n).greet,
    ],
)
async def test_captured_data_counts(caplog, bind):
    """It makes no difference how the function gets its item."""
    await results_of((bind(0),), (bind(0),))
    assert not caplog.records
    await results_of((bind(0),), (bind(1),))
    assert len(caplog.records) == 1


async def test_clients_are_not_data(caplog):
    """Neither are fields that are excluded from comparisons, nor the order of a dict."""

    def locks(free):
        return asyncio.Semaphore(free), trio.Semaphore(free)

    with closing(sqlite3.connect(":memory:")) as one, closing(sqlite3.connect(":memory:")) as two:
        await results_of(
            (work, Client(1), one, Job(1, trace=1), {"a": 1, "b": Client(1)}, *locks(1)),
            (work, Client(2), two, Job(1, trace=2), {"b": Client(2), "a": 1}, *locks(2)),
        )
    assert not caplog.records


async def test_digests_of_earlier_versions_cause_no_warning(caplog, monkeypatch):
    """They left out objects with private attributes."""
    with monkeypatch.context() as earlier, step_attempt() as first:
        earlier.setattr(call_data, "_public_data", lambda _: {})
        await fa.compute("work", work, 1, User("ann"))
    for number in (1, 2):
        with step_attempt(checkpoints=first.checkpoints):
            await fa.compute("work", work, number, User("ann"))
        assert len(caplog.records) == number - 1


async def test_a_resumed_loop_over_time_windows_is_reported(caplog):
    """After one item, it looks like a plan that is repeated with a fresh timestamp."""
    checkpoints = None
    for details in (None, 1):
        with step_attempt(checkpoints=checkpoints, last_heartbeat=details) as attempt:
            hour = fa.last_heartbeat(int) or 0
            await fa.compute("fetch", work, "acme", datetime(2026, 3, 1, hour, tzinfo=UTC))
            fa.heartbeat(hour + 1)
        checkpoints = attempt.checkpoints
    assert "recorded for other arguments" in caplog.text


async def test_a_long_loop_does_not_flood_the_log(caplog):
    """The last warning says that there are more."""
    checkpoints = None
    for stamp in (1.0, 2.0):
        with step_attempt(checkpoints=checkpoints) as attempt:
            for _ in range(30):
                await fa.compute("work", work, stamp)
        checkpoints = attempt.checkpoints
    assert len(caplog.records) == 10
    assert "Further calls" in caplog.messages[-1]


def test_only_the_beginning_of_a_captured_value_is_read():
    """Otherwise a lambda that captures its loop's list would make the loop quadratic."""
    read = []

    @dataclass
    class Row:
        number: int

        def __getattribute__(self, name):
            read.append(name)
            return super().__getattribute__(name)

    rows = [Row(number) for number in range(20_000)]
    data_digest(lambda: rows[0], ())
    assert 0 < len(read) <= 2000


def test_an_object_that_raises_is_ignored():
    """The digest is only a check, so it must not fail the call."""

    class Broken(list):
        def __iter__(self):
            raise RuntimeError

    digests = {data_digest(work, (Broken(), number)) for number in (1, 1, 2)}
    assert len(digests) == 2


@pytest.mark.long
def test_digests_are_the_same_in_every_process():
    """A retry on another node has another hash seed."""
    code = (
        "from flowactor.workflow.steps.call_data import data_digest\n"
        "print(data_digest(print, (set('abcdefg'), dict.fromkeys(set('hijk')))))"
    )
    printed = {
        subprocess.check_output([sys.executable, "-c", code], env={"PYTHONHASHSEED": seed})
        for seed in "12"
    }
    assert len(printed) == 1


@pytest.mark.parametrize("make", [lambda n: {"a": n}.items(), lambda n: ValueError(f"row {n}")])
def test_the_items_of_a_dict_and_exceptions_are_data(make):
    """Their digest depends on their contents, and not on their identity."""
    first, same, other = (data_digest(print, (make(n),)) for n in (1, 1, 2))
    assert first == same != other
