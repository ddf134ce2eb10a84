"""Checks that ``status`` reports every group that has been unable to commit for several seconds.

Whether a group commits is judged from the committed log that the consensus checker keeps, not from
the measurements of the nodes. The checker sends no messages, so it does not change the run.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Final

from flowactor.identity import GroupId
from flowactor.limits import NANOSECONDS, STALLED_SECONDS
from flowactor.node import Node
from flowactor.placement.state import MANAGEMENT_GROUP
from flowactor.protocol.views import ClusterView
from flowactor.raft import Status
from flowactor.simulation.checks.checkers import Checkers
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.runtime.running import Runtime

_INTERVAL_NS: Final = NANOSECONDS // 2
_PATIENCE_SECONDS: Final = STALLED_SECONDS + 2
"""Followers need an election timeout to notice a stall, and their clocks may be slow."""


class StatusChecker:
    """Counts the checks for which each group has been stalled.

    Args:
        serving: returns the nodes that can answer, by machine.
    """

    def __init__(
        self, checkers: Checkers, runtime: Runtime, serving: Callable[[], Mapping[int, Node]]
    ) -> None:
        self._runtime: Final = runtime
        self._serving: Final = serving
        self._checkers: Final = checkers
        self._committed: Final[dict[GroupId, int]] = {}  # the commit index at the last check
        self._stalled: Final = Counter[GroupId]()  # consecutive checks without progress
        self._nodes: list[Node] = []  # the nodes that were serving at the last check
        self._served_ns = 0  # the time of the last check at which any node was serving

    def check(self) -> None:
        """Check now, and from then on at regular intervals. These grow while all nodes are down, so
        that a month without events still costs nothing.
        """
        nodes = list(self._serving().values())
        topology = self._checkers.topology.topology
        now = self._runtime.time.now_ns
        if nodes:
            self._served_ns = now
        all_down_ns = now - self._served_ns
        self._runtime.time.at(now + max(_INTERVAL_NS, all_down_ns // 16), self.check)
        if nodes != self._nodes:  # a process that starts or resumes has measured nothing yet
            self._nodes = nodes
            self._stalled.clear()
        if topology is None or not nodes:
            return
        # ``topology.slots`` lists the group of each hash slot.
        for group in sorted({MANAGEMENT_GROUP, *topology.slots}):
            committed = len(self._checkers.of(group).consensus.committed)
            has_moved = committed != self._committed.get(group)
            self._committed[group] = committed
            # A leader whose whole log is committed has nothing to do, so its group is not stalled.
            is_idle = any(x.last_index == committed for x in _leaders(nodes, group))
            self._stalled[group] = 0 if has_moved or is_idle else self._stalled[group] + 1
            if self._stalled[group] * _INTERVAL_NS < _PATIENCE_SECONDS * NANOSECONDS:
                continue
            self._checkers.coverage["stalled group reported"] += 1
            problems = (each for node in nodes for each in _view(node, nodes).problems)
            if not any((x.kind, x.name) == ("group_stopped", str(group)) for x in problems):
                said = f"group {group} has been unable to commit for {_PATIENCE_SECONDS:g} s"
                self._runtime.fail(CheckFailed("status", f"{said}, and no node reports it"))


def _leaders(nodes: list[Node], group: GroupId) -> list[Status]:
    replicas = (node._assembly.replicas.replicas.get(group) for node in nodes)  # noqa: SLF001
    return [each.group.progress() for each in replicas if each and each.group.is_leader]


def _view(node: Node, nodes: list[Node]) -> ClusterView:
    """What ``node`` answers if all nodes to which it is connected send their reports."""
    own, *others = (each._assembly for each in (node, *nodes))  # noqa: SLF001
    return own.status.cluster(x.status.replicas() for x in others if own.is_connected(x.node_id))
