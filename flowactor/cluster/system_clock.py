"""The clock of the operating system."""

import time

import trio

from flowactor.concurrency import system_clock
from flowactor.ports import Clock


class SystemClock(Clock):
    """Reads the operating system's clocks and sleeps in Trio."""

    def now_ns(self) -> int:
        try:
            return time.time_ns()
        except IndexError:  # freezegun is just being stopped in another thread
            return time.clock_gettime_ns(time.CLOCK_REALTIME)

    monotonic_ns = staticmethod(system_clock.monotonic_ns)  # no frame: each step reads it often

    async def sleep(self, seconds: float) -> None:
        await trio.sleep(seconds)
