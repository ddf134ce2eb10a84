"""Knows which nodes and groups this node can reach, and where to relay a request.

A request for a stopped group is refused at once, with ``try_again``. If it waited for its timeout
instead, it would keep its slot among its client's outstanding changes, and soon no request for any
other group could be sent.
"""

import math
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import trio

from flowactor.cluster.group.actor import ManagementGroup
from flowactor.errors import Unavailable
from flowactor.identity import GroupId, NodeId, slot_of
from flowactor.machine.replies import Rejected
from flowactor.placement.state import Liveness, Topology
from flowactor.protocol.peers import Peers

_AVOIDED_SECONDS: Final = 60
"""For how long a node that has not answered a relayed request is asked last."""


class Reachability:
    """This node's view of the others.

    Args:
        leaders: returns the preferred leaders of the groups.
    """

    def __init__(
        self,
        node: NodeId,
        management: ManagementGroup,
        peers: Peers,
        leaders: Callable[[], Mapping[GroupId, NodeId]],
    ) -> None:
        self._node: Final = node
        self._management: Final = management
        self._peers: Final = peers
        self._leaders: Final = leaders
        self._avoided_until: Final[dict[NodeId, float]] = {}

    @property
    def topology(self) -> Topology:
        """The cluster as this node has applied it."""
        return self._management.machine.topology

    def is_up(self, node: NodeId) -> bool:
        """True unless there is no connection to the node, or the cluster finds it silent."""
        known = self.topology.nodes.get(node)
        # Without a leader in the management group, the recorded liveness may be outdated.
        is_silent = known and known.liveness is not Liveness.ALIVE and self._management.leader
        return node == self._node or (self._peers.connected(node) and not is_silent)

    def members(self, group: GroupId) -> list[NodeId]:
        """The other nodes that have a replica of the group, its reported voters first."""
        known = self.topology.groups.get(group)
        members = (*self._voters(group), *(() if known is None else known.members))
        return [node for node in dict.fromkeys(members) if node != self._node]

    def _voters(self, group: GroupId) -> tuple[NodeId, ...]:
        topology = self.topology
        known = topology.groups.get(group)
        report = topology.reports.get(group)
        if report:
            return report.configuration.voters
        return known.founders if known else ()

    def relay_order(self, group: GroupId) -> Iterable[NodeId]:
        """The connected members. The preferred leader comes first, because that saves a hop."""
        now = trio.current_time()
        leader = self._leaders().get(group)

        def rank(node: NodeId) -> tuple[bool, float, bool]:
            # All nodes that are no longer avoided get the same rank here.
            avoided_until = max(self._avoided_until.get(node, -math.inf), now)
            return not self.is_up(node), avoided_until, node != leader

        members = [node for node in self.members(group) if self._peers.connected(node)]
        return sorted(members, key=rank) if len(members) > 1 else members

    def avoid(self, node: NodeId) -> None:
        """Note that a node has not answered. Its connection may stay open for long while it is
        frozen, or cut off from its group.
        """
        now = trio.current_time()
        for other in [other for other, until in self._avoided_until.items() if until <= now]:
            del self._avoided_until[other]
        self._avoided_until[node] = now + _AVOIDED_SECONDS

    def seems_stopped(self, group: GroupId) -> bool:
        """True if this node cannot reach a majority of the group, and there are other groups."""
        voters = self._voters(group)
        is_one_of_many = len(self.topology.groups) > 1
        if not is_one_of_many or not voters:
            return False
        voters_up = sum(map(self.is_up, voters))
        return 2 * voters_up <= len(voters)

    def refusal_for(self, name: str) -> Rejected | None:
        """The answer to a request that waits for a workflow id, if its group seems stopped."""
        return self.refusal(self.topology.slots[slot_of(name)], has_replica=True)

    def refusal(self, group: GroupId, *, has_replica: bool) -> Rejected | None:
        """The answer for a group in which this node knows no leader, if the group is stopped. A
        node without a replica leaves the verdict to any member that it can reach.
        """
        if not has_replica and any(map(self.is_up, self.members(group))):
            return None
        if not self.seems_stopped(group):
            return None
        down = ", ".join(f"node {node}" for node in self._voters(group) if not self.is_up(node))
        message = (
            f"this request needs group {group}, which is stopped: node {self._node} cannot reach"
            f" {down}. Check that a majority of its voters is running (see `flowactor status`)"
        )
        return Rejected(Unavailable.__name__, message, try_again=True)
