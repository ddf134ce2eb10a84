"""Decodes exactly one CBOR item.

``cbor2.loads`` ignores bytes after the item. One value would then have many encodings, and a
damaged or duplicated message would be accepted. Both codecs therefore decode with ``load_one``.

It also refuses the CBOR tags with which a few bytes can stand for a large value.
"""

import io
import sys
from typing import Any, Final, NoReturn

import cbor2

from flowactor.limits import COLLECTIONS_MAX

if sys.version_info >= (3, 15):
    FrozenMap = frozendict  # noqa: F821  # cbor2 uses the builtin type where there is one
else:
    FrozenMap = cbor2.frozendict

_OPENS_NOTHING: Final = bytes([*range(0x80), *range(0xE0, 0x100)])
_PAIR: Final = b"\x82"
_MARK: Final = b"one item"
_MARK_BYTES: Final = cbor2.dumps(_MARK)
_SIZES: Final = {
    **{major + number: 1 for major in (0x00, 0x20) for number in range(24)},  # small integers
    **{major + 24 + power: 1 + 2**power for major in (0x00, 0x20) for power in range(4)},
    **{major + length: 1 + length for major in (0x40, 0x60) for length in range(24)},  # strings
    **dict.fromkeys((0xF4, 0xF5, 0xF6), 1),  # False, True, None
}
"""The sizes of items that their first byte determines."""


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
    if data.endswith(_MARK_BYTES):
        return _load_slowly(data, depth_max, immutable=immutable)
    # Decode the item as the first half of a pair whose second half is a fixed mark. This is three
    # times as fast as asking a file object for the decoder's position.
    item, mark = cbor2.loads(
        _PAIR + data + _MARK_BYTES,
        max_depth=depth_max + 1,
        allow_duplicate_keys=False,
        immutable=immutable,
        semantic_decoders=_REFUSED_TAGS,
    )
    if mark != _MARK:
        raise ValueError("bytes follow the end of the item")
    return item


def count_opening_bytes(data: bytes) -> int:
    """A fast upper bound of the number of arrays, maps and tags: strings may have such bytes."""
    return len(data.translate(None, _OPENS_NOTHING))


def has_too_many_collections(data: bytes) -> bool:
    """True if ``data`` has more than ``COLLECTIONS_MAX`` arrays and maps. It decodes nothing, and
    leaves it to the decoder to refuse malformed bytes.
    """
    if len(data) <= COLLECTIONS_MAX or count_opening_bytes(data) <= COLLECTIONS_MAX:
        return False
    at, count, end = 0, 0, len(data)
    while at < end and count <= COLLECTIONS_MAX:
        head = data[at]
        number, at = head & 0x1F, at + 1
        if 24 <= number <= 27:  # the number is in the next 1, 2, 4 or 8 bytes
            size = 1 << (number - 24)
            number, at = int.from_bytes(data[at : at + size]), at + size
        elif number > 27:  # the item has no length: its parts follow, up to a stop byte
            number = 0
        if 0x40 <= head < 0x80:  # a string
            at += number
        elif 0x80 <= head < 0xC0:
            count += 1
    return count > COLLECTIONS_MAX


def _load_slowly(data: bytes, depth_max: int, *, immutable: bool) -> Any:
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
