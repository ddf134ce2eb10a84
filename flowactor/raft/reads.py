"""Linearizable reads without log entries: ReadIndex (thesis 6.4).

A ``ReadIndex`` waits until an entry of the leader's own term is committed. All reads in a step
share one heartbeat round, which begins after they arrived. A quorum of answers to that round, or to
a later one, confirms them.

Leases would save that round trip, but they depend on clocks.
"""

from collections import deque

from attrs import Factory, define


@define(eq=False)
class ReadQueue:
    """The pending reads of a leader.

    Attributes:
        asked: tokens of reads without a round. They wait until an entry of the leader's own term is
            committed, because the leader may not know the latest commit index before that (rule
            *readindex_waits_for_own_term*).
        waiting: (token, read index, round to be confirmed), oldest first.
    """

    asked: list[int] = Factory(list)
    waiting: deque[tuple[int, int, int]] = Factory(deque)

    def begin(self, commit: int, round_number: int) -> None:
        """Assign all new reads to a round that begins now."""
        self.waiting.extend((token, commit, round_number) for token in self.asked)
        self.asked.clear()

    def confirm(self, round_number: int) -> list[tuple[int, int]]:
        """Remove and return the (token, index) of reads in rounds that a quorum has confirmed."""
        served = []
        while self.waiting and self.waiting[0][2] <= round_number:
            token, index, _ = self.waiting.popleft()
            served.append((token, index))
        return served

    def abandon(self) -> list[int]:
        """Remove and return all tokens: this node no longer leads and cannot serve them."""
        tokens = [token for token, _, _ in self.waiting] + self.asked
        self.waiting.clear()
        self.asked.clear()
        return tokens
