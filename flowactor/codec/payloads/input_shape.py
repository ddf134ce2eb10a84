"""Checks the shape of CBOR or JSON from a caller before it is decoded.

Decoders are written in C, so they cannot be interrupted, and they block every other thread. These
checks refuse the input on which they would spend far more memory or time than its size suggests.
For example, an empty map takes one byte of CBOR, but dozens of bytes as a dict. Recorded values are
never checked, so a limit cannot make a stored value unreadable.

**CBOR in brief.** Each item begins with a *head*. The top three bits of its first byte are the
*major type*: 0 and 1 for integers, 2 for bytes (from 0x40), 3 for text (0x60), 4 for arrays (0x80),
5 for maps (0xA0), 6 for tags (0xC0), and 7 for floats and constants (0xE0). The low five bits are a
value or length below 24. The numbers 24 to 27 mean that it follows in 1, 2, 4 or 8 bytes, and 31
means that the contents continue until the stop byte 0xFF.

A Python loop over all items would be slow, so a payload goes through up to three stages:

1. ``_has_few`` counts the bytes that *could* begin a collection, which gives an upper bound.
2. If that bound is too high, ``_first_bytes`` finds the real heads with regular expressions.
3. Only if there are large maps or unusual tags, ``_excess_in_keys`` walks through the structure.
"""

import re
from collections import Counter
from functools import cache
from typing import Final

from flowactor.codec.cbor import HARMLESS_BYTES, load_unchecked
from flowactor.limits import (
    COLLECTIONS_MAX,
    EQUAL_HASHES_MAX,
    FRAME_ITEMS_MAX,
    JSON_VALUES_MAX,
    MAP_WEIGHT,
    NUMBER_BITS_MAX,
)

TOO_MANY: Final = (
    f"it has more than {COLLECTIONS_MAX} lists, maps and objects, where a map or an object counts"
    f" as {MAP_WEIGHT}: pass it as bytes, or store it with fa.Blobs and pass the reference"
)
EQUAL_HASHES: Final = f"more than {EQUAL_HASHES_MAX} of its keys have the same hash"

_DEPTH_MAX: Final = 100
_LARGE_TAG: Final = f"it has a CBOR decimal or set of more than {NUMBER_BITS_MAX // 8} bytes"
_RUN: Final = 32
"""How many numbers and strings ``_excess_in_keys`` skips with a single regex match."""

# The lowest first byte of each major type. Byte strings and text are adjacent, and treated alike.
_FIRST_STRING: Final = 0x40
_FIRST_ARRAY: Final = 0x80
_FIRST_MAP: Final = 0xA0
_FIRST_TAG: Final = 0xC0
_FIRST_CONSTANT: Final = 0xE0
_FIRST_LARGE_MAP: Final = 0xB8  # a map whose length is not in its first byte
_INDEFINITE_ARRAY: Final = 0x9F
_STOP: Final = 0xFF

_STRINGS: Final = (2, 3)  # major types
_DECIMAL_TAG: Final = 4
_SET_TAG: Final = 258
_ARRAYS: Final = bytes(range(_FIRST_ARRAY, _FIRST_MAP))
_MAPS: Final = bytes(range(_FIRST_MAP, _FIRST_TAG))
_TAGS: Final = bytes([0xC0, 0xC1, *range(0xC4, 0xE0)])
"""Without the tags of large integers, which cost no more than their bytes."""
_LARGE_MAPS_AND_TAGS: Final = bytes(range(_FIRST_LARGE_MAP, _FIRST_TAG)) + _TAGS
_JSON_STRING: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?', re.DOTALL)


def _heads(majors: tuple[int, ...], *numbers: int) -> bytes:
    """A regex character class for the first bytes with these major types and low five bits."""
    return b"[%b]" % re.escape(bytes(major << 5 | x for major in majors for x in numbers))


def _string_pattern() -> bytes:
    """Matches a string of up to 255 bytes."""
    short = (_heads(_STRINGS, length) + b".{%d}" % length for length in range(24))
    longer = (re.escape(bytes([length])) + b".{%d}" % length for length in range(24, 256))
    return b"|".join([*short, _heads(_STRINGS, 24) + b"(?:%b)" % b"|".join(longer)])


def _head_pattern(majors: tuple[int, ...]) -> bytes:
    """Matches a head of several bytes, which is all there is to a number."""
    # The alternatives exclude each other, so their order affects only the speed.
    return b"|".join(_heads(majors, 24 + power) + b".{%d}" % 2**power for power in (3, 1, 0, 2))


@cache
def _plain_pattern() -> re.Pattern[bytes]:
    """Matches items up to a long string, a large map, or a tag that does not name a class."""
    short = _heads((0, 1, 4, 5, 7), *range(24))
    # The 64 must not exceed ``EQUAL_HASHES_MAX``, because the keys of these maps are not checked.
    class_tag_or_small_map = rb"\xd8\x1b|\xb8[\x00-\x40]"  # tag 27, or up to 64 entries
    others = _head_pattern((0, 1, 4, 7)), class_tag_or_small_map, _string_pattern()
    return re.compile(b"%b*+(?:(?:%b)%b*+)*+" % (short, b"|".join(others), short), re.DOTALL)


@cache
def _atoms_pattern() -> re.Pattern[bytes]:
    """Matches ``_RUN`` numbers and strings, without a float in the place of a key."""
    key = b"|".join((_heads((0, 1), *range(24)), _head_pattern((0, 1)), _string_pattern()))
    value = b"|".join((_heads((7,), *range(24)), _head_pattern((7,)), key))
    return re.compile(b"(?:(?:%b)(?:%b)){%d}+" % (key, value, _RUN // 2), re.DOTALL)


@cache
def _item_patterns() -> tuple[re.Pattern[bytes], re.Pattern[bytes]]:
    """One pattern for a run of items, and one that captures the first byte of each. The tag that
    names a class is read as a part of the array that follows it.
    """
    others = (0, 1, 4, 5, 6, 7)
    named = rb"(?:\xd8\x1b(?=[\x82\x83]))?+"
    item = b"|".join((_heads(others, *range(24), 31), _head_pattern(others), _string_pattern()))
    run = re.compile(rb"(?:%b(?:%b)){1,16384}+" % (named, item), re.DOTALL)
    return run, re.compile(rb"%b(?=(.))(?:%b)" % (named, item), re.DOTALL)


def _is_plain(data: bytes) -> bool:
    """True if there are no large maps and no unusual tags. Most values need only this one pass."""
    at = 0
    plain = _plain_pattern()
    while match := plain.match(data, at):
        at = match.end()
        if at >= len(data):
            break
        if not _FIRST_STRING <= data[at] < _FIRST_ARRAY:
            return False
        # The pattern has only stopped at a long string. Skip it and continue.
        number, at = _head_at(data, at)
        at = min(at + max(number, 0), len(data))
    return True


def _has_few(data: bytes, items_max: int) -> bool:
    """True if the limits on counts hold even if no byte belongs to a string or a number."""
    is_short = MAP_WEIGHT * len(data) <= COLLECTIONS_MAX
    return len(data) <= items_max and (is_short or _weight(data) <= COLLECTIONS_MAX)


def _head_at(data: bytes, at: int) -> tuple[int, int]:
    """The number in the head of an item, or -1 if it has no length; and the end of that head."""
    number = data[at] & 0x1F
    if number < 24:
        return number, at + 1
    if number > 27:
        return -1, at + 1
    end = at + 1 + (1 << (number - 24))
    return int.from_bytes(data[at + 1 : end]), end


def _first_bytes(data: bytes, items_max: int) -> bytearray:
    """The first byte of each item. It stops soon after ``items_max`` items."""
    (run, item) = _item_patterns()
    heads = bytearray()
    at = 0
    while at < len(data) and len(heads) <= items_max:
        if span := run.match(data, at):
            heads += b"".join(item.findall(data, at, span.end()))
            at = span.end()
        else:  # the patterns do not cover long strings and malformed items
            head = data[at]
            heads.append(head)
            number, at = _head_at(data, at)
            if _FIRST_STRING <= head < _FIRST_ARRAY:
                at += max(number, 0)
    return heads


def _count(data: bytes | bytearray, wanted: bytes) -> int:
    return len(data) - len(data.translate(None, wanted))


def _weight(heads: bytes | bytearray) -> int:
    """The number of collections among these heads, where maps and tags count as several."""
    return _count(heads, _ARRAYS) + MAP_WEIGHT * _count(heads, _MAPS + _TAGS)


def excess_in_payload(data: bytes, items_max: int | None = None) -> str:
    """The reason why a payload is too expensive to decode, or "". The decoder refuses malformed
    bytes.
    """
    if len(data) <= HARMLESS_BYTES:
        return ""
    items_max = len(data) if items_max is None else items_max
    if _has_few(data, items_max):
        return "" if _is_plain(data) else _excess_in_keys(data)
    heads = _first_bytes(data, items_max)
    if len(heads) > items_max:
        return f"it has more than {items_max} items"
    if _weight(heads) > COLLECTIONS_MAX:
        return TOO_MANY
    return _excess_in_keys(data) if _count(heads, _LARGE_MAPS_AND_TAGS) else ""


def excess_in_frame(frame: bytes, items_max: int = FRAME_ITEMS_MAX) -> str:
    """Like ``excess_in_payload``, for a frame of records. Their values are strings of bytes."""
    if len(frame) <= HARMLESS_BYTES or (_has_few(frame, items_max) and _is_plain(frame)):
        return ""
    heads = _first_bytes(frame, items_max)
    if len(heads) > items_max or _weight(heads) > COLLECTIONS_MAX:
        return "a frame with too many arrays and other items"
    return "a frame with maps or tags, which no record has" if _count(heads, _MAPS + _TAGS) else ""


class _Open:
    """An array, a map or a tag whose parts are being read.

    Attributes:
        start: the offset of its head.
        left: the number of parts to come. It is negative if a stop byte will end them.
        hashes: for a large map, how often each hash has occurred among its keys.
        bytes_max: the limit for its size, or 0 for none.
    """

    __slots__ = ("bytes_max", "hashes", "left", "start")

    def __init__(self, start: int, head: int, number: int) -> None:
        is_map = _FIRST_MAP <= head < _FIRST_TAG
        is_tag = head >= _FIRST_TAG
        self.start = start
        if is_tag:
            self.left = 1
        elif is_map:
            # An indefinite map starts at -2, so an even count still means that a key is next.
            self.left = 2 * number  # keys and values
        else:
            self.left = number
        is_large_map = is_map and head >= _FIRST_LARGE_MAP
        self.hashes: Counter[int] | None = Counter() if is_large_map else None
        # Python converts the digits of a decimal in quadratic time, and hashes a set's items.
        is_risky = is_tag and number in (_DECIMAL_TAG, _SET_TAG)
        self.bytes_max = NUMBER_BITS_MAX // 8 if is_risky else 0


def _excess_in_keys(data: bytes) -> str:
    """Walk through the items, and compare the hashes of the keys of each large map.

    A dict needs quadratic time for keys with equal hashes. The hashes of strings are secret, and
    few integers of 64 bits share one, so only the other keys are decoded.
    """
    at = 0
    room = 2 * len(data)  # how many bytes of keys may still be decoded
    # The bottom of the stack is an imaginary array of indefinite length around the whole input.
    stack = [_Open(0, _INDEFINITE_ARRAY, -1)]
    while at < len(data) and stack:
        left = stack[-1].left
        # Try to skip many simple items at once. Never skip the last ones of a collection, because
        # only the loop below closes it.
        may_skip = left % _RUN == 0 and left != _RUN
        if may_skip and (atoms := _atoms_pattern().match(data, at)):
            at = atoms.end()
            stack[-1].left = left - _RUN
            continue
        start = at
        head = data[at]
        number, at = _head_at(data, at)
        if head == _STOP:
            start = stack.pop().start
        elif _FIRST_STRING <= head < _FIRST_ARRAY and number >= 0:
            at += number
        elif _FIRST_TAG <= head < _FIRST_CONSTANT or (
            _FIRST_STRING <= head < _FIRST_TAG and number
        ):
            # Parts follow: this is a tag, a non-empty collection, or a string in several chunks.
            stack.append(_Open(start, head, number))
            # This only bounds the stack. The decoder enforces the exact limit on nesting.
            if len(stack) > 3 * _DEPTH_MAX:
                return "it is nested too deeply"
            continue
        while stack:  # the item from ``start`` to ``at`` is complete, and so may be its parents
            parent = stack[-1]
            # An item of a map is a key if an even number of parts is left.
            if parent.hashes is not None and parent.left % 2 == 0 and data[start] >= _FIRST_ARRAY:
                room -= at - start  # a key inside a key is decoded twice
                if room < 0:
                    return "it has large maps inside keys"
                if _is_crowded(parent.hashes, data[start:at]):
                    return EQUAL_HASHES
            if parent.bytes_max and at - start > parent.bytes_max:
                return _LARGE_TAG
            parent.left -= 1
            if parent.left:
                break
            start = stack.pop().start
    return _LARGE_TAG if any(each.bytes_max for each in stack) else ""


def _is_crowded(hashes: Counter[int], key: bytes) -> bool:
    """Count the hash of an encoded key. Return True if too many keys have that hash."""
    try:
        found = hash(load_unchecked(key, _DEPTH_MAX, immutable=True))
    except Exception:  # noqa: BLE001  # cbor2 raises errors of many types
        found = 0  # the decoder will stop at this key
    hashes[found] += 1
    return hashes[found] > EQUAL_HASHES_MAX


def excess_in_json(text: str) -> str:
    """Like ``excess_in_payload``, for JSON. Its keys are strings."""
    if len(text) * MAP_WEIGHT <= COLLECTIONS_MAX or not _json_excess(text):
        return ""
    # The quick count has included the punctuation inside strings, so count again without them.
    return _json_excess(_JSON_STRING.sub("", text))


def _json_excess(text: str) -> str:
    lists, maps = text.count("["), text.count("{")
    if lists + MAP_WEIGHT * maps > COLLECTIONS_MAX:
        return TOO_MANY
    if text.count(",") + lists + maps > JSON_VALUES_MAX:  # each value follows one of these
        return (
            f"it has more than {JSON_VALUES_MAX} values: store it with fa.Blobs and pass the"
            " reference"
        )
    return ""
