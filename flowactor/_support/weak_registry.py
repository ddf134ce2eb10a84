"""Weak containers that one thread may read while another adds to them.

The standard library iterates over its weak containers in Python code. So even ``list(weak_set)``
raises ``RuntimeError`` if another thread adds a member in the meantime. Only ``keyrefs`` copies
them in one step.
"""

from collections.abc import Iterator
from typing import Final, Generic, TypeVar
from weakref import WeakKeyDictionary

K = TypeVar("K")
V = TypeVar("V")


def items_of(mapping: WeakKeyDictionary[K, V]) -> list[tuple[K, V]]:
    """Return the items, oldest first. No other thread may delete a key that is still alive."""
    return [(key, mapping[key]) for key in _keys_of(mapping)]


def _keys_of(mapping: WeakKeyDictionary[K, V]) -> list[K]:
    return [key for reference in mapping.keyrefs() if (key := reference()) is not None]


class WeakRegistry(Generic[K]):
    """A weak set whose iterator works on a copy, and yields the oldest member first."""

    def __init__(self) -> None:
        self._members: Final = WeakKeyDictionary[K, None]()

    def __iter__(self) -> Iterator[K]:
        return iter(_keys_of(self._members))

    def add(self, member: K) -> None:
        self._members[member] = None

    def discard(self, member: K) -> None:
        self._members.pop(member, None)

    def clear(self) -> None:
        self._members.clear()
