"""Tells a process that gets no CPU time apart from one in which a thread holds the GIL.

The watchdog sleeps briefly and measures how late it wakes up. It should not blame a step for a
delay if the operating system did not run the process at all, which is called *starvation*. So it
needs to distinguish starvation from a held GIL.

Both make the watchdog wake up late, and neither needs to use CPU time. But a thread that waits for
the GIL wakes up after each switch interval to ask for it again, and the kernel counts those
wake-ups. They are missing while the whole process is suspended. A cgroup's limit may suspend
only some of the threads, but the kernel counts that too.

Preemptions are not a sign of starvation, since every handover of the GIL can cause one.
"""

from typing import Final, NamedTuple

from flowactor.limits import STARVED_GAP_SECONDS, STARVED_SHARE, STARVED_WARNING_SECONDS

_WAITING_SHARE: Final = 0.2
"""Wake-ups that account for this share of a delay show that the thread was waiting for the GIL. It
is low because each wake-up takes longer on a busy machine.
"""
_OTHER_WAKEUPS: Final = 2
"""One wake-up ends the sleep, and one ends a suspension."""
_WINDOW_SECONDS: Final = 5.0
_PAUSE_SECONDS_MAX: Final = 0.5
"""A longer pause counts as this much towards a warning, since one pause is not a lasting limit."""


class UsageCounters(NamedTuple):
    """The counters that the watchdog reads before and after it sleeps.

    Attributes:
        time: monotonic time in seconds.
        cpu_time: CPU time of the process in seconds.
        wakeups: how often the watchdog's thread has waited; 0 if the system does not count that.
        throttled: how often the process has reached the CPU limit of a cgroup.
    """

    time: float
    cpu_time: float
    wakeups: int
    throttled: int


def starved_seconds(
    before: UsageCounters, after: UsageCounters, slept: float, switch_interval: float
) -> float:
    """How long the process could not run while the watchdog slept for ``slept`` seconds."""
    late = after.time - before.time - slept
    # The part of the delay in which no thread of the process was computing.
    unused = late - (after.cpu_time - before.cpu_time)
    # The sleep itself counts as a wake-up, so equal numbers mean that the system does not count.
    if unused < STARVED_GAP_SECONDS or after.wakeups == before.wakeups:
        return 0.0
    # Each additional wake-up stands for one switch interval spent waiting for the GIL.
    waited = (after.wakeups - before.wakeups - _OTHER_WAKEUPS) * switch_interval
    is_held = waited >= late * _WAITING_SHARE and after.throttled == before.throttled
    return 0.0 if is_held else unused


class Starvation:
    """Adds up the time without a CPU, and decides when that deserves a warning.

    Attributes:
        seconds: the total for this process.
    """

    def __init__(self) -> None:
        self.seconds = 0.0
        self._window_start = self._window_seconds = 0.0
        self._warned_at = -STARVED_WARNING_SECONDS

    def add(self, seconds: float, now: float) -> float | None:
        """Count a pause that has just ended.

        Returns:
            The share of recent time without a CPU if a warning is due, and otherwise None.
        """
        self.seconds += seconds
        self._window_seconds += min(seconds, _PAUSE_SECONDS_MAX)
        if now - self._window_start < _WINDOW_SECONDS:
            return None
        share = self._window_seconds / (now - self._window_start)
        self._window_start = now
        self._window_seconds = 0.0
        if share < STARVED_SHARE or now - self._warned_at < STARVED_WARNING_SECONDS:
            return None
        self._warned_at = now
        return share
