"""Compares log time with true time: timers must not fire early or late because a minority of the
wall clocks is wrong (I26).

The limit is computed from the machines' clocks, not from what nodes told each other.

*True time* is the simulator's own clock, from which the clocks of the simulated machines deviate.
"""

from collections.abc import Collection
from typing import Final

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.identity import GroupId, NodeId
from flowactor.limits import NANOSECONDS
from flowactor.raft import Configuration
from flowactor.raft.quorum import reached
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.runtime.clock import NodeClock

ROUNDING_NS: Final = NANOSECONDS // 1000


class ClocksChecker:
    """Knows the clocks of all nodes, and every set of voters that each group has had."""

    def __init__(self) -> None:
        self._clocks: Final[dict[NodeId, NodeClock]] = {}
        self._members: Final[dict[GroupId, set[Configuration]]] = {}

    def began(self, node: NodeId, clock: NodeClock) -> None:
        """The node runs on a machine with this clock."""
        self._clocks[node] = clock

    def configured(self, group: GroupId, members: Configuration) -> None:
        """A replica of the group uses this configuration."""
        if members.voters:
            self._members.setdefault(group, set()).add(members)

    def stamped(self, node: NodeId, group: GroupId, stamp_ns: int) -> None:
        """The node has applied an entry that sets the group's log time.

        Raises:
            CheckFailed: log time is too far ahead. The limit is how far a majority of the wall
                clocks ever was ahead, plus what monotonic clocks gained by running too fast.
        """
        ahead_ns = stamp_ns - self._clocks[node].true_ns
        if ahead_ns <= ROUNDING_NS:
            return
        furthest = {node: clock.furthest_ns for node, clock in self._clocks.items()}
        gained_ns = sum(clock.gained_ns for clock in set(self._clocks.values()))
        # ``reached`` returns the highest value that a majority of the voters has reached.
        majorities = (reached(members, furthest) for members in self._members[group])
        allowed_ns = max(majorities) + gained_ns
        if ahead_ns > allowed_ns + ROUNDING_NS:
            raise CheckFailed(
                "I26",
                f"timers of group {group} are early: its log time is {ahead_ns / NANOSECONDS} s"
                f" ahead, a majority of the clocks was at most {allowed_ns / NANOSECONDS} s ahead",
            )

    def due_ns(self, leading: ExecutionGroup, sound: Collection[NodeId]) -> int:
        """Timers up to this log time must fire soon, now that the cluster has recovered.

        Args:
            leading: the leader's replica.
            sound: the nodes it can reach.
        """
        shown = {node: self._clocks[node].now_ns() for node in sound if node in self._clocks}
        return max(leading.clock.now_ns(), reached(leading.status.configuration, shown))
