"""Counts the time that the unshielded cleanup of one cancellation may take.

All branches share a *period*, which passes only while one of their cleanup calls is in progress.
When it is over, those calls are cancelled. The enclosing ``finally`` blocks then get a new period,
so that one service that is down does not prevent the rest of the cleanup. The number of periods is
limited, because a loop may catch every cancellation.

A period begins again if its end is noticed late. The cluster was down then, or the run was paused
or parked, so its calls have not had their time.
"""

from flowactor.limits import (
    CLEANUP_OUTAGE_SECONDS,
    CLEANUP_PERIODS_MAX,
    CLEANUP_RENEWALS_MAX,
    CLEANUP_SECONDS,
    NANOSECONDS,
)


class Period:
    """The time for the calls of one stretch of cleanup code."""

    __slots__ = ("_calls", "_due_ns", "_left_ns", "_renewals", "is_over")

    def __init__(self) -> None:
        self.is_over = False
        self._left_ns = CLEANUP_SECONDS * NANOSECONDS
        self._calls = self._due_ns = self._renewals = 0

    def begin_call(self, now_ns: int) -> int:
        """Return the time at which a call that begins now must be cancelled."""
        if not self._calls:
            self._due_ns = now_ns + self._left_ns
        self._calls += 1
        return self._due_ns

    def renew_if_late(self, now_ns: int) -> int:
        """Return the time at which the calls in progress must be cancelled."""
        is_late = now_ns - self._due_ns > CLEANUP_OUTAGE_SECONDS * NANOSECONDS
        if is_late and self._renewals < CLEANUP_RENEWALS_MAX:
            self._renewals += 1
            self._due_ns = now_ns + CLEANUP_SECONDS * NANOSECONDS
        return self._due_ns

    def end_call(self, now_ns: int) -> None:
        self._calls -= 1
        self._left_ns = max(0, self._due_ns - now_ns)


class CleanupTime:
    """The periods of one cancellation.

    Attributes:
        period: the current one.
    """

    __slots__ = ("_periods", "period")

    def __init__(self) -> None:
        self.period = Period()
        self._periods = 1

    def expire(self, period: Period) -> bool:
        """Note that a call was cancelled at the end of ``period``. True for the first such call."""
        if period.is_over:
            return False
        period.is_over = True
        if self._periods < CLEANUP_PERIODS_MAX:
            self._periods += 1
            self.period = Period()
        return True
