"""Stores a value together with a description of its types (see ``descriptions``).

A described payload is the CBOR item ``27(["fa.types", value, [description, size]])``. ``size`` is
the length of that last array, the tail, as four bytes, so the envelope can be taken apart without
parsing the value. A context envelope goes around this one.

It has the shape of an annotation (``payloads.forms``), so code that knows no types sees only the
value. Older versions cannot decode it with types, so ``without_descriptions`` removes it for them.

Digests and replays compare values without their descriptions. A node adds its own description to
arguments that arrive without one.
"""

from typing import Any, Final

import cbor2

from flowactor.codec.cbor import load_one
from flowactor.codec.payloads.context_envelope import context_of, with_context, without_context

NAME: Final = "fa.types"
HEAD: Final = b"\xd8\x1b\x83" + cbor2.dumps(NAME)  # tag 27, an array of three, and the name
_PAIR: Final = b"\x82"  # begins an array of two
_FOUR_BYTES: Final = b"\x44"  # begins a byte string of length four
_SIZE_BYTES: Final = 4
_NESTING_MAX: Final = 4
"""A schedule is a payload that contains a record that contains a payload."""
_DEPTH_MAX: Final = 128


def tail_of(description: bytes) -> bytes:
    """The bytes that follow a value with this description."""
    start = _PAIR + cbor2.dumps(description) + _FOUR_BYTES
    return start + (len(start) + _SIZE_BYTES).to_bytes(_SIZE_BYTES)


def split_description(data: bytes) -> tuple[bytes, bytes]:
    """Return the value and the tail of a payload. The tail is empty if there is no envelope."""
    if data.startswith(HEAD):
        start = len(data) - int.from_bytes(data[-_SIZE_BYTES:])
        if start > len(HEAD) and data[start : start + 1] == _PAIR:
            return data[len(HEAD) : start], data[start:]
    return data, b""


def without_description(data: bytes) -> bytes:
    """Return only the value. Any other bytes are returned unchanged."""
    return split_description(data)[0]


def only_value(data: bytes) -> bytes:
    """Return a payload without its context and its description."""
    return split_description(without_context(data))[0]


def without_descriptions(data: bytes, nesting: int = 0) -> bytes:
    """Return a payload or a record in the form that versions before level 7 can read.

    It keeps its context. Payloads inside it, such as the call of a schedule, lose their
    descriptions too. Malformed bytes are returned unchanged.
    """
    if HEAD not in data or nesting > _NESTING_MAX:
        return data
    try:
        value = only_value(data)
        if HEAD in value:
            plain = load_one(value, depth_max=_DEPTH_MAX)
            if (stripped := _stripped(plain, nesting + 1)) != plain:
                value = cbor2.dumps(stripped)
        return with_context(value, context_of(data))
    except Exception:  # noqa: BLE001  # cbor2 raises errors of many types on malformed input
        return data


def _stripped(plain: Any, nesting: int) -> Any:
    """Remove the descriptions from decoded CBOR, and from the payloads in its byte strings."""
    if type(plain) is bytes:
        return without_descriptions(plain, nesting)
    match plain:
        case cbor2.CBORTag(value=[name, value, _]) if name == NAME:  # inside another envelope
            return _stripped(value, nesting)
    if type(plain) is cbor2.CBORTag:
        return cbor2.CBORTag(plain.tag, _stripped(plain.value, nesting))
    if isinstance(plain, list | tuple):
        return type(plain)(_stripped(item, nesting) for item in plain)
    if hasattr(plain, "items"):
        return {key: _stripped(item, nesting) for key, item in plain.items()}
    return plain
