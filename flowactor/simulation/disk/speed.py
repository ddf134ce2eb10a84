"""Decides how long the operations of a simulated disk take, including stalls."""

from collections.abc import Callable
from random import Random
from typing import Final

from flowactor.limits import NANOSECONDS

LATENCY_NS_MIN: Final = 50_000
LATENCY_NS_MAX: Final = 2_000_000
"""Range of the time for a group commit: from a good solid-state disk to a busy one."""
ACKNOWLEDGEMENT_NS_MAX: Final = 50_000
"""Maximum delay until a process learns that its write is durable. It may die before that."""


class DiskSpeed:
    """Speed of a machine's disk. It stays the same while processes come and go.

    Args:
        random: source of all latencies.
    """

    def __init__(self, random: Random) -> None:
        self._random: Final = random
        self._slower_ns = 0
        self._stalls = 0
        self._waiting: list[Callable[[], None]] = []

    def slow(self, seconds: float) -> None:
        """Delay every job from now on by up to ``seconds``; 0 ends the delay."""
        self._slower_ns = round(seconds * NANOSECONDS)

    def stall(self) -> None:
        """Stop starting and completing jobs. Each call needs a matching ``unstall``."""
        self._stalls += 1

    def unstall(self) -> None:
        """Undo one ``stall``. After the last, waiting actions run in order."""
        assert self._stalls, "the disk is not stalled"
        self._stalls -= 1
        if not self._stalls:
            waiting = self._waiting
            self._waiting = []
            for action in waiting:
                self.when_moving(action)

    def when_moving(self, action: Callable[[], None]) -> None:
        """Call ``action`` now, or as soon as the disk is no longer stalled."""
        if self._stalls:
            self._waiting.append(action)
        else:
            action()

    def job_ns(self) -> int:
        """Draw the duration of the next job."""
        latency = LATENCY_NS_MIN + self._random.randrange(LATENCY_NS_MAX - LATENCY_NS_MIN)
        return latency + self._random.randrange(self._slower_ns + 1)

    def acknowledgement_ns(self) -> int:
        """Draw the delay until a process learns that its job is complete."""
        return self._random.randrange(ACKNOWLEDGEMENT_NS_MAX)
