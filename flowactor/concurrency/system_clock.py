"""The CPU time of single threads."""

import threading
import time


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
