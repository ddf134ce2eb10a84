"""The time that has really passed, and the CPU time of single threads.

freezegun replaces ``time.monotonic`` and ``time.perf_counter`` in every module, also in Trio and
asyncio. Their timers would then fall due decades later, or never. No such tool replaces the clock
below, so flowactor's own event loops and threads use it.
"""

import asyncio
import threading
import time
from functools import partial
from typing import Final

import trio

monotonic: Final = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
monotonic_ns: Final = partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC)


class SteadyClock(trio.abc.Clock):
    """A clock for ``trio.run`` that keeps running while a test freezes time."""

    current_time = staticmethod(monotonic)

    def start_clock(self) -> None:
        """Nothing needs to be started."""

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """See ``trio.abc.Clock``."""
        return deadline - monotonic()


class SteadyLoop(asyncio.SelectorEventLoop):
    """An event loop whose timers keep running while a test freezes time."""

    time = staticmethod(monotonic)


def thread_cpu_clock() -> int:
    """Return a clock that measures the CPU time of the calling thread, for ``cpu_ns_of`` in
    any thread. Return 0 if the system has none.
    """
    try:
        return time.pthread_getcpuclockid(threading.get_ident())
    except (AttributeError, OSError):
        return 0


def cpu_ns_of(clock: int) -> int:
    """Return the CPU time that a thread has used, or 0 if it has ended."""
    try:
        return time.clock_gettime_ns(clock) if clock else 0
    except OSError:
        return 0
