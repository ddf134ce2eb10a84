"""When a group writes its applied state to the state file, and who waits for that.

A flush costs by the pages that it touches, and most of them are touched by the next one again. So
flushes are rare. Whoever reads the file with SQL asks for one.
"""

from typing import Final

from flowactor.actors import Promise
from flowactor.limits import NANOSECONDS, STATE_FLUSH_SECONDS, STATE_FLUSH_SECONDS_MIN
from flowactor.ports import Clock

__all__ = ["Flushes"]

_PAUSE_NS: Final = round(STATE_FLUSH_SECONDS * NANOSECONDS)
_PAUSE_NS_MIN: Final = round(STATE_FLUSH_SECONDS_MIN * NANOSECONDS)


class Flushes:
    """The flushes of one group.

    Attributes:
        next: settled when the next flush has ended.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock: Final = clock
        self._last_ns = clock.monotonic_ns() - _PAUSE_NS
        self.next: Promise[None] = Promise()

    def take_due(self, *, is_awaited: bool) -> bool:
        """Return True if the caller must flush now. ``is_awaited``: the log is too large, and
        cannot be compacted beyond the state file.
        """
        now_ns = self._clock.monotonic_ns()
        if now_ns - self._last_ns < (_PAUSE_NS_MIN if is_awaited else _PAUSE_NS):
            return False
        self._last_ns = now_ns
        return True

    def ended(self) -> None:
        """A flush has ended."""
        ended, self.next = self.next, Promise()
        ended.set(None)
