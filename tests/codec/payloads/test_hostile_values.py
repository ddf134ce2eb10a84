"""A small input never becomes a large value."""

import collections
import decimal
import fractions
import ipaddress
import json
import re
import subprocess
import sys
import tracemalloc
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import cbor2
import pytest
from cbor2 import CBORTag, undefined

from flowactor.cluster.api.client_connection import _requests_in
from flowactor.codec import records
from flowactor.codec.payloads import input_shape
from flowactor.codec.payloads.api import (
    decode_arguments,
    decode_payload,
    encode_payload,
    payload_from_json,
    payload_to_json,
)
from flowactor.codec.payloads.types import TypeMismatch, type_name
from flowactor.errors import InvalidInput, MalformedDataError
from flowactor.limits import COLLECTIONS_MAX
from flowactor.machine.failures import Failure, Frame
from flowactor.workflow.engine.errors.failures import checked_failure
from tests.codec.fuzz import Blob, Totals
from tests.codec.processes import ROOT

MANY = 20_000_000
RANGE = CBORTag(27, ("range", undefined, [0, MANY, 1]))


def refused_cheaply(error: type[Exception], call: Callable[[], object]) -> None:
    """A second try leaves out one-time costs, such as the growth of Python's table of names."""
    assert any(peak_bytes(error, call) < 3_000_000 for _ in range(2))


def peak_bytes(error: type[Exception], call: Callable[[], object]) -> int:
    tracemalloc.start()
    try:
        with pytest.raises(error):
            call()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def from_caller(plain: Any, hint: Any) -> Any:
    return decode_arguments(cbor2.dumps([plain]), {"x": hint}, 1, "query", strict=True)[0]


def from_json(value: Any, hint: Any) -> Any:
    data = payload_from_json(json.dumps([value]), {"x": hint}, "query")
    return decode_arguments(data, {"x": hint}, 1, "query")[0]


def exact(cls: type, first: Any, rest: Any) -> CBORTag:
    return CBORTag(27, (type_name(cls), first, rest))


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        ({"$type": "bytearray", "$value": MANY}, Any),
        (MANY, bytearray),
        ("1e2000000", fractions.Fraction),
        ({"$type": "fractions.Fraction", "$value": " 1.5E-2_000_000 "}, Any),
        ({"share": "1e2000000"}, Totals),
        (["a" * 200_000, 0], re.Pattern),
        (["a", re.DEBUG], re.Pattern),
    ],
    ids=range(7),
)
def test_json_is_refused_before_memory_is_spent(value: Any, hint: Any):
    """A number is never taken for a size, and an exponent is never multiplied out."""
    refused_cheaply(InvalidInput, lambda: from_json(value, hint))


@pytest.mark.parametrize(
    ("plain", "hint"),
    [
        (exact(bytearray, undefined, MANY), Any),
        (exact(fractions.Fraction, undefined, decimal.Decimal("1e2000000")), Any),
        (exact(Blob, None, {"items": MANY}), Any),
        (exact(list, None, {"items": RANGE}), Any),
        (exact(collections.deque, undefined, {"items": RANGE}), Any),
        (exact(Blob, b"", {"state": RANGE}), Any),
        (RANGE, Sequence[int]),
        ({"items": RANGE}, Totals),
        ({"items": exact(ipaddress.IPv6Network, undefined, "::/0")}, Totals),
        ({"count": CBORTag(27, ("Decimal", "1e200000"))}, Totals),
        (CBORTag(35, "a+"), re.Pattern),
    ],
    ids=range(11),
)
def test_cbor_is_refused_before_memory_is_spent(plain: Any, hint: Any):
    """A range or a network is not expanded by the codec, nor by Pydantic."""
    refused_cheaply(InvalidInput, lambda: from_caller(plain, hint))


def test_ordinary_values_of_these_types_still_pass():
    """Also a large range where nothing expands it, and a bytearray as JSON shows it."""
    assert from_caller(RANGE, Any) == from_caller(RANGE, range) == range(MANY)
    assert from_json("1.5e3", fractions.Fraction) == 1500
    assert from_json([1, 2], bytearray) == b"\x01\x02"
    assert from_json(payload_to_json(encode_payload(bytearray(b"ab"), Any, "")), Any) == b"ab"
    small = exact(range, undefined, [0, 3, 1])
    assert from_caller({"items": small}, Totals).items == [0, 1, 2]


def doubled(levels: int) -> bytes:
    nested: list[Any] = [0]
    for _ in range(levels):
        nested = [nested, nested]
    return cbor2.dumps(nested, value_sharing=True)


@pytest.mark.parametrize(
    "data",
    [
        doubled(10),
        doubled(10).replace(b"\xd8\x1c", b"\xd9\x00\x1c").replace(b"\xd8\x1d", b"\xd9\x00\x1d"),
        cbor2.dumps(["a long text"] * 9, string_referencing=True),
        cbor2.dumps(["one item"] * 9 + [b"one item"], string_referencing=True),
    ],
    ids=["shared values", "tags of two bytes", "shared strings", "the slow decoder"],
)
def test_references_are_refused_in_payloads_and_records(data: bytes):
    """Each reference would be copied by whoever converts the value."""
    for read in (payload_to_json, lambda data: decode_payload(data, Any, "value")):
        with pytest.raises(InvalidInput, match="semantic tag"):
            read(data)
    with pytest.raises(MalformedDataError, match="semantic tag"):
        records.decode_plain(data)


def test_keys_inside_keys_are_shown_in_little_space():
    """As strings inside strings, their quotes would need twice the backslashes at every level."""
    data = b"\xa1" * 18 + cbor2.dumps("'\"") + b"\x00" * 18
    assert len(json.dumps(payload_to_json(data))) < 1000


@pytest.mark.parametrize("depth", [150, 700, 100_000])
def test_deep_json_is_invalid_input(depth: int):
    """At any depth, and not a ``RecursionError``."""
    with pytest.raises(InvalidInput):
        payload_from_json("[" * depth + "]" * depth, {"x": Any}, "query")


@dataclass
class Sample:
    x: int


def test_a_number_too_long_to_print_gets_the_typed_error():
    """Error messages show the value, which Python refuses for thousands of digits."""
    data = cbor2.dumps(10**5000)
    with pytest.raises(InvalidInput):
        decode_arguments(data, {"x": Any}, 1, "query")
    with pytest.raises(InvalidInput, match="has no field"):
        from_caller({"x": 1, "y": 1, 10**5000: 1}, Sample)
    for record in (data, b"\x81" + data):
        with pytest.raises(MalformedDataError):
            records.decode(record)


def nested_groups(levels: int) -> Failure:
    failure = Failure("builtins.ValueError", "")
    for _ in range(levels):
        details = cbor2.dumps({"exceptions": [records.encode(failure)]})
        failure = Failure("builtins.ExceptionGroup", "", details)
    return failure


@pytest.mark.parametrize(
    "failure",
    [
        Failure("builtins.SyntaxError", "", cbor2.dumps({"args": ["a", RANGE]})),
        Failure("builtins.ValueError", "", cbor2.dumps({"args": RANGE})),
        Failure("builtins.ValueError", "", traceback=(Frame("a.py", 2**30, "f", ""),)),
        nested_groups(100),
    ],
    ids=range(4),
)
def test_a_small_failure_from_a_caller_stays_small(failure: Failure):
    """Its arguments are not expanded, and it names no line that a client would count up to."""
    refused_cheaply(TypeMismatch, lambda: checked_failure(failure))


@pytest.mark.long
def test_fuzzed_input_under_a_memory_cap():
    """Mutated values give a value or the typed error, in little memory and without foreign code."""
    command = [sys.executable, "-m", "tests.codec.fuzz", "1", "1000"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert int(re.findall(r"(\d+) accepted", done.stdout)[0]) > 100


@pytest.fixture
def few_collections(monkeypatch) -> int:
    for name, value in (("COLLECTIONS_MAX", 10), ("MAP_WEIGHT", 1), ("HARMLESS_BYTES", 0)):
        monkeypatch.setattr(input_shape, name, value)
    return 10


@pytest.mark.long
def test_a_million_empty_lists_are_refused_before_they_are_decoded():
    """Each takes one byte of a request, and would take 140 bytes of memory."""
    data = b"\x81\x9f" + b"\x80" * COLLECTIONS_MAX + b"\xff"
    with pytest.raises(InvalidInput, match="more than 1000000 lists"):
        decode_arguments(data, {"x": Any}, 1, "query", strict=True)


@pytest.mark.parametrize("empty", [[], {}])
def test_collections_are_counted_in_values_json_and_frames(few_collections: int, empty: Any):
    """Recorded values have no such limit."""
    value = [empty] * few_collections
    for read in (from_caller, from_json):
        assert read(value[2:], Any) == value[2:]
        with pytest.raises(InvalidInput, match="lists, maps and objects"):
            read(value[1:], Any)
    with pytest.raises(MalformedDataError, match="too many arrays"):
        _requests_in(cbor2.dumps([value]))
    assert decode_payload(cbor2.dumps(value), Any, "result") == value


def test_strings_and_numbers_do_not_count_as_collections(few_collections: int):
    """Their bytes may look like the beginning of a list."""
    value = ['\\"[{' * few_collections, "\x80" * 300, *[0x80808080, -0.1] * few_collections]
    assert from_caller(value, Any) == from_json(value, Any) == value
