"""The generated codec does what its reference does, for every record class of flowactor."""

import enum
import sys
import typing
from random import Random
from typing import Any

import attrs
import cbor2
import pytest

from flowactor._support.stack_frames import is_user
from flowactor.codec import record_layouts as reference
from flowactor.codec import records
from flowactor.codec.record_code import DECODERS, ENCODERS, MISFITS
from flowactor.machine.operations import Advance
from tests.codec.layouts import all_layouts

SAMPLES = {
    int: (0, 1, -7, 2**70),
    str: ("", "é"),
    bytes: (b"", b"\x01"),
    bool: (False, True),
    float: (0.0, 1.0),
    type(None): (None,),
}
STRANGERS = (*(value for values in SAMPLES.values() for value in values), (), (51, 1), ((),), [1])
ROUNDS = 30


def draw(rng: Random, hint: Any, depth: int = 0) -> Any:
    hint = getattr(hint, "__supertype__", hint)
    parts = typing.get_args(hint)
    if hint in SAMPLES:
        return rng.choice(SAMPLES[hint])
    if typing.get_origin(hint) is tuple:
        if parts[-1] is Ellipsis:
            parts = parts[:1] * rng.choice((0, 1, 2, 2 if depth else 24) if depth < 3 else (0,))
        return tuple(draw(rng, part, depth) for part in parts)
    if parts:
        return draw(rng, rng.choice(parts), depth)
    if issubclass(hint, enum.Enum):
        return rng.choice(list(hint))
    layout = reference.BY_CLASS[hint]
    given = {
        field.alias: draw(rng, kind, depth + 1)
        for field, kind in zip(attrs.fields(hint), layout.hints(), strict=True)
        if field.default is attrs.NOTHING or rng.random() < 0.5
    }
    return hint(**given)


def records_of_all_classes(rng: Random) -> list[Any]:
    return [draw(rng, layout.cls) for layout in all_layouts() for _ in range(ROUNDS)]


def written(value: Any) -> bytes:
    pieces: list[bytes] = []
    ENCODERS[type(value)](value, pieces.append)
    return b"".join(pieces)


def damaged(rng: Random, plain: Any) -> Any:
    """With one item replaced, dropped or added, at any depth."""
    if type(plain) is not tuple or not plain or rng.random() < 0.1:
        return rng.choice(STRANGERS)
    index = rng.randrange(len(plain))
    changed = (*plain[:index], damaged(rng, plain[index]), *plain[index + 1 :])
    return rng.choice((changed, changed, plain[:index], (*plain, rng.choice(STRANGERS))))


@pytest.mark.long
def test_valid_records_are_converted_alike():
    """The generated functions need no help from the reference for a valid record."""
    for value in records_of_all_classes(Random(1)):
        plain = reference.to_plain(value)
        assert written(value) == cbor2.dumps(plain)
        assert repr(DECODERS[plain[0]](plain)) == repr(reference.from_plain(plain))


@pytest.mark.long
def test_no_damaged_array_gets_past_the_generated_decoder():
    """It accepts only what the reference accepts, with the same result."""
    rng, refused = Random(2), 0
    for value in records_of_all_classes(rng):
        tag, *fields = reference.to_plain(value)
        rest = damaged(rng, tuple(fields))
        plain = (tag, *rest) if type(rest) is tuple else (tag, rest)
        try:
            decoded = DECODERS[tag](plain)
        except MISFITS:
            refused += 1
        else:
            assert repr(decoded) == repr(reference.from_plain(plain))
    assert refused > 1000


@pytest.mark.long
def test_no_wrong_field_gets_past_the_generated_encoder():
    """The same for records with a field of another type."""
    rng, refused = Random(3), 0
    for value in records_of_all_classes(rng):
        if names := reference.BY_CLASS[type(value)].names:
            name = rng.choice(names)
            object.__setattr__(value, name, damaged(rng, getattr(value, name)))
        try:
            data = written(value)
        except MISFITS:
            refused += 1
        else:
            assert data == cbor2.dumps(reference.to_plain(value))
    assert refused > 1000


def test_generated_code_is_not_taken_for_the_users():
    """A warning about blocking code must not blame a line of the codec."""
    frames = []

    def note(frame, event, argument):
        if frame.f_code.co_filename.startswith("<codec of"):
            frames.append(frame)

    before = sys.getprofile()
    sys.setprofile(note)
    try:
        records.decode(records.encode(Advance("run", 1, 0, 0, (), ())))
    finally:
        sys.setprofile(before)
    assert frames
    assert not any(map(is_user, frames))
