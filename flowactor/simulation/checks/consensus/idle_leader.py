"""Checks that a leader with nothing in progress has no overdue work (I26, I36).

Work that a leader forgets is usually done by accident later: the next entry has a time stamp that
fires all timers, the next commit checks for silent nodes. So this checker looks at every tick of a
leader whose log does not move.
"""

from collections.abc import Iterator
from typing import Final

from attrs import define

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.limits import OWNER_LEASE_SECONDS, RESEND_SECONDS, TICK_SECONDS
from flowactor.simulation.failure import CheckFailed

PATIENCE_TICKS: Final = round(2 * RESEND_SECONDS / TICK_SECONDS)
LEASE_TICKS: Final = OWNER_LEASE_SECONDS / TICK_SECONDS


@define
class _IdleLeader:
    """A leader whose log has stayed at the index ``applied``.

    ``undone`` maps each piece of overdue work to the number of consecutive ticks it has been
    overdue.
    """

    term: int
    applied: int
    undone: dict[str, int]


class IdleChecker:
    """Counts for how long each leader neglects overdue work."""

    def __init__(self) -> None:
        # The leaders that had applied their whole log at their last tick, by node.
        self._rests: Final[dict[int, _IdleLeader]] = {}

    def ticked(self, node: int, group: ExecutionGroup) -> None:
        """A leader has counted a tick.

        Raises:
            CheckFailed: some work is overdue for too long, although nothing prevents it.
        """
        status = group.progress()
        if status.last_index != group.applied:
            self._rests.pop(node, None)
            return
        before = self._rests.get(node)
        if before is None or (before.term, before.applied) != (status.term, group.applied):
            before = _IdleLeader(status.term, group.applied, {})
        undone = {what: before.undone.get(what, 0) + 1 for what in _undone(group)}
        self._rests[node] = _IdleLeader(status.term, group.applied, undone)
        for what, ticks in undone.items():
            if ticks > PATIENCE_TICKS:
                name, _, problem = what.partition(" ")
                raise CheckFailed(name, f"leader {node} is idle for {ticks} ticks, but {problem}")


def _undone(group: ExecutionGroup) -> Iterator[str]:
    """Overdue work of this leader, each as the violated invariant and a description."""
    due_ns = group.machine.next_due_ns
    if due_ns is not None and due_ns <= group.clock.now_ns():
        yield "I26 a timer is due"
    silence = {peer: status.ticks_silent for peer, status in group.progress().peers}
    for node, state in sorted(group.machine.nodes.items()):
        if state.alive and silence.get(node, 0) >= LEASE_TICKS:
            yield f"I36 silent node {node} still owns runs"
