"""Records: one encoding for each value, and only valid records from hostile bytes."""

import typing
from typing import Any

import cbor2
import pytest
from attrs import evolve, fields, frozen
from hypothesis import given
from hypothesis import strategies as st

from flowactor.codec import records
from flowactor.codec.record_layouts import record, since, without_later_fields
from flowactor.errors import InvalidInput, MalformedDataError
from flowactor.machine.commands import ArmTimer, RetryRule, ScheduleStep, SetVariable
from flowactor.machine.entries import ClientOperation
from flowactor.machine.events import StepCompleted
from flowactor.machine.failures import Failure
from flowactor.machine.operations import Advance, InboxRef, OpenSession
from flowactor.machine.requests import SignalRun
from tests.codec.facts import FULL, GOLDEN, Everything, Leaf
from tests.codec.layouts import all_layouts
from tests.codec.processes import output_elsewhere


@pytest.mark.parametrize(("value", "expected"), GOLDEN)
def test_golden_bytes(value: Any, expected: str):
    """These bytes are in logs and on the network; they must never change."""
    assert records.encode(value).hex() == expected
    assert records.decode(bytes.fromhex(expected)) == value


def test_every_kind_of_field_round_trips():
    """Plain fields, enums, records, unions, tuples and recursive records decode to equal values."""
    value = Everything(
        *[getattr(FULL, f.name) for f in fields(Everything)][:-2], nested=FULL, site="s"
    )
    back = records.decode(records.encode(value))
    assert back == value
    assert back.site == "s"
    assert records.encode(back) == records.encode(value)


@pytest.mark.long
def test_every_record_of_flowactor_has_a_layout():
    """The codec supports every field of every record; tags are below 9000."""
    for layout in all_layouts():
        if not layout.resolved:
            layout.resolve()
        assert len(layout.flat) == len(layout.names)
        assert layout.tag < 9000 or layout.cls.__module__.startswith("tests.")


SAMPLES = """
from flowactor.codec import records
from tests.codec.facts import FULL, GOLDEN
print(b"".join(records.encode(v) for v in [FULL, *(v for v, _ in GOLDEN)]).hex())
"""


@pytest.mark.long
def test_canonical_bytes():
    """A process with another hash seed writes the same bytes."""
    here = b"".join(records.encode(v) for v in [FULL, *(v for v, _ in GOLDEN)]).hex()
    assert output_elsewhere(SAMPLES) == here + "\n"


def test_fields_may_only_be_appended_with_defaults():
    """A decoder accepts missing fields with defaults, and rejects additional ones."""
    assert records.decode(cbor2.dumps((9001, 5))) == Leaf(5)
    for plain in ((9001,), (9001, 5, "a", "b")):
        with pytest.raises(MalformedDataError, match="Leaf: it has 2 fields"):
            records.decode(cbor2.dumps(plain))


def test_a_tag_belongs_to_one_class():
    """Using a tag for two classes fails at import."""
    with pytest.raises(AssertionError, match="tag 9001 of Other belongs to Leaf"):

        @record(9001)
        @frozen
        class Other:
            pass

    with pytest.raises(AssertionError, match="int is not a record"):
        records.encode(3)


def altered(**changes: Any) -> bytes:
    plain = list(records.to_plain(FULL))
    names = [f.name for f in fields(Everything)]
    for name, value in changes.items():
        plain[names.index(name) + 1] = value
    return cbor2.dumps(plain)


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"", "undecodable"),
        (b"\xff", "undecodable"),
        (records.encode(Leaf(1))[:-1], "undecodable"),
        (records.encode(Leaf(1)) + b"\x00", "bytes follow"),
        (records.encode(Leaf(1)) + cbor2.dumps(b"one item"), "bytes follow"),
        (b"\x81" * 100 + b"\x01", "undecodable"),
        (b"\x9b\x7f\xff\xff\xff\xff\xff\xff\xff", "undecodable"),
        (b"\x01", "not a record"),
        (b"\x80", "not a record"),
        (cbor2.dumps(("x", 1)), "not a record"),
        (cbor2.dumps((True, 1)), "not a record"),
        (cbor2.dumps(((1, 2),)), "not a record"),
        (cbor2.dumps((123456,)), "no record has the tag 123456"),
        (altered(flag=1), "Everything: flag: it cannot be of type int"),
        (altered(ratio=1), "Everything: ratio: it cannot be of type int"),
        (altered(data="x"), "Everything: data: it cannot be of type str"),
        (altered(kind="zz"), "Everything: kind: 'zz' is not a valid Kind"),
        (altered(leaf=None), "Everything: leaf: it cannot be of type NoneType"),
        (altered(leaf=(9002,)), "Everything: leaf: no record with the tag"),
        (altered(leaf=()), "Everything: leaf: no record with the tag"),
        (altered(leaf=(9001, "x")), "Leaf: number: it cannot be of type str"),
        (altered(either=(51, 1)), "Everything: either: no record with the tag"),
        (altered(mixed=5), "Everything: mixed: it cannot be of type int"),
        (altered(leaves=(5,)), "Everything: leaves: an element is of another type"),
        (altered(leaves=((51, 1),)), "Everything: leaves: no record with the tag"),
        (altered(key=((0, "x"), "n", 2)), "Everything: key: an element is of another type"),
        (altered(key=((0,), "n")), "Everything: key: 2 elements instead of 3"),
        (altered(key=((0,), 3, 2)), "Everything: key: an element is of another type"),
        (altered(pairs=(("a", "b"),)), "Everything: pairs: an element is of another type"),
        (altered(names=("a", 2)), "Everything: names: an element is of another type"),
    ],
)
def test_malformed_records_are_refused(data: bytes, text: str):
    """Each kind of malformed record raises a typed error that describes the problem."""
    with pytest.raises(MalformedDataError, match=text):
        records.decode(data)


@pytest.mark.parametrize("data", [b"one item", b"x" * 300 + b"one item"])
def test_data_may_end_like_the_mark(data: bytes):
    """The detection of trailing bytes does not restrict the data that can be stored."""
    value = SetVariable("v", b"", site="s")
    value = SetVariable("v", records.encode_plain(data))
    assert records.decode(records.encode(value)) == value
    assert records.decode_plain(records.encode_plain(data)) == data


@pytest.mark.parametrize("count", [0, 1, 23, 24, 255, 256, 65535, 65536])
def test_join_writes_one_array(count: int):
    """Joining encoded items gives the same bytes as encoding the array, for every size of its
    header. So does making a string of them.
    """
    item = records.encode_plain(7)
    assert records.join([item] * count) == cbor2.dumps([7] * count)
    assert records.as_string(item * count) == cbor2.dumps(item * count)


# -- any record ------------------------------------------------------------------------------------

texts = st.text(max_size=5)
integers = st.integers(-(2**70), 2**70)
keys = st.tuples(st.lists(integers, max_size=3).map(tuple), texts, integers)
failures = st.recursive(
    st.builds(Failure, texts, texts, st.binary(max_size=5)),
    lambda inner: st.builds(
        Failure,
        texts,
        texts,
        st.binary(max_size=5),
        inner,
        st.lists(texts).map(tuple),
        st.booleans(),
    ),
    max_leaves=3,
)
rules = st.builds(RetryRule, integers, integers, integers, integers, st.lists(texts).map(tuple))
commands = st.one_of(
    st.builds(
        ScheduleStep, keys, texts, st.binary(), rules, integers, integers, st.booleans(), texts
    ),
    st.builds(ArmTimer, keys, integers, texts),
)
consumed = st.builds(InboxRef, integers) | st.builds(StepCompleted, keys, integers, st.binary())
facts = st.one_of(
    failures,
    commands,
    st.builds(
        Advance,
        texts,
        integers,
        integers,
        integers,
        st.lists(consumed).map(tuple),
        st.lists(commands).map(tuple),
    ),
    st.builds(
        ClientOperation,
        texts,
        integers,
        integers,
        st.builds(SignalRun, texts, texts, texts, st.binary()),
    ),
    st.builds(OpenSession, texts),
)


@pytest.mark.long
@given(facts)
def test_any_record_round_trips(value: Any):
    """Any record decodes to an equal record with the same bytes."""
    data = records.encode(value)
    back = records.decode(data)
    assert back == value
    assert records.encode(back) == data


plain_values = st.recursive(
    st.none()
    | st.booleans()
    | integers
    | st.floats(allow_nan=False)
    | texts
    | st.binary(max_size=5),
    lambda inner: st.lists(inner, max_size=4).map(tuple),
    max_leaves=8,
)


@pytest.mark.long
@given(st.sampled_from([11, 20, 21, 50, 51, 52, 9001, 9003]), st.lists(plain_values, max_size=10))
def test_decoded_records_are_always_valid(tag: int, parts: list[Any]):
    """Any array is either rejected or gives a record that encodes to the same bytes."""
    data = cbor2.dumps((tag, *parts), canonical=True)
    try:
        value = records.decode(data)
    except MalformedDataError:
        return
    back = records.decode(records.encode(value))
    assert back == value
    for name, hint in typing.get_type_hints(type(value)).items():
        if hint in (int, str, bytes, bool):
            assert type(getattr(value, name)) is hint


@given(st.binary(max_size=80))
def test_any_bytes_are_read_or_refused(data: bytes):
    """For any input the decoder returns a value or raises MalformedDataError."""
    try:
        records.decode(data)
    except MalformedDataError:
        return


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (Leaf("x", 2), "Leaf: number: it cannot be of type str"),
        (Leaf(True, "t"), "Leaf: number: it cannot be of type bool"),
        (Leaf(1, None), "Leaf: .*: it cannot be of type NoneType"),
        (evolve(FULL, kind="x"), "Everything: kind: "),
        (evolve(FULL, leaf=None), "Everything: leaf: no NoneType belongs here"),
        (evolve(FULL, leaves=(5,)), "Everything: leaves: no int belongs here"),
        (evolve(FULL, leaves=None), "Everything: leaves: "),
        (evolve(FULL, key=((0, "x"), "n", 2)), "Everything: key: an element is of"),
        (evolve(FULL, names=["p"]), "Everything: names: it cannot be of type list"),
        (evolve(FULL, names=("a", 2)), "Everything: names: an element is of another"),
        (evolve(FULL, leaf=Leaf("x", "t")), "Leaf: number: it cannot be of type str"),
    ],
)
def test_nothing_is_encoded_that_cannot_be_decoded(value: object, text: str):
    """A field of the wrong type fails at encoding and never reaches the log."""
    with pytest.raises(InvalidInput, match=text):
        records.encode(value)


def test_an_added_field_does_not_change_older_encodings():
    """Added fields with their default are omitted at the end of the array, and only there."""

    @record(9101)
    @frozen
    class Grown:
        name: str
        size: int = 0
        colour: str = since(2, default="")
        unread: tuple[int, ...] = since(3, default=())

    assert cbor2.loads(records.encode(Grown("a"))) == [9101, "a", 0]
    assert cbor2.loads(records.encode(Grown("a", 0, "red"))) == [9101, "a", 0, "red"]
    assert cbor2.loads(records.encode(Grown("a", unread=(1,)))) == [9101, "a", 0, "", [1]]
    for value in (Grown("a"), Grown("a", 1, "red"), Grown("a", unread=(1, 2))):
        assert records.decode(records.encode(value)) == value


def test_a_record_can_be_reduced_to_the_fields_of_a_level():
    """An older reader gets the array that it knows, with the values of those fields unchanged."""

    @record(9102)
    @frozen
    class Grown:
        name: str
        colour: str = since(2, default="")
        size: int = since(4, default=0)

    reduced = [without_later_fields(Grown("a", "red", 7), level) for level in (1, 2, 3, 4)]
    assert [cbor2.loads(records.encode(each))[1:] for each in reduced] == [
        ["a"],
        ["a", "red"],
        ["a", "red"],
        ["a", "red", 7],
    ]
