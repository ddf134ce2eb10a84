"""The part of the log in memory: a window that moves up as entries are applied."""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from flowactor.raft.entries import Entry

ENTRY_OVERHEAD_BYTES: Final = 64
"""The cost of an entry besides its data, so that limits also apply to empty entries."""

_term_of = attrgetter("term")


def size_bytes(entry: Entry) -> int:
    """The size of an entry, as counted against all limits in bytes."""
    return len(entry.data) + ENTRY_OVERHEAD_BYTES


class RaftLog:
    """The entries from ``first_index`` to ``last_index``, and the term just below them.

    All methods take time proportional to the entries concerned. Only ``shrink`` also moves the rest
    of the window, which the many appends before it pay for.
    """

    __slots__ = ("_entries", "bytes", "first_index", "last_index", "previous_term")

    def __init__(self, previous_index: int, previous_term: int, entries: Sequence[Entry]) -> None:
        self._entries = list(entries)
        self.first_index = previous_index + 1
        self.last_index = previous_index + len(entries)
        self.previous_term = previous_term
        self.bytes = sum(map(size_bytes, entries))

    @property
    def previous_index(self) -> int:
        """The index just below the window. Its term is known, its data is not."""
        return self.first_index - 1

    @property
    def last_term(self) -> int:
        return self._entries[-1].term if self._entries else self.previous_term

    @property
    def end(self) -> tuple[int, int]:
        """(term, index) of the last entry. The log with the greater value is the more up-to-date
        one (paper 5.4.1).
        """
        return self.last_term, self.last_index

    def term_at(self, index: int) -> int:
        """The term of the entry at ``index``, from ``previous_index`` to ``last_index``."""
        offset = index - self.first_index
        if offset == -1:
            return self.previous_term
        if not 0 <= offset < len(self._entries):
            raise AssertionError(f"{index} is outside the window")
        return self._entries[offset].term

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries. Their indexes must follow the last one, and terms must not decrease."""
        term = self.last_term
        index = self.last_index
        size = 0
        for entry in entries:
            index += 1
            if entry.index != index:
                raise AssertionError(f"entry {entry.index} where {index} is next")
            if entry.term < term:
                raise AssertionError("terms in a log never fall")
            term = entry.term
            size += len(entry.data) + ENTRY_OVERHEAD_BYTES
        self._entries.extend(entries)
        self.last_index = index
        self.bytes += size

    def cut_from(self, first: int) -> None:
        """Remove the entries from ``first`` on."""
        offset = first - self.first_index
        if not 0 <= offset < len(self._entries):
            raise AssertionError(f"{first} is outside the window")
        self.bytes -= sum(map(size_bytes, self._entries[offset:]))
        del self._entries[offset:]
        self.last_index = first - 1

    def between(self, first: int, last: int) -> list[Entry]:
        """The entries from ``first`` to ``last``, inclusive. All must be in the window."""
        if first < self.first_index:
            raise AssertionError(f"{first} is below the window")
        if last > self.last_index:
            raise AssertionError(f"{last} is beyond the end")
        return self._entries[first - self.first_index : last - self.first_index + 1]

    def batch(self, first: int, bytes_max: int) -> tuple[tuple[Entry, ...], int]:
        """Entries from ``first`` on within ``bytes_max``, but at least one, and their size."""
        offset = first - self.first_index
        if not 0 <= offset < len(self._entries):
            raise AssertionError(f"{first} is outside the window")
        end = offset + 1
        total = size_bytes(self._entries[offset])
        while end < len(self._entries):
            size = size_bytes(self._entries[end])
            if total + size > bytes_max:
                break
            total += size
            end += 1
        return tuple(self._entries[offset:end]), total

    def bytes_between(self, first: int, last: int) -> int:
        """The size of the entries from ``first`` to ``last``. All must be in the window."""
        return sum(map(size_bytes, self.between(first, last)))

    def last_not_above(self, index: int, term: int) -> tuple[int, int]:
        """The highest index up to ``index`` whose term is at most ``term``, and its term.

        Terms never decrease, so this skips a whole conflicting term at once. If the window has no
        such entry, the result is the position just below it.
        """
        # The number of entries up to ``index``. It is 0 or less for an index below the window.
        count = min(index, self.last_index) - self.first_index + 1
        offset = bisect_right(self._entries, term, hi=max(count, 0), key=_term_of)
        found = self.first_index + offset - 1
        return found, self.term_at(found)

    def shrink(self, bytes_target: int, last_droppable: int) -> None:
        """Drop the oldest entries, up to ``last_droppable``, until ``bytes_target`` is reached."""
        droppable = last_droppable - self.first_index + 1
        size = self.bytes
        count = 0
        while count < droppable and size > bytes_target:
            size -= size_bytes(self._entries[count])
            count += 1
        if count:
            self.previous_term = self._entries[count - 1].term
            del self._entries[:count]
            self.first_index += count
            self.bytes = size
