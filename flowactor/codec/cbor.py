"""Decodes exactly one CBOR item.

``cbor2.loads`` ignores bytes after the item. One value would then have many encodings, and a
damaged or duplicated message would be accepted. Both codecs therefore decode with ``load_one``.

It also refuses the CBOR tags with which a few bytes can stand for a large value.

The first byte of a CBOR item has the *major type* in its upper three bits. The lower five hold a
number below 24 directly. The values 24 to 27 mean that the number follows in 1, 2, 4 or 8 bytes.
"""

import io
import re
import sys
from typing import Any, Final, NoReturn

import cbor2

from flowactor.codec.payloads.context import CALL

if sys.version_info >= (3, 15):
    FrozenMap = frozendict  # noqa: F821  # cbor2 uses the builtin type where there is one
else:
    FrozenMap = cbor2.frozendict

ARRAY: Final = 0x80
"""The major type of arrays, for ``head``."""
HARMLESS_BYTES: Final = 2048
"""Input of this size is cheap to decode, whatever it contains."""

_OPENS_NOTHING: Final = bytes([*range(0x80), *range(0xE0, 0x100)])
"""The first bytes of numbers, strings and simple values, which contain no other items."""
_LONG_INTEGER: Final = re.compile(rb"[\xc2\xc3][\x59-\x5f]")
"""The tag of a big integer, followed by a byte string whose length does not fit into one byte."""
_PAIR: Final = b"\x82"
_SENTINEL: Final = b"one item"
_SENTINEL_BYTES: Final = cbor2.dumps(_SENTINEL)
_SIZES: Final = {
    **{major + number: 1 for major in (0x00, 0x20) for number in range(24)},  # small integers
    **{major + 24 + power: 1 + 2**power for major in (0x00, 0x20) for power in range(4)},
    **{major + length: 1 + length for major in (0x40, 0x60) for length in range(24)},  # strings
    **dict.fromkeys((0xF4, 0xF5, 0xF6), 1),  # False, True, None
}
"""The sizes of items that their first byte determines."""


def head(major: int, number: int) -> bytes:
    """The bytes that begin a CBOR item of a major type: its length, or the integer itself."""
    if number < 24:
        return (major | number).to_bytes()
    if number < 0x100:
        return ((major | 24) << 8 | number).to_bytes(2)
    if number < 0x10000:
        return ((major | 25) << 16 | number).to_bytes(3)
    if number < 0x100000000:
        return ((major | 26) << 32 | number).to_bytes(5)
    return ((major | 27) << 64 | number).to_bytes(9)


def _refuse_tag(_value: Any, _immutable: bool) -> NoReturn:
    raise ValueError("this tag is not supported")


_REFUSED_TAGS: Final = dict.fromkeys((5, 25, 28, 29, 30, 35, 36, 256), _refuse_tag)
"""References to earlier strings and values (25, 28, 29, 256) double a value with every few bytes.
``cbor2`` would compute powers and fractions (5, 30), compile regular expressions (35) and parse
mail (36). flowactor writes none of these tags.
"""


def load_one(data: bytes, *, depth_max: int, immutable: bool = False) -> Any:
    """Decode the single item in ``data``, nested at most ``depth_max`` levels.

    Raises:
        Exception: of many types (``cbor2`` raises its own, and ``ValueError``, ``EOFError`` or
            ``RecursionError`` on hostile input). Callers convert all of them to their own error
            type.
    """
    if data and _SIZES.get(data[0]) == len(data):
        return cbor2.loads(data)
    if len(data) > HARMLESS_BYTES and CALL.work:  # ``work`` limits the cost of untrusted input
        CALL.work.check_bytes(data)
    if data.endswith(_SENTINEL_BYTES):  # trailing bytes could be mistaken for the sentinel below
        return load_unchecked(data, depth_max, immutable=immutable)
    # Decode the item as the first half of a pair whose second half is a fixed sentinel. This is
    # three times as fast as asking a file object for the decoder's position.
    item, sentinel = cbor2.loads(
        _PAIR + data + _SENTINEL_BYTES,
        max_depth=depth_max + 1,
        allow_duplicate_keys=False,
        immutable=immutable,
        semantic_decoders=_REFUSED_TAGS,
    )
    if sentinel != _SENTINEL:
        raise ValueError("bytes follow the end of the item")
    return item


def count_opening_bytes(data: bytes) -> int:
    """A fast upper bound of the number of arrays, maps and tags: strings may have such bytes."""
    return len(data.translate(None, _OPENS_NOTHING))


def may_have_long_integer(data: bytes) -> bool:
    """False if ``data`` has no integer with so many digits that Python refuses to print it."""
    return _LONG_INTEGER.search(data) is not None


def load_unchecked(data: bytes, depth_max: int, *, immutable: bool) -> Any:
    """Like ``load_one``, but slower, and without the limits of ``CALL.work``."""
    file = io.BytesIO(data)
    item = cbor2.load(
        file,
        max_depth=depth_max,
        allow_duplicate_keys=False,
        immutable=immutable,
        semantic_decoders=_REFUSED_TAGS,
    )
    if file.tell() != len(data):
        raise ValueError("bytes follow the end of the item")
    return item
