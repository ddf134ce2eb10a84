"""A cache of one actor's stored state, which is loaded in pages as the code needs it.

A *page* has all rows in a range of keys. The cache remembers which ranges it has loaded, so it also
knows which keys are absent without reading again.

The workflow thread receives the first 64 rows with the request, and waits for the engine to read
any other page (``UserCode.in_engine``). Restarting the handler instead would take quadratic time.
If another owner has changed the rows in the meantime, the handler's changes are refused, because
they no longer follow the last entry of the actor's history.

The state machine uses the same cache for the maps of queues (``machine.queues.stored_state``).
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from typing import Final

from flowactor.limits import ACTOR_CACHE_BYTES_MAX
from flowactor.machine.actors.rows import PAST_ALL, StatePage
from flowactor.machine.commands import EndMessage

ReadPage = Callable[[bytes], StatePage]
"""Returns committed rows from a key on."""

_ROW_BYTES: Final = 128
"""The memory of a row beside its key and value."""


class StateRows:
    """Committed rows, with the changes of all messages that have ended since.

    Args:
        read: reads committed rows.
        first: the page from the lowest key on, if it is at hand.

    Attributes:
        lost: the error with which a row could not be read. The code may have caught it, so
            everything that the code did afterwards is obsolete.
        decoded: immutable values that messages share, each until its row changes.
    """

    def __init__(self, read: ReadPage, first: StatePage | None = None) -> None:
        self.lost: Exception | None = None
        self._read: Final = read
        self._forget()
        if first is not None:
            self._keep(0, b"", first)

    def _forget(self) -> None:
        self.decoded: dict[bytes, object] = {}
        self._values: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []  # the keys of ``_values``, sorted
        # Disjoint ranges of keys whose rows are all known, sorted. Their ends are exclusive.
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []
        self._cleared: set[bytes] = set()  # the prefixes under which messages have deleted all rows
        self._bytes = 0  # the estimated memory of the cache

    def shrink(self, bytes_max: int = ACTOR_CACHE_BYTES_MAX) -> None:
        """Drop all rows if they take too much memory. All changes must be committed."""
        if self._bytes > bytes_max:
            self._forget()

    def get(self, key: bytes) -> bytes:
        """The value of a row; empty if there is none."""
        if key not in self._values:
            self._known_from(key)
        return self._values.get(key, b"")

    def keys(self, prefix: bytes, first: bytes = b"") -> Iterator[bytes]:
        """The keys that begin with ``prefix``, in order, from ``prefix + first`` on."""
        # ``PAST_ALL`` sorts after anything that can follow the prefix.
        start, stop = prefix + first, prefix + PAST_ALL
        while start < stop:
            end = min(self._known_from(start), stop)
            at = bisect_left(self._keys, start)
            if at < len(self._keys) and (key := self._keys[at]) < end:
                yield key
                # Continue at the smallest possible key after this one.
                start = key + b"\x00"
            else:
                start = end

    def has_any(self) -> bool:
        """True if the actor has an attribute or a reminder."""
        return any(self.keys(b""))

    def apply(self, end: EndMessage) -> None:
        """Make the changes of a message."""
        for prefix in end.cleared:
            self._cleared.add(prefix)
            for key in [key for key in self._keys if key.startswith(prefix)]:
                self._put(key, b"")
        for key, value in end.writes:
            self.write(key, value)

    def write(self, key: bytes, value: bytes) -> None:
        """Change a row, or delete it with an empty value."""
        if key not in self._values:
            self._known_from(key)  # or a later page would bring the old value back
        self._put(key, value)

    def _put(self, key: bytes, value: bytes) -> None:
        self.decoded.pop(key, None)
        if before := self._values.pop(key, b""):
            del self._keys[bisect_left(self._keys, key)]
            self._bytes -= len(key) + len(before) + _ROW_BYTES
        if value:
            insort(self._keys, key)
            self._values[key] = value
            self._bytes += len(key) + len(value) + _ROW_BYTES

    def _known_from(self, key: bytes) -> bytes:
        """Read the page at ``key`` unless it is known. Return the end of the known range."""
        at = bisect_right(self._starts, key)
        if at and key < self._ends[at - 1]:
            return self._ends[at - 1]
        try:
            page = self._read(key)
        except Exception as error:
            self.lost = error
            raise
        return self._keep(at, key, page)

    def _keep(self, at: int, start: bytes, page: StatePage) -> bytes:
        """Cache a page that begins at the key ``start`` as range number ``at``. Return its end.

        The page may lack recent changes. So it is cut off where the next known range begins, and
        rows under a prefix that has been cleared are skipped.
        """
        end = min([page.end, *self._starts[at : at + 1]])
        cleared = tuple(self._cleared)
        self._starts.insert(at, start)
        self._ends.insert(at, end)
        self._bytes += _ROW_BYTES
        for key, value in page.rows:
            if key < end and not key.startswith(cleared):
                self._put(key, value)
        return end
