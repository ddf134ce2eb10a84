"""Computes the delays between connection attempts. Pure: the caller passes the random number
generator.
"""

from random import Random

from flowactor.limits import RECONNECT_SECONDS_MAX, RECONNECT_SECONDS_MIN

DOUBLINGS_MAX = 32
"""Enough to reach any maximum without overflowing a float."""


class Backoff:
    """Exponential backoff with jitter.

    Delays double from ``seconds_min`` to ``seconds_max``. Each is multiplied by a random factor
    between 0.5 and 1, so that nodes which lost the same peer do not all reconnect at once.
    """

    def __init__(
        self,
        random: Random,
        *,
        seconds_min: float = RECONNECT_SECONDS_MIN,
        seconds_max: float = RECONNECT_SECONDS_MAX,
    ) -> None:
        assert 0 < seconds_min <= seconds_max
        self._random = random
        self._seconds_min = seconds_min
        self._seconds_max = seconds_max
        self._failures = 0

    def next_seconds(self) -> float:
        """Count a failure and return the delay before the next attempt, in seconds."""
        doublings = min(self._failures, DOUBLINGS_MAX)
        self._failures += 1
        longest = min(self._seconds_min * 2.0**doublings, self._seconds_max)
        return longest * (0.5 + 0.5 * self._random.random())

    def reset(self) -> None:
        """Start again with the shortest delay, after a success."""
        self._failures = 0
