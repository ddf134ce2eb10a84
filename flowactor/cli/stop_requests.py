"""Tells a second request to stop from another copy of the first one.

A second signal skips the wait for running steps. But one request often arrives several times: a
process manager signals the whole process group, and a wrapper such as ``uv run`` forwards its own
copy a moment later.
"""

import math
from collections.abc import Callable
from typing import Final

from flowactor.cli.cores.supervisor import ECHO_SECONDS
from flowactor.cluster.system_clock import SystemClock
from flowactor.limits import NANOSECONDS


class StopRequests:
    """Counts the requests to stop this process.

    Args:
        is_urgent: for a process whose supervisor counts the requests. It returns whether the
            supervisor has ordered an immediate stop. Until then, all signals count as one.
    """

    def __init__(self, is_urgent: Callable[[], bool] | None = None) -> None:
        self._is_urgent: Final = is_urgent
        self._clock: Final = SystemClock()
        self._counted_at = -math.inf

    def is_new(self) -> bool:
        """Call this once for each signal. Return False if the signal is only a copy."""
        now = self._clock.monotonic_ns() / NANOSECONDS
        if self._is_urgent is None:
            is_new = now >= self._counted_at + ECHO_SECONDS
        else:
            is_new = self._is_urgent() or math.isinf(self._counted_at)
        if is_new:
            self._counted_at = now
        return is_new
