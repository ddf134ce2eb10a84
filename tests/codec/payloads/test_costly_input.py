"""Input within the limits on size cannot cost much more than its size."""

import collections
import json
import subprocess
import sys
import uuid
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import cbor2
import pydantic
import pytest
from cbor2 import CBORTag
from typing_extensions import TypedDict

from flowactor.codec.changes.envelope import HEAD, tail_of
from flowactor.codec.json.api import decode_api_json, from_api_json
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads import bounded_models, input_shape, input_work
from flowactor.codec.payloads.guard import with_work_limit
from flowactor.codec.payloads.input_shape import excess_in_frame, excess_in_json, excess_in_payload
from flowactor.codec.payloads.types import TypeMismatch
from flowactor.errors import InvalidInput
from flowactor.machine.failures import Failure
from flowactor.machine.values.failure_members import MEMBERS
from flowactor.workflow.engine.errors.failures import checked_failure
from tests.codec.payloads.colliding_keys import COLLIDING, MAP, pairs
from tests.codec.processes import ROOT


class Left(pydantic.BaseModel):
    inner: "Left | Right | None" = None
    ids: set[int] = set()
    stock: dict[int, int] = {}
    tags: list[str] = []


class Right(pydantic.BaseModel):
    inner: "Left | Right | None" = None


Left.model_rebuild()


@dataclass
class Odd:
    inner: "Odd | Even | None" = None


@dataclass
class Even:
    inner: "Odd | Even | None" = None


@pytest.fixture
def little_work(monkeypatch):
    monkeypatch.setattr(input_work, "WORK_MIN", 1000)


def from_caller(data: bytes, hint: Any = Any) -> Any:
    return payloads.decode_payload(data, hint, "value", is_from_caller=True)


def from_json(value: Any, hint: Any) -> Any:
    return from_api_json(payloads.parse_json(json.dumps(value), "value"), hint, "value")


TUPLES = [[-1 - (number >> bit & 1) for bit in range(9)] for number in range(300)]


@pytest.mark.parametrize(
    "data",
    [
        MAP,
        b"\xbf" + pairs(COLLIDING) + b"\xff",
        b"\xb9\x01\x2c" + pairs(TUPLES),
        b"\x83" + cbor2.dumps("x" * 300) + b"\x7f\x61a\xff\xa1\x00" + MAP,
        b"\x00" + MAP,  # the decoder reads a second item before it refuses trailing bytes
    ],
    ids=["map", "no length", "tuples", "nested", "trailing"],
)
def test_keys_with_equal_hashes_are_refused_before_decoding(data: bytes):
    """A dict would need quadratic time for them."""
    with pytest.raises(InvalidInput, match="same hash"):
        from_caller(data)


def test_a_recorded_value_has_no_limits():
    """An earlier version may have stored it, and so may a step."""
    assert list(payloads.decode_payload(MAP, Any, "result")) == COLLIDING


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        (COLLIDING, set[int]),
        ([str(uuid.UUID(int=each)) for each in COLLIDING], frozenset[uuid.UUID]),
        (dict.fromkeys(map(str, COLLIDING), 0), dict[int, int]),
        ({"ids": COLLIDING}, Left),
        ({"stock": dict.fromkeys(map(str, COLLIDING), 0)}, Left),
    ],
    ids=range(5),
)
def test_keys_that_collide_once_they_are_converted_are_refused(value: Any, hint: Any):
    """Their JSON is harmless."""
    with pytest.raises(InvalidInput, match="same hash"):
        from_json(value, hint)


def test_payloads_inside_an_exception_are_checked():
    """Its members are bytes, which the check of its own fields skips."""
    with pytest.raises(TypeMismatch, match="same hash"):
        checked_failure(Failure("builtins.ExceptionGroup", "", cbor2.dumps({MEMBERS: [MAP]})))


def test_large_ordinary_values_pass():
    """Their numbers and strings have bytes that look like maps and tags."""
    value = [
        {(x, y): x / 7 for x in range(-20, 20) for y in range(-5, 5)},
        {2**power: "\xbf\xc4" * power for power in range(300)},
        [{"b": 1, "a": uuid.UUID(int=number)} for number in range(100)],
    ]
    assert from_caller(payloads.encode_exact(value, Any, "value")) == value


def test_maps_tags_and_values_are_counted(monkeypatch):
    """A map takes more memory than a list, and a frame of records has neither maps nor tags."""
    monkeypatch.setattr(input_shape, "COLLECTIONS_MAX", 3001)
    monkeypatch.setattr(input_shape, "JSON_VALUES_MAX", 3000)
    for item, count in (([0], 3000), ({"a": 0}, 1000), (CBORTag(1, 2**20), 1000)):
        assert not excess_in_payload(cbor2.dumps([item] * count))
        assert "lists, maps and objects" in excess_in_payload(cbor2.dumps([item] * (count + 1)))
    assert "more than 3000 values" in excess_in_json(json.dumps([0] * 3001))
    assert not excess_in_json(json.dumps(["," * 9, *[0] * 2999]))
    assert "decimal" in excess_in_payload(cbor2.dumps(CBORTag(4, [0, 2**20_000])))
    assert "maps or tags" in excess_in_frame(b"\x81" + MAP)
    assert "too many" in excess_in_frame(cbor2.dumps([0] * 3000), 2999)
    assert not excess_in_frame(cbor2.dumps([[1, MAP, 2**70]]))


def test_the_copy_of_a_schema_gives_the_same_values():
    """Counting must not change which member of a union wins, or how anything is converted."""

    @pydantic.dataclasses.dataclass
    class Point:
        x: int = 0

    class Entry(TypedDict):
        type: int

    class Zoo(pydantic.BaseModel, extra="allow"):
        type: Sequence[int]
        default: collections.defaultdict[str, list[int]]
        counter: collections.Counter[int]
        ordered: collections.OrderedDict[int, str]
        queue: collections.deque[Point]
        pairs: tuple[int, frozenset[float], tuple[str, ...]]
        either: list[Right | Left | Entry | list[int] | list[str]]
        text: pydantic.Json[list[Point]]
        roots: pydantic.RootModel[set[int]]
        sized: pydantic.conlist(int, min_length=1)

        @pydantic.model_validator(mode="wrap")
        @classmethod
        def _around(cls, value: Any, inner: Any) -> Any:
            return inner(value)

    value = {"type": ["1"], "default": {"a": [1]}, "counter": {"1": 2}, "ordered": {"1": "a"}}
    value |= {"queue": [{}], "pairs": [1, [2], ["a"]], "text": '[{"x": 1}]', "roots": [1]}
    value |= {"either": [{"ids": [1]}, {}, {"type": 1}, ["1"], [1]], "sized": [1], "more": 1}
    validate = bounded_models._bounded_validator(Zoo).validate_python
    assert repr(with_work_limit(validate, value)) == repr(Zoo.model_validate(value))


def test_pydantic_stops_at_the_first_invalid_item(monkeypatch):
    """It would keep an error for each. The same input passes once its items are valid."""
    pytest.importorskip("pydantic", minversion="2.8")

    class Tags(pydantic.BaseModel):
        tags: list[str]

    monkeypatch.setattr(bounded_models, "_LARGE_ITEMS", 100)
    for count, others in ((10, 9), (500, 0)):
        with pytest.raises(TypeMismatch) as raised:
            decode_api_json({"tags": [0] * count}, Tags)
        assert (raised.value.path, len(raised.value.others)) == (".tags[0]", others)
    assert from_json({"tags": ["a"] * 500}, Tags) == Tags(tags=["a"] * 500)


@pytest.mark.usefixtures("little_work")
@pytest.mark.parametrize("hint", [Left, Odd])
def test_nested_unions_cannot_take_exponential_time(hint: Any):
    """Each level tries both members."""
    value: Any = 1
    for _ in range(14):
        value = {"inner": value}
    with pytest.raises(InvalidInput, match="too much work"):
        from_json(value, hint)
    assert from_json({"inner": {"inner": {}}}, hint).inner.inner.inner is None


@pytest.mark.parametrize("hint", [Left, Odd])
def test_empty_objects_count_with_their_defaults(monkeypatch, hint: Any):
    """Two bytes stand for an object of any size."""
    monkeypatch.setattr(input_work, "FIELDS_MAX", 100)
    with pytest.raises(InvalidInput, match="including their defaults"):
        from_json([{}] * 101, list[hint])


def described(value: Any, description: list[Any]) -> bytes:
    return HEAD + cbor2.dumps(value) + tail_of(zlib.compress(cbor2.dumps(description)))


@pytest.mark.usefixtures("little_work")
@pytest.mark.parametrize(
    ("value", "description", "hint", "reason"),
    [
        (0, [[None] * 50_000, [], []], Any, "more than 50000 items"),
        ([[]] * 99, [["list", ["union", *[["a", None, False]] * 999]], [], []], list, "much work"),
        (
            [{}] * 99,
            [["list", 0], [["object", "Odd", dict.fromkeys(map(str, range(3000)))]], []],
            list[Odd],
            "much work",
        ),
    ],
    ids=["large", "union", "class"],
)
def test_a_description_cannot_multiply_the_work(value, description, hint, reason):
    """It is compressed, and each item of the value is compared with it."""
    with pytest.raises(InvalidInput, match=reason):
        from_caller(described(value, description), hint)


@pytest.mark.long
@pytest.mark.parametrize("cases", [6, 150])
def test_fuzzed_requests_under_caps(cases: int):
    """JSON for models, forms and the messages of workers cause no internal error and no stall."""
    command = [sys.executable, "-m", "tests.codec.fuzz_requests", "1", str(cases)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
