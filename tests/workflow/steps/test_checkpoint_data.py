"""A checkpoint never answers a call with other data silently, and no call is paid for twice."""

import asyncio
import os
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import partial, update_wrapper, wraps
from types import SimpleNamespace
from uuid import UUID

import numpy as np
import pydantic
import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.testing import step_attempt
from flowactor.workflow.steps import call_data
from flowactor.workflow.steps import checkpoint_positions as positions
from flowactor.workflow.steps.call_data import data_digest
from flowactor.workflow.steps.calls import described_by
from flowactor.workflow.steps.checkpoints import Checkpoints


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


async def is_reused(first, second, **options):
    """Make one call in each of two attempts. False if the second attempt stops at its call."""
    with step_attempt() as attempt:
        result = await fa.compute("work", *first)
    try:
        with step_attempt(checkpoints=attempt.checkpoints):
            assert await fa.compute("work", *second, **options) == result
    except fa.DeterminismViolation:
        return False
    return True


def work(*_, **__):
    return os.urandom(8)


@pytest.mark.parametrize("kind", VALUES)
async def test_other_data_stops_the_step(kind):
    """Equal data gets the recorded result."""
    make = VALUES[kind]
    assert await is_reused((work, make(0)), (work, make(0)))
    assert not await is_reused((work, make(0)), (work, make(1)))


def pay(x, customer="ann"):
    return os.urandom(8)


@pytest.mark.parametrize(
    ("bind", "name"),
    [
        (lambda n: (pay, n), "x"),
        (lambda n: (lambda: n,), "n"),
        (lambda n: (lambda x=n: x,), "x"),
        (lambda n: (lambda *, x=n: x,), "x"),
        (lambda n: (partial(pay, n),), "x"),
        (lambda n: (partial(work, x=n),), "x"),
        (lambda n: (Customer(n).greet,), "self"),
        (lambda n: (str, n), "args"),
    ],
)
async def test_captured_data_counts_unless_it_may_differ(bind, name):
    """It makes no difference how the function gets its item."""
    assert await is_reused(bind(0), bind(0))
    assert not await is_reused(bind(0), bind(1))
    assert await is_reused(bind(0), bind(1), may_differ=[name])


async def test_may_differ_covers_only_its_names():
    """A name that the call does not have is refused."""
    assert not await is_reused((pay, 1, "ann"), (pay, 2, "bob"), may_differ=["x"])
    with pytest.raises(fa.WorkflowMisuse, match="this call are: customer, x"):
        await is_reused((pay, 1), (pay, 2), may_differ=["y"])


async def test_a_failed_call_may_be_repeated_with_what_may_differ():
    """A retry loop inside the step passes a new timestamp."""
    with step_attempt():
        with pytest.raises(ZeroDivisionError):
            await fa.compute("work", lambda x: 1 / x, 0, may_differ=["x"])
        assert await fa.compute("work", lambda x: 1 / x, 1, may_differ=["x"]) == 1


async def test_clients_are_not_data():
    """Neither are fields that are excluded from comparisons, nor the order of a dict."""

    def locks(free):
        return asyncio.Semaphore(free), trio.Semaphore(free)

    with closing(sqlite3.connect(":memory:")) as one, closing(sqlite3.connect(":memory:")) as two:
        assert await is_reused(
            (work, Client(1), one, Job(1, trace=1), {"a": 1, "b": Client(1)}, *locks(1)),
            (work, Client(2), two, Job(1, trace=2), {"b": Client(2), "a": 1}, *locks(2)),
        )


@contextmanager
def old_attempt(**given):
    """An attempt in a run that began with version 0.9.0."""
    with (
        step_attempt(**given) as attempt,
        described_by(evolve(fa.step_info(), checkpoints=Checkpoints(12))),
    ):
        yield attempt


async def test_an_old_run_reuses_its_checkpoints_with_a_warning(caplog, monkeypatch):
    """The digests of version 0.5 left out objects with private attributes, which is no reason."""
    with monkeypatch.context() as earlier, old_attempt() as first:
        earlier.setattr(call_data, "_public_data", lambda _: {})
        result = await fa.compute("work", work, 1, User("ann"))
    for number in (1, 2):
        with old_attempt(checkpoints=first.checkpoints):
            assert await fa.compute("work", work, number, User("ann")) == result
        assert len(caplog.records) == number - 1


async def test_a_resumed_loop_over_time_windows_gets_new_results():
    """After one item, it looks like a plan that is repeated with a fresh timestamp."""
    checkpoints = None
    for details in (None, 1):
        with step_attempt(checkpoints=checkpoints, last_heartbeat=details) as attempt:
            hour = fa.last_heartbeat(int) or 0
            await fa.compute("fetch", work, "acme", datetime(2026, 3, 1, hour, tzinfo=UTC))
            fa.heartbeat(hour + 1)
        checkpoints = attempt.checkpoints
    assert list(checkpoints) == ["fetch", "fetch#1"]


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


def test_older_workers_get_notes_that_they_can_read():
    """Level 12 knows notes with three parts."""
    origin = positions.CheckpointOrigin(3, b"digest", b"data", {"x": b"part"})
    checkpoint = positions.with_note(b"\x01", origin)
    assert positions.origin_in(positions.for_level(checkpoint, 13)) == origin
    assert positions._note_in(positions.for_level(checkpoint, 12)) == [3, b"digest", b"data"]


@dataclass
class Greeter:
    name: str

    def __call__(self, sent_at: int = 0) -> str:
        return self.name


class InThread:
    """Wraps a function in an object, as Django's ``sync_to_async`` does."""

    def __init__(self, function):
        update_wrapper(self, function)
        self.function = function

    async def __call__(self, *args):
        return await asyncio.to_thread(self.function, *args)


def decorated(function):
    return wraps(function)(lambda *args: function(*args))  # noqa: PLW0108


@pytest.mark.parametrize(
    "greeter_of",
    [
        Greeter,
        lambda name: InThread(lambda sent_at: name),
        lambda name: InThread(Greeter(name).__call__),
        lambda name: decorated(Greeter(name).__call__),
    ],
)
def test_the_data_of_a_callable_object_is_compared(greeter_of):
    """Bob does not get Ann's result, and ``may_differ`` finds the parameters behind a wrapper."""

    def greet(name, sent_at):
        async def body():
            return await fa.compute("greet", greeter_of(name), sent_at, may_differ=["sent_at"])

        return asyncio.run(body())

    with step_attempt() as first:
        greet("ann", 1)
    with step_attempt(attempt=2, checkpoints=first.checkpoints):
        assert greet("ann", 2) == "ann"
    with (
        pytest.raises(fa.DeterminismViolation, match="has other arguments"),
        step_attempt(attempt=2, checkpoints=first.checkpoints),
    ):
        greet("bob", 1)
