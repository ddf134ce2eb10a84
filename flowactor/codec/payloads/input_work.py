"""Limits the CPU time and memory spent on converting a client's value to its declared type.

``input_shape`` limits the value itself, but a small value can still be expensive. Nested unions
read the same part once for each member, an empty object may expand to many defaults, and one
description of types applies to every item.

The readers therefore charge their work to a budget, the ``InputWork`` in ``CALL.work``. One unit is
about the work of reading one item. Values that are already recorded have no budget, so
``CALL.work`` is None for them.
"""

from typing import Any, Final

from cbor2 import CBORTag

from flowactor.codec.cbor import FrozenMap
from flowactor.codec.payloads.forms import Stored
from flowactor.codec.payloads.input_shape import EQUAL_HASHES, excess_in_payload
from flowactor.limits import EQUAL_HASHES_MAX, FIELDS_MAX, WORK_MAX, WORK_MIN, WORK_PER_ITEM

FAILED_ATTEMPT: Final = 20
"""The units for trying a member of a union that does not fit."""
MODEL_FIELDS: Final = 10
"""A model takes as much memory and time as this many further fields."""

_TOO_MUCH_WORK: Final = (
    "it takes too much work to read for its size. If its type has nested unions, give each object"
    ' its "$type", or give the union a discriminator'
)
_TOO_MANY_FIELDS: Final = (
    f"its objects have more than {FIELDS_MAX} fields in total, including their defaults: store it"
    " with fa.Blobs and pass the reference"
)
# ``size_of`` skips the items of a longer collection at once if they are all numbers.
_FEW: Final = 16
_NUMBERS: Final = frozenset({int, float, bool, type(None)})
_OWN_HASH: Final = 2**60
"""A smaller integer is its own hash."""


class WorkExceeded(BaseException):
    """Aborts decoding. It is not an ``Exception``, which a union or a validator would catch."""


class InputWork:
    """The work that reading ``given`` has cost so far. Its methods raise ``WorkExceeded`` beyond a
    limit.
    """

    __slots__ = ("_fields", "_given", "_keys", "_left")

    def __init__(self, given: Any) -> None:
        self._given = given  # None once the budget has been extended for its size
        self._left = WORK_MIN  # the remaining units
        self._fields = 0  # the number of fields in all objects built so far
        self._keys: dict[int, list[Any]] = {}  # the distinct keys seen so far, by their hash

    def spend(self, units: int) -> None:
        """Charge work to the budget.

        Every input gets ``WORK_MIN`` units. Only when those are used up is the input measured, and
        the budget extended once in proportion to its size. Most inputs are thus never measured.
        """
        self._left -= units
        if self._left < 0:
            if self._given is not None:
                self._left += min(WORK_PER_ITEM * size_of(self._given), WORK_MAX - WORK_MIN)
                self._given = None
            if self._left < 0:
                raise WorkExceeded(_TOO_MUCH_WORK)

    def check_bytes(self, data: bytes) -> None:
        """Check CBOR before it is decoded. Exceptions and schedules contain further payloads."""
        self.spend(len(data) // 8)
        if reason := excess_in_payload(data):
            raise WorkExceeded(reason)

    def count_fields(self, count: int) -> None:
        """Count an object that has been built."""
        self._fields += count
        if self._fields > FIELDS_MAX:
            raise WorkExceeded(_TOO_MANY_FIELDS)

    def count_key(self, key: Any) -> Any:
        """Return a key of a dict or an item of a set, unless too many others have its hash.

        Many colliding hashes would make building the dict or set take quadratic time.
        """
        kind = type(key)
        if kind is str or kind is bytes or (kind is int and abs(key) <= _OWN_HASH):
            return key  # a caller cannot make many of these collide
        same_hash = self._keys.setdefault(hash(key), [])
        if key not in same_hash:
            same_hash.append(key)
        if len(same_hash) > EQUAL_HASHES_MAX:
            raise WorkExceeded(EQUAL_HASHES)
        return key


def size_of(value: Any) -> int:
    """The number of items in a wire form. A long string counts as several."""
    size = 0
    waiting = [(value,)]
    while waiting:
        items = waiting.pop()
        size += len(items)
        if len(items) > _FEW and _NUMBERS.issuperset(map(type, items)):
            continue
        for item in items:
            kind = type(item)
            if kind is str:
                size += len(item) // 8
            elif kind is bytes:  # it may be a payload
                size += len(item) // 2
            elif kind is list or kind is tuple:
                waiting.append(item)
            elif kind is CBORTag or kind is Stored:
                waiting.append((item.value if kind is CBORTag else item.plain,))
            elif kind is dict or kind is FrozenMap:
                waiting.append((*item, *item.values()))
    return size
