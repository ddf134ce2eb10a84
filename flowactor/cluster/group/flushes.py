"""Decides when a group flushes its applied state to the state file, and tracks who waits for that.

The log already makes every change durable, so flushes can be rare. That saves work, because the
cost of a flush depends on the database pages that it touches, and consecutive flushes mostly touch
the same ones. A request that queries the file with SQL asks for a flush first, and flushes are more
frequent while a request waits for new rows.

The price is a higher tail latency of steps during a flush.
"""

from collections.abc import Callable
from typing import Final

from flowactor.concurrency import Promise
from flowactor.limits import NANOSECONDS, STATE_FLUSH_SECONDS, STATE_FLUSH_SECONDS_MIN
from flowactor.ports import Clock

_PAUSE_NS: Final = round(STATE_FLUSH_SECONDS * NANOSECONDS)
_SHORT_PAUSE_NS: Final = round(STATE_FLUSH_SECONDS_MIN * NANOSECONDS)


class Flushes:
    """The flushes of one group."""

    def __init__(self, clock: Clock) -> None:
        self._clock: Final = clock
        self._last_ns = clock.monotonic_ns() - _PAUSE_NS
        self._next: Promise[None] = Promise()
        self._waiters = 0

    def take_due(self, *, for_compaction: bool) -> bool:
        """Return True if the caller must flush now. ``for_compaction``: the log is too large, and
        cannot be compacted beyond the state file.
        """
        now_ns = self._clock.monotonic_ns()
        pause_ns = _SHORT_PAUSE_NS if for_compaction or self._waiters else _PAUSE_NS
        if now_ns - self._last_ns < pause_ns:
            return False
        self._last_ns = now_ns
        return True

    async def wait(self, flush: Callable[[], None]) -> None:
        """Call ``flush``, and wait until the next flush has ended, which may be a later one."""
        ended = self._next
        self._waiters += 1
        try:
            flush()
            await ended.wait()
        finally:
            self._waiters -= 1

    def ended(self) -> None:
        """A flush has ended."""
        ended = self._next
        self._next = Promise()
        ended.set(None)
