"""Decides whether a replica is close enough to its leader to be given runs.

The distance is measured in time, because an entry can hold one operation or thousands, and a busy
replica is never quite up to date. In each *round*, the replica applies what the leader had
committed when the round began. After a short round, it lacks only what was committed in that time.
"""

from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.limits import NANOSECONDS, TICK_SECONDS

_PAUSE_NS: Final = round(TICK_SECONDS * NANOSECONDS)
"""After a long round, the node needs time to read the leader's newer messages. Until then, the
commit index that it knows may be as old as that round.
"""


@frozen
class _Round:
    last_index: int
    began_ns: int


class CatchUp:
    """Follows a replica until one of its rounds takes at most ``round_ns_max``."""

    def __init__(self, round_ns_max: int) -> None:
        self._round_ns_max: Final = round_ns_max
        self._round: _Round | None = None
        self._paused_until_ns: int | None = None

    def is_round_over(self, applied: int) -> bool:
        """True if the replica has applied all entries of the current round."""
        return self._round is not None and applied >= self._round.last_index

    def advance(self, applied: int, leader_commit: int, now_ns: int) -> bool:
        """Note the replica's progress, and return True if it has caught up."""
        if self._paused_until_ns is not None and now_ns < self._paused_until_ns:
            return False
        if self._round is None:
            self._round = _Round(leader_commit, now_ns)
        if not self.is_round_over(applied):
            return False
        round_ns = now_ns - self._round.began_ns
        self._round = None
        if round_ns > self._round_ns_max:
            self._paused_until_ns = now_ns + _PAUSE_NS
            return False
        return True
