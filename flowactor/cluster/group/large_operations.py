"""Limits the bytes that are on their way to a group's log, and from there to its state file.

An operation is copied several times before it is applied and stored. So large operations take
turns: they wait in a queue, where they share their bytes with their proposer, and only
``LARGE_IN_FLIGHT_BYTES_MAX`` are in flight at a time. Small operations overtake them.

Proposers repeat an operation that has no outcome yet. A repetition is dropped here while the
original is queued or in flight, so a slow cluster does not write it to the log again.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from attrs import define

from flowactor.cluster.group.messages import BatchInput
from flowactor.identity import NodeId
from flowactor.limits import (
    LARGE_BYTES_MIN,
    LARGE_IN_FLIGHT_BYTES_MAX,
    NANOSECONDS,
    REQUEST_TIMEOUT_SECONDS,
    RESEND_BYTES,
    RESEND_SECONDS,
    UNSTORED_BYTES_MAX,
)
from flowactor.ports import Clock
from flowactor.raft import Entry

_PREFIX_BYTES: Final = 256
"""The start of an operation has its session and sequence number, or its run and position."""
_MISSES_MAX: Final = 3
"""Searching an entry stops after this many operations were not found in it. Operations reach the
log in the order in which they were sent, so the later ones are unlikely to be there.
"""


@define(eq=False)
class _Operation:
    """A large operation.

    Attributes:
        is_own: it was proposed on this node, not forwarded to it.
        expires_ns: when it is forgotten, so that its proposer's next repetition counts.
        index: the entry that has it at the latest, if this node has appended it as the leader.
    """

    data: bytes
    is_own: bool
    expires_ns: int
    index: int = 0


class LargeOperations:
    """The large operations that this node appends as the leader, or forwards as a follower. Valid
    for one leader and term.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock: Final = clock
        self._waiting: Final[deque[_Operation]] = deque()
        self._in_flight: list[_Operation] = []
        # All operations that wait or are in flight, to recognize repetitions. They are indexed by
        # their first bytes, because hashing megabytes would be slow.
        self._by_prefix: Final[dict[bytes, list[bytes]]] = {}
        # The peers that may have forwarded a waiting operation, and want to hear of its commit.
        self._senders: Final[dict[NodeId, None]] = {}

    def __bool__(self) -> bool:
        """True if any operation is queued or in flight."""
        return bool(self._by_prefix)

    def exchange(self, batch: BatchInput, *, may_send: bool) -> None:
        """Take the large operations out of ``batch``, and add the ones whose turn it is."""
        if not self._by_prefix and not _has_large(batch):
            return
        now_ns = self._clock.monotonic_ns()
        self._expire(now_ns)
        batch.operations = self._queue_large(batch.operations, now_ns, is_own=True)
        batch.forwarded = self._queue_large(batch.forwarded, now_ns, is_own=False)
        self._senders.update(batch.senders)
        size = sum(len(operation.data) for operation in self._in_flight)
        while self._waiting and may_send:
            size += len(self._waiting[0].data)
            # One operation may always be in flight, however large it is.
            if self._in_flight and size > LARGE_IN_FLIGHT_BYTES_MAX:
                break
            operation = self._waiting.popleft()
            # The more bytes are in flight, the longer it takes until this one counts as lost.
            seconds = RESEND_SECONDS * (1 + size / RESEND_BYTES)
            operation.expires_ns = now_ns + round(seconds * NANOSECONDS)
            self._in_flight.append(operation)
            if operation.is_own:
                batch.operations.append(operation.data)
            else:
                batch.forwarded.append(operation.data)
                batch.senders |= self._senders
        if not self._waiting:
            self._senders.clear()

    def appended(self, index: int) -> None:
        """The leader has appended the latest batch, up to ``index``. It cannot get lost now."""
        for operation in self._in_flight:
            operation.index = operation.index or index

    def refused(self) -> None:
        """The leader has refused the latest batch."""
        self._remove_in_flight([operation for operation in self._in_flight if not operation.index])

    def applied(self, entry: Entry) -> None:
        """Stop counting the operations in an applied entry, which makes room for others.

        A leader knows the index of each operation. A follower does not, so it searches the entry's
        bytes for the operations that it has forwarded.
        """
        finished = []
        misses = 0
        for operation in self._in_flight:
            if 0 < operation.index <= entry.index:
                finished.append(operation)
            elif misses < _MISSES_MAX:
                if _contains(entry.data, operation.data):
                    finished.append(operation)
                else:
                    misses += 1
        self._remove_in_flight(finished)

    def _queue_large(self, operations: Sequence[bytes], now_ns: int, is_own: bool) -> list[bytes]:
        """Queue the large operations that are new, and return the small ones."""
        small = []
        expires_ns = now_ns + round(REQUEST_TIMEOUT_SECONDS * NANOSECONDS)
        for data in operations:
            if len(data) < LARGE_BYTES_MIN:
                small.append(data)
                continue
            same_prefix = self._by_prefix.setdefault(data[:_PREFIX_BYTES], [])
            if data not in same_prefix:
                same_prefix.append(data)
                self._waiting.append(_Operation(data, is_own, expires_ns))
        return small

    def _expire(self, now_ns: int) -> None:
        """Forget operations that may be lost, and the ones whose clients may have given up."""
        not_appended = (operation for operation in self._in_flight if not operation.index)
        self._remove_in_flight(
            [operation for operation in not_appended if operation.expires_ns <= now_ns]
        )
        while self._waiting and self._waiting[0].expires_ns <= now_ns:
            self._forget(self._waiting.popleft())

    def _remove_in_flight(self, operations: Sequence[_Operation]) -> None:
        for operation in operations:
            self._in_flight.remove(operation)
            self._forget(operation)

    def _forget(self, operation: _Operation) -> None:
        prefix = operation.data[:_PREFIX_BYTES]
        self._by_prefix[prefix].remove(operation.data)
        if not self._by_prefix[prefix]:
            del self._by_prefix[prefix]


def _has_large(batch: BatchInput) -> bool:
    for operation in batch.operations + batch.forwarded:  # ``any`` is slower
        if len(operation) >= LARGE_BYTES_MIN:
            return True
    return False


def _contains(entry: bytes, operation: bytes) -> bool:
    """True if the entry has the operation. A miss is harmless, because the operation expires."""
    if len(entry) < len(operation):
        return False
    start = entry.find(operation[:_PREFIX_BYTES])
    return start >= 0 and entry.startswith(operation, start)


class UnstoredEntries:
    """The large entries that are applied, but whose rows are still in memory.

    Attributes:
        entries: the index and the size of each.
    """

    def __init__(self) -> None:
        self.entries: Final[deque[tuple[int, int]]] = deque()
        self._bytes = 0

    def add(self, entry: Entry) -> bool:
        """Count an applied entry. Return True if the rows should not wait for a regular flush."""
        self.entries.append((entry.index, len(entry.data)))
        self._bytes += len(entry.data)
        return self._bytes >= UNSTORED_BYTES_MAX // 2

    def stored(self, index: int) -> None:
        """The state file has all entries up to ``index``."""
        while self.entries:
            oldest_index, size = self.entries[0]
            if oldest_index > index:
                break
            self.entries.popleft()
            self._bytes -= size

    @property
    def is_full(self) -> bool:
        """True if the log must wait for the state file."""
        return self._bytes >= UNSTORED_BYTES_MAX
