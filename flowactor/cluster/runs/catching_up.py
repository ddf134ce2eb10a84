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

    def advance(self, applied: int, leader_commit: int, now_ns: int) -> bool:
        """Note the replica's progress, and return True if it has caught up."""
        if self._round is None:
            has_caught_up = applied >= leader_commit
        elif applied < self._round.last_index:
            return False
        else:
            # After a long round, ``leader_commit`` proves nothing: newer messages may be unread.
            has_caught_up = now_ns - self._round.began_ns <= self._round_ns_max
        self._round = None if has_caught_up else _Round(leader_commit, now_ns)
        return has_caught_up
