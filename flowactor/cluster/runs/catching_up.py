"""Decides whether a replica is close enough to its leader to be given runs.

The distance is measured in time, because an entry can hold one operation or thousands, and a busy
replica is never quite up to date. In each *round*, the replica applies what the leader had
committed when the round began. After a short round, it lacks only what was committed in that time.
"""

from typing import Final

from attrs import frozen


@frozen
class _Round:
    last_index: int
    began_ns: int


class CatchUp:
    """Follows a replica until one of its rounds takes at most ``round_ns_max``."""

    def __init__(self, round_ns_max: int) -> None:
        self._round_ns_max: Final = round_ns_max
        self._round: _Round | None = None

    def is_round_over(self, applied: int) -> bool:
        """True if the replica has applied all entries of the current round."""
        return self._round is not None and applied >= self._round.last_index

    def advance(self, applied: int, leader_commit: int, now_ns: int) -> bool:
        """Note the replica's progress, and return True if it has caught up."""
        if self._round is None:
            self._round = _Round(leader_commit, now_ns)
        if not self.is_round_over(applied):
            return False
        round_ns = now_ns - self._round.began_ns
        # Another round begins only with the next call, when the leader's newer messages are read.
        self._round = None
        return round_ns <= self._round_ns_max
