"""Hands each group to its preferred leader (``placement.leaders``).

This happens once for each time that the preferred leader starts, comes back after a silence, or is
newly chosen. After it has been seen to lead, the group is left alone. So an operator's transfer
lasts, and a node that keeps losing elections does not keep getting the group back.
"""

from collections.abc import Callable, Mapping
from typing import Final

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.identity import GroupId, NodeId
from flowactor.limits import NANOSECONDS
from flowactor.placement.leaders import preferred_leaders
from flowactor.placement.reconciler import LocalGroup
from flowactor.placement.state import Topology
from flowactor.ports import Clock

_RETRY_NS: Final = 10 * NANOSECONDS
"""The pause after a transfer that has failed. The group accepts no writes during an attempt."""


class LeaderBalance:
    """Runs on every node, and gives away the groups that this node leads but another should."""

    def __init__(self, topology: Callable[[], Topology], clock: Clock) -> None:
        self._topology: Final = topology
        self._clock: Final = clock
        self._preferred: Mapping[GroupId, NodeId] | None = None
        # For each group, the ``presence`` (see ``check``) with which its preferred node last led
        # it.
        self._has_led: Final[dict[GroupId, tuple[NodeId, str, int]]] = {}
        # For each group, the monotonic time before which no further transfer is attempted.
        self._retry_ns: Final[dict[GroupId, int]] = {}

    def preferred(self) -> Mapping[GroupId, NodeId]:
        """The preferred leader of each group."""
        if self._preferred is None:
            self._preferred = preferred_leaders(self._topology())
        return self._preferred

    def topology_changed(self) -> None:
        """Choose the leaders again when they are next needed."""
        self._preferred = None

    def check(self, group: ExecutionGroup, local: LocalGroup | None) -> bool:
        """Transfer the leadership if that is due. Return True if the group must be checked again
        soon. ``local`` is None unless this node leads the group.
        """
        topology = self._topology()
        # No node has the id 0, so a group without a preferred leader returns below.
        node = self.preferred().get(group.group, NodeId(0))
        process = group.machine.nodes.get(node)
        if process is None or not process.alive or process.draining or process.is_finishing:
            return False
        # This changes if another node is preferred, or the node restarts or returns after a
        # silence.
        presence = (node, process.incarnation, topology.nodes[node].liveness_epoch)
        if group.leader == node:
            self._has_led[group.group] = presence
            self._retry_ns.pop(group.group, None)
        if local is None or self._has_led.get(group.group) == presence:
            return False
        if node not in local.reachable or node not in local.configuration.voters:
            return False
        now_ns = self._clock.monotonic_ns()
        is_due = now_ns >= self._retry_ns.get(group.group, now_ns)
        # Do not interrupt a change of membership, a move of hash slots or a backup.
        is_occupied = local.changing or local.stages or group.kept_logs
        if node in local.caught_up and not is_occupied and is_due:
            self._retry_ns[group.group] = now_ns + _RETRY_NS
            group.transfer_leadership(node)
        return True
