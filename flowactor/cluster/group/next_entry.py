"""The operations for a leader's next log entry.

An entry costs each node a message, a sync and several wake-ups, however few operations it has. So
one entry is under way at a time, and what arrives meanwhile shares the next. Operations wait only
for a quick commit: with a slow one, or with many operations, entries overlap.
"""

from typing import Final

from flowactor.cluster.group.messages import BatchInput
from flowactor.identity import NodeId
from flowactor.limits import HELD_BYTES_MAX, HELD_SECONDS_MAX, NANOSECONDS
from flowactor.ports import Clock

__all__ = ["NextEntry"]

_HELD_NS_MAX: Final = round(HELD_SECONDS_MAX * NANOSECONDS)


class NextEntry:
    """What a leader holds back, and which peers wait for its entries. Valid for one term.

    Attributes:
        is_holding: operations wait here.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock: Final = clock
        self._held = BatchInput()
        self._bytes = 0
        self._last_index = self._until_ns = 0  # of the entry under way
        self._waiting: Final[dict[int, tuple[NodeId, ...]]] = {}  # by index of their entry
        self.is_holding = False

    def exchange(self, batch: BatchInput, applied: int) -> None:
        """Take the operations out of ``batch`` if they should wait. Otherwise add to it all that
        have waited, in front.
        """
        must_wait = applied < self._last_index and self.left_ns() > 0
        if not must_wait and not self.is_holding:
            return
        held = self._held
        self._bytes += sum(map(len, batch.operations)) + sum(map(len, batch.forwarded))
        held.operations += batch.operations
        held.forwarded += batch.forwarded
        held.senders |= batch.senders
        if must_wait and self._bytes < HELD_BYTES_MAX:
            batch.operations, batch.forwarded, batch.senders = [], [], {}
        else:
            batch.operations, batch.forwarded = held.operations, held.forwarded
            batch.senders = held.senders
            self._held, self._bytes = BatchInput(), 0
        self.is_holding = bool(self._bytes)

    def left_ns(self) -> int:
        """Return how much longer operations wait for the entry under way."""
        return self._until_ns - self._clock.monotonic_ns()

    def appended(self, index: int, batch: BatchInput) -> None:
        """The operations of ``batch`` are in the log, up to ``index``."""
        self._last_index, self._until_ns = index, self._clock.monotonic_ns() + _HELD_NS_MAX
        if batch.senders:
            self._waiting[index] = tuple(batch.senders)

    def take_senders(self, index: int) -> tuple[NodeId, ...]:
        """Return the peers whose operations are committed with this entry."""
        return self._waiting.pop(index, ())
