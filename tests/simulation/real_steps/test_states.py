"""Comparing the outside state: what counts as a difference, and how it reads."""

import sqlite3
import uuid
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import NamedTuple

import pytest
from pydantic import BaseModel

import flowactor as fa
from flowactor.errors import ConfigurationError
from flowactor.simulation.faults import Crash
from flowactor.simulation.real_steps.run import NOT_COMPARED
from flowactor.simulation.real_steps.states import describe_difference, generated_parts, read_state
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Scenario, Signal, Start

NOW = 1_800_000_000


def difference(first, second, found):
    """How ``found`` differs from two states after runs without faults."""
    first, second, found = (read_state("payments", one, NOW) for one in (first, second, found))
    return describe_difference(first, found, generated_parts(first, second), "after a crash")


@pytest.mark.parametrize(
    ("expected", "found", "text"),
    [
        (
            [("lamp", 5)],
            [("lamp", 5)] * 2,
            "payments has 2 rows instead of 1 after a crash; extra: ('lamp', 5)",
        ),
        (["lamp"], [], "payments has 0 rows instead of 1 after a crash; missing: 'lamp'"),
        (1, 2, "payments is 2 instead of 1 after a crash"),
        (
            {"stock": {"lamp": 9}},
            {"stock": {"lamp": 8}},
            "stock.lamp is 8 instead of 9 after a crash",
        ),
        ({"a": 1}, {"a": 1, "b": "x"}, "b is 'x' instead of missing after a crash"),
        (
            [(1, "a")],
            [(2, "a")],
            "payments has 1 different row after a crash; found (2, 'a') instead of (1, 'a')",
        ),
        (
            [],
            list(range(5)),
            "payments has 5 rows instead of 0 after a crash; extra: 0, 1, 2 and 2 more",
        ),
    ],
)
def test_a_difference_is_one_readable_line(expected, found, text):
    """It names the table or value, and shows the rows that differ."""
    assert difference(expected, expected, found) == text


def test_generated_values_and_the_order_of_rows_are_ignored():
    """Serial ids, UUIDs, random tokens and timestamps differ between correct runs."""

    def rows(number, *cents):
        generated = {
            "id": number // 3,
            "order_id": number,
            "key": f"{uuid.uuid4().hex}:/charge#0",
            "token": f"tok_{number}",
            "at": datetime.fromtimestamp(NOW + number // 3, UTC),
            "text": f"paid at 2027-01-01 00:00:0{number // 3}",
            "unix": NOW - number // 3,
        }
        return {
            "payments": [generated | {"cents": one} for one in cents],
            "sent": {uuid.uuid4(): 1},
        }

    assert difference(rows(1, 5, 7), rows(2, 5, 7), rows(3, 7, 5)) == ""
    assert "cents=8" in difference(rows(1, 5, 7), rows(2, 5, 7), rows(3, 5, 8))


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (["a"], ["a", "a"]),
        (10, 20),
        ([{"stock": 9}], [{"stock": 8}]),
        ("a", "aa"),
        ([(1,)], [(2,)]),
    ],
)
def test_a_state_that_was_not_reset_is_not_mistaken_for_generated(first, second):
    """Ignoring such a value would make every run pass."""
    with pytest.raises(ConfigurationError, match="must reset"):
        difference(first, second, first)


@pytest.mark.parametrize(
    ("column", "expected", "found", "is_equal"),
    [
        ("order_id", [1, 2], [1, 3], True),
        ("orderId", [1, 1], [2, 2], True),
        ("number", [1, 2], [2, 4], True),
        ("order_id", [1, 2], [2, 2], False),
        ("last_id", [5], [6], False),
        ("visits", [1], [2], False),
        ("cents", [10, 20], [10, 40], False),
    ],
)
def test_only_serial_keys_may_skip_numbers(column, expected, found, is_equal):
    """A repeated insert uses up a number, whatever the key is called. A counter must not move."""
    expected, found = ([{column: x, "item": "lamp"} for x in each] for each in (expected, found))
    assert (difference(expected, expected, found) == "") == is_equal


def test_unix_times_are_recognized_in_any_unit_and_inside_text():
    """They may be equal in two runs without faults, and must not hide the rest of the text."""

    def rows(seconds, count):
        return [{"ms": seconds * 1000, "json": f'{{"at": {seconds}.5, "count": {count}}}'}]

    assert difference(rows(NOW, 1), rows(NOW, 1), rows(NOW + 1, 1)) == ""
    assert '"count": 2' in difference(rows(NOW, 1), rows(NOW + 1, 1), rows(NOW + 2, 2))


@dataclass
class Plain:
    item: str


class Model(BaseModel):
    item: str


class Named(NamedTuple):
    item: str


class Bare:
    def __init__(self, item):
        self.item = item


def sqlite_row(item):
    with closing(sqlite3.connect(":memory:")) as db:
        db.row_factory = sqlite3.Row
        return db.execute("select ? as item", (item,)).fetchone()


@pytest.mark.parametrize("row", [dict, Plain, Model, Bare, Named, sqlite_row])
def test_rows_of_any_kind_are_compared_by_their_fields(row):
    """The state may also be an iterator, such as a cursor."""
    states = (iter([row(item=item)]) for item in ("lamp", "lamp", "desk"))
    assert difference(*states).endswith("found (item='desk') instead of (item='lamp')")


SENT = []


@fa.step
def send(text: str) -> None:
    SENT.append(text)


@fa.workflow
class Reminder:
    def __init__(self) -> None:
        self.is_paid = False

    async def run(self) -> None:
        if not await fa.wait_condition(lambda: self.is_paid, timeout=2):
            await send("please pay")
        await fa.sleep(20)

    @fa.signal
    def pay(self) -> None:
        self.is_paid = True


@pytest.mark.long
def test_a_signal_that_a_fault_delays_raises_no_false_alarm():
    """The workflow rightly takes another path, so the run is marked as not compared."""
    scenario = Scenario(
        app=fa.App([Reminder]),
        nodes=1,
        acts=(Start(0.0, "Reminder", "r"), Signal(1.5, "r", "pay")),
        faults=(Crash(1, at=1.2, until=5.0),),
        seconds=6,
        real_steps=True,
        setup=SENT.clear,
        state=SENT.copy,
    )
    outcome = simulate(scenario)
    assert (outcome.failure, SENT, outcome.marks[NOT_COMPARED]) == (None, ["please pay"], 1)
