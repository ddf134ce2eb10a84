"""A sorted set of packed keys, which can change while it is being iterated over."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator


class SortedKeys:
    """An iteration sees the keys as they were when it began.

    The keys are copied only if they change during an iteration. So it is cheap to look at the first
    key, abandon the iteration, and remove that key, as a priority queue does.
    """

    def __init__(self, keys: Iterable[bytes]) -> None:
        self._keys = sorted(keys)
        self._iterations = 0  # how many unfinished iterations use the list ``_keys``

    def add(self, key: bytes) -> None:
        """Add a key that is not in the set."""
        self._own_list().insert(bisect_left(self._keys, key), key)

    def discard(self, key: bytes) -> None:
        if self.first_from(key) == key:
            del self._own_list()[bisect_left(self._keys, key)]

    def first_from(self, first: bytes) -> bytes | None:
        """The lowest key that is not below ``first``."""
        at = bisect_left(self._keys, first)
        return self._keys[at] if at < len(self._keys) else None

    def all_from(self, first: bytes) -> Iterator[bytes]:
        keys = self._keys
        self._iterations += 1
        try:
            for at in range(bisect_left(keys, first), len(keys)):
                yield keys[at]
        finally:
            if keys is self._keys:
                self._iterations -= 1

    def _own_list(self) -> list[bytes]:
        if self._iterations:
            self._keys, self._iterations = self._keys.copy(), 0
        return self._keys
