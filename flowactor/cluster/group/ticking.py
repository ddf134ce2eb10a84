"""Decides when a Raft group wakes up without a message.

A group normally gets a tick every ``TICK_SECONDS``. A leader also wakes between ticks when a
workflow's timer is due. A resting group is woken only by a message or a timer.
"""

import math
from collections.abc import Callable
from typing import Final

import trio

from flowactor.limits import NANOSECONDS, REST_SECONDS_MAX, TICK_EARLY_SECONDS, TICK_SECONDS
from flowactor.ports import Clock

_TICK_NS: Final = int(TICK_SECONDS * NANOSECONDS)
_TICK_EARLY_NS: Final = int(TICK_EARLY_SECONDS * NANOSECONDS)
_REST_NS: Final = int(REST_SECONDS_MAX * NANOSECONDS)


class Ticking:
    """The schedule of one group.

    Args:
        clock: the clock of this node.

    Attributes:
        rests: the group needs no ticks.
        wake_ns: the next wake-up on the monotonic clock; None: only a message wakes the group.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock: Final = clock
        # ``pulse`` sleeps in this scope, and ``set_alarm`` moves its deadline.
        self._scope: trio.CancelScope | None = None
        self._armed_ns: int | None = None  # the deadline of that scope
        self.rests = False
        # When the next tick is due, in monotonic time.
        self._next_ns = clock.monotonic_ns()
        self.wake_ns: int | None = self._next_ns

    async def pulse(self, ring: Callable[[], None]) -> None:
        """Call ``ring`` at each wake-up. Never returns."""
        while True:
            ring()
            self._armed_ns = None
            # The group sets the next alarm whenever it has handled its mailbox.
            with trio.CancelScope() as self._scope:
                await trio.sleep_forever()

    def is_due(self) -> bool:
        """Return True if the current batch of messages should include a tick, and schedule the
        next.

        A tick may come slightly early if the group is awake anyway. So a follower's ticks coincide
        with the leader's heartbeats, which saves wake-ups, the main cost of an idle node.
        """
        now_ns = self._clock.monotonic_ns()
        if self.rests:  # ticks were off, so the time that passed is no silence
            self._next_ns = now_ns + _TICK_NS
            return False
        if now_ns < self._next_ns - _TICK_EARLY_NS:
            return False
        # A stalled process skips missed ticks: all at once they would start an election.
        self._next_ns = max(self._next_ns, now_ns - _TICK_NS) + _TICK_NS
        return True

    def set_alarm(self, *, rests: bool, left_ns: int | None) -> None:
        """Schedule the next wake-up, after the mailbox was handled.

        Args:
            rests: the group needs no ticks until a message arrives.
            left_ns: the time until the next timer, if this node has to fire it.
        """
        now_ns = self._clock.monotonic_ns()
        self.rests = rests
        wake_ns = None if rests else self._next_ns
        if left_ns is not None:
            # Even a resting group checks a distant timer regularly, because log time can leap
            # forward.
            latest_ns = now_ns + _REST_NS if wake_ns is None else wake_ns
            wake_ns = min(latest_ns, now_ns + max(0, left_ns))
        self.wake_ns = wake_ns
        if self._scope is not None and wake_ns != self._armed_ns:
            self._armed_ns = wake_ns
            left = math.inf if wake_ns is None else (wake_ns - now_ns) / NANOSECONDS
            now = trio.current_time()
            # Rounding must not swallow a short wait, or virtual time would never advance.
            earliest = math.nextafter(now, math.inf) if left > 0 else now
            self._scope.deadline = max(now + left, earliest)
