"""Copies and remembered bytes give exactly what the codec gives without them."""

import dataclasses
import random
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from enum import StrEnum
from types import SimpleNamespace
from typing import Any
from uuid import UUID, SafeUUID
from zoneinfo import ZoneInfo

import attrs
import pydantic
import pytest

import flowactor as fa
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.context import ACTIVE
from flowactor.codec.payloads.forms import first_form
from flowactor.codec.shortcuts import recent_values
from flowactor.limits import LEVEL, RECENT_VALUES_BYTES_MAX
from flowactor.workflow import Signature
from tests.codec.random_classes import same
from tests.codec.shortcuts.random_values import (
    Item,
    Line,
    Open,
    Refused,
    outcome,
    random_hint,
    random_value,
)


class Key(StrEnum):
    ID = "id"


@pytest.fixture(autouse=True)
def fresh_memory(monkeypatch):
    monkeypatch.setattr(recent_values, "_WATCHED", {})
    monkeypatch.setattr(recent_values, "_WRITTEN", {})
    monkeypatch.setattr(recent_values, "_READ_HERE", {"call", "result"})


def new_run():
    return SimpleNamespace(level=LEVEL, replay=SimpleNamespace(live=True), unreadable="")


RUN = new_run()


@contextmanager
def inside(run):
    ACTIVE.scheduler = run
    try:
        yield
    finally:
        ACTIVE.scheduler = None


def passed(value, hint, run=RUN):
    """A run passes the value to a step."""
    hints = {"name": str, "value": hint, "more": Any}
    with inside(run):
        data = payloads.encode_arguments(("a", value, [1]), hints, "call", compact=True)
    name, received, more = payloads.decode_arguments(data, hints, 3, "call")
    assert (name, more) == ("a", [1])
    return data, received


def returned(value, hint, run=RUN):
    """A step returns the value to a run."""
    data = payloads.encode_payload(value, hint, "result")
    with inside(run):
        return data, payloads.decode_payload(data, hint, "result")


def without_memory(function, value, hint):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(recent_values, "BYTES_MIN", 10**9)
        patch.setattr(recent_values, "_WATCHED", {})
        return outcome(function, value, hint)


def mutable_parts(value):
    if isinstance(value, pydantic.BaseModel):
        inner = [vars(value), value.model_fields_set, value.model_extra, value.__pydantic_private__]
    elif dataclasses.is_dataclass(value):
        inner = vars(value).values()
    elif attrs.has(type(value)):
        inner = attrs.astuple(value, recurse=False)
    elif isinstance(value, dict | list | tuple | set):
        inner = value.values() if isinstance(value, dict) else value
    else:
        return []
    own = [] if isinstance(value, tuple) else [value]
    return [*own, *(part for each in inner for part in mutable_parts(each))]


def check(function, value, hint):
    """Compare one call with the codec, and return what arrived."""
    found, expected = outcome(function, value, hint), without_memory(function, value, hint)
    if isinstance(expected, Refused):
        assert found == expected
        return value
    assert same(found, expected), (value, hint)
    parts, originals = mutable_parts(found[1]), mutable_parts(value)
    assert len({*map(id, parts)} - {*map(id, originals)}) == len(parts)
    return found[1]


def edit(rng, value):
    """Change one part in place, often so that it stays equal."""
    part = rng.choice(mutable_parts(value) or [None])
    twin = {1: True, 0: 0.0, b"": bytearray()}

    def other(item):
        return (
            twin.get(item, 1)
            if isinstance(item, int | float | bytes)
            else rng.choice([1, [], item])
        )

    if isinstance(part, list) and part:
        index = rng.randrange(len(part))
        rng.choice(
            [
                lambda: part.append(part[index]),
                lambda: part.__setitem__(index, other(part[index])),
                part.reverse,
                part.pop,
            ]
        )()
    elif isinstance(part, dict) and part:
        key = rng.choice([*part])
        rng.choice(
            [
                lambda: part.update({key: other(part[key])}),
                lambda: part.update({key: part.pop(key)}),
                lambda: part.update(other=part.popitem()[1]),
            ]
        )()
    elif isinstance(part, set):
        part.clear()
    elif isinstance(part, Line):
        part.cents = 7


def check_seed(seed):
    rng = random.Random(seed)
    hint = rng.choice([random_hint(rng), list[random_hint(rng, 2)], list[dict], Any])
    value = random_value(rng, hint, rng.choice([0, 0, 0, 0.03]))
    for _ in range(8):
        function = rng.choice([passed, passed, returned])
        received = check(function, value, hint)
        if function is returned:
            value = received
        else:
            edit(rng, received)
        if rng.random() < 0.5:
            edit(rng, value)


@pytest.mark.parametrize(
    "seeds", [range(60), pytest.param(range(60, 1500), marks=pytest.mark.long)]
)
def test_bytes_and_values_are_those_of_the_codec(seeds, monkeypatch):
    """Whatever the type is, and whatever either side changes between calls."""
    monkeypatch.setattr(recent_values, "BYTES_MIN", 0)
    for seed in seeds:
        check_seed(seed)


def query(count=60):
    return [{"id": number, "title": f"Green tea, box {number} " * 4} for number in range(count)]


def items():
    return [Item(title=row["title"], price=Decimal(1), data=row) for row in query()]


ODD_CELLS = [
    *(1.0, True, -0.0, b"1", bytearray(b"1"), Key.ID, (1, [2]), {1}, Decimal("1.00")),
    UUID(int=1, is_safe=SafeUUID.safe),
    pydantic.TypeAdapter(datetime).validate_python("2024-01-01T13:00+01:00"),
    datetime(2024, 1, 1, 13, tzinfo=ZoneInfo.no_cache("Europe/Berlin")),
    datetime(2024, 1, 1, 13, tzinfo=timezone(timedelta(0), "GMT"), fold=1),
    datetime(2024, 1, 1, 13, tzinfo=UTC),
    Open(name="a", more=[1]),
]


@pytest.mark.parametrize("cell", ODD_CELLS, ids=lambda cell: type(cell).__name__)
@pytest.mark.parametrize("before", [1, b"1", Decimal(1)], ids=repr)
def test_a_replaced_cell_is_noticed(before, cell):
    """Also if it is equal to the old one, or does not come back as it is."""
    rows = check(returned, [row | {"x": before} for row in query()], list[dict])
    rows[3]["x"] = cell
    for function in (passed, returned):
        found = check(function, rows, list[dict])[3]["x"]
        expected = without_memory(function, rows, list[dict])[1][3]["x"]
        assert getattr(found, "is_safe", None) == getattr(expected, "is_safe", None)


def test_an_equal_key_is_noticed():
    """A ``StrEnum`` member is equal to its string, but is stored differently."""
    for rows in (query(), [row | {"x": Decimal(1)} for row in query()]):
        row = (kept := check(returned, rows, list[dict]))[3]
        changed = {Key.ID: 0} | row
        row.clear()
        row.update(changed)
        check(passed, kept, list[dict])


@pytest.mark.parametrize(
    ("make", "hint"), [(query, list[dict]), (items, list[Item]), (lambda: {"a": query()}, Any)]
)
def test_what_a_step_has_returned_is_neither_decoded_nor_encoded_again(make, hint, monkeypatch):
    """That holds for each of 32 runs that take turns, and for the old items of a growing list."""
    runs = [new_run() for _ in range(32)]
    sizes, read = [], payloads._read
    monkeypatch.setattr(payloads, "_read", lambda x, where: sizes.append(len(x)) or read(x, where))
    values = [returned(make(), hint, run)[1] for run in runs]
    write_again, hits = recent_values._write_again, []

    def counted(value, *args):
        is_hit = write_again(value, *args)
        hits.extend([is_hit] * (value != [1]))
        return is_hit

    monkeypatch.setattr(recent_values, "_write_again", counted)
    for _ in range(3):
        for run, value in zip(runs, values, strict=True):
            assert passed(value, hint, run)[1] == value
            if type(value) is list:
                value.append(make()[0])
    assert hits == [True] * 96
    assert max(sizes) < 100


def test_steps_that_start_together_all_get_their_own_values():
    """``gather`` encodes the same value several times before any step decodes it."""
    for value, hint in ((query(), list[dict]), (items(), list[Item])):
        with inside(RUN):
            hints = {"value": hint}
            calls = [
                payloads.encode_arguments((value,), hints, "call", compact=True) for _ in "abc"
            ]
        received = [payloads.decode_arguments(data, hints, 1, "call")[0] for data in calls * 2]
        assert received == [value] * 6
        assert len({id(each[0]) for each in (value, *received)}) == 7


@pytest.mark.parametrize("nan", [float("nan"), Decimal("NaN")])
def test_a_nan_is_never_shared(nan):
    """Rows with a NaN are unequal after a replay, so they must be unequal before it too."""
    rows = [row | {"weight": nan} for row in query()]
    first, second = returned(rows, list[dict])[1][:2]
    assert first["weight"] is not second["weight"]


@pytest.mark.parametrize(("make", "hint"), [(query, list[dict]), (items, list[Item])])
def test_a_result_that_another_thread_changes_arrives_as_it_is_stored(make, hint, monkeypatch):
    """A step may return a shared cache. The run must see what its replay will see."""
    cache, snapshot_of = make(), recent_values.snapshot_of

    def interrupted(*args, **options):
        cache.pop()
        snapshot = snapshot_of(*args, **options)
        cache.pop()
        return snapshot

    monkeypatch.setattr(recent_values, "snapshot_of", interrupted)
    data, received = returned(cache, hint)
    assert received == payloads.decode_payload(data, hint, "result") != cache


def test_another_hint_is_still_checked():
    """A copy is not handed to a reader that expects something else."""
    data = payloads.encode_payload(query(), list[dict], "result")
    with pytest.raises(fa.InvalidInput, match=r"\$\[0\]"):
        payloads.decode_payload(data, list[int], "result")


def test_only_payloads_that_are_read_here_are_copied():
    """A worker never reads its results. A node that stops reading them stops copying them."""
    payloads.encode_payload(query(), list[dict], "elsewhere")
    assert [entry.size for entry in recent_values._WRITTEN.values()] == [0]
    for number in range(15):
        payloads.encode_payload(query(4000 + number), list[dict], "result")
    assert "result" not in recent_values._READ_HERE
    assert sum(entry.size for entry in recent_values._WRITTEN.values()) <= RECENT_VALUES_BYTES_MAX


def test_a_run_leaves_nothing_behind():
    """Its values are forgotten when it ends."""
    passed(query(), list[dict])
    recent_values.forget(RUN)
    assert not recent_values._WATCHED


def report(name: str, data: dict[str, Any]) -> None: ...
def price(name: str, data: list[Item]) -> None: ...


@pytest.mark.parametrize(
    ("function", "value"), [(report, {"b": [0.5, 0.1], "a": query()}), (price, items())]
)
def test_checked_arguments_are_decoded_once(function, value, monkeypatch):
    """The node's check also gives the digest of a start, and the arguments of the run."""
    signature = Signature(function, "call").keeping_names()
    data = signature.encode(("a", value), {})
    expected = first_form(data)
    signature.decode(data, strict=True)
    monkeypatch.setattr(payloads, "load_one", None)
    monkeypatch.setattr("flowactor.codec.payloads.forms.load_one", None)
    assert first_form(payloads.quick_first_form(data)) == expected
    assert same(signature.decode(data)[0], ("a", value))
