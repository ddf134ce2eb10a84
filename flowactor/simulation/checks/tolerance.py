"""Checks that the cluster keeps its fault tolerance while it grows and moves replicas.

For example, a cluster that could lose any one machine must still be able to at every stage of
adding a fourth. The checker tries every combination of lost machines, and each lost zone, and
tests whether all groups keep a quorum in their committed configurations.

This brute-force calculation is independent of ``placement.tolerance``, so it also checks the
number that the cluster reports. Checking stops for good once an operator does something that
may legitimately lower the tolerance.
"""

from collections.abc import Callable, Collection, Iterator
from itertools import combinations
from typing import Final

from flowactor.identity import GroupId, NodeId
from flowactor.levels import MACHINES
from flowactor.placement.settings import AUTOMATIC
from flowactor.placement.state import MANAGEMENT_GROUP, Liveness, NodeState, Topology
from flowactor.placement.tolerance import tolerance_of
from flowactor.raft import Configuration
from flowactor.simulation.checks.consensus.group_members import is_quorum


class ToleranceChecker:
    """Remembers what the cluster has survived so far.

    Args:
        members: returns the newest committed configuration of a group; None if it never started.
    """

    def __init__(self, members: Callable[[GroupId], Configuration | None]) -> None:
        self._members: Final = members
        # What the cluster has reached or reported so far: how many machines can be lost, and
        # whether any one zone can be lost.
        self._failures = 0
        self._survives_zones = False
        # Checking begins once every group has reported its planned version, and ends once
        # ``_may_be_lower`` has been true. Neither flag is ever reset.
        self._has_begun = self._was_lowered = False

    def violations(self, topology: Topology) -> Iterator[str]:
        """Describe each loss of tolerance since the previous entry of the management group."""
        self._was_lowered |= _may_be_lower(topology)
        # ``topology.slots`` lists the group of each hash slot, so groups without slots are left
        # out.
        groups = [self._members(group) for group in {MANAGEMENT_GROUP, *topology.slots}]
        # Placement considers machines and zones only from the level ``MACHINES`` of the rules on.
        if topology.feature_level < MACHINES or self._was_lowered or None in groups:
            return
        # A change that began below that level may still lower the tolerance.
        self._has_begun |= all(
            key in topology.reports and topology.reports[key].version == group.version
            for key, group in topology.groups.items()
        )
        if not self._has_begun:
            return
        failures, survives_zones = _survived_by(groups, topology)
        reported = tolerance_of(topology)
        promised = max(self._failures, reported.failures)
        if failures < promised:
            yield f"the cluster tolerates {failures} failures, and no longer {promised}"
        if any(node.liveness is Liveness.DEAD for node in topology.nodes.values()):
            self._survives_zones = False  # the other zones may replace it
        if self._survives_zones and not survives_zones:
            yield "the cluster no longer survives the loss of any one zone"
        # An empty group may get slots at any time, so a higher tolerance counts only once all
        # groups have reached it, or once the cluster reports it.
        all_groups = [self._members(group) for group in (MANAGEMENT_GROUP, *topology.groups)]
        failures_of_all, all_survive_zones = _survived_by(all_groups, topology)
        self._failures = max(promised, failures_of_all)
        reports_zones = bool(reported.zones) and not reported.needed_zones
        self._survives_zones |= all_survive_zones or (survives_zones and reports_zones)


def _survived_by(groups: Collection[Configuration | None], topology: Topology) -> tuple[int, bool]:
    """Return how many machines these groups can lose, and whether they can lose any one zone.

    A group that has not started survives nothing.
    """
    nodes = topology.nodes.values()

    def survives(lost: Collection[NodeId]) -> bool:
        surviving_nodes = {node.id for node in nodes if node.machine not in lost}
        return all(
            members is not None and is_quorum(surviving_nodes, members) for members in groups
        )

    zone_by_machine = {node.machine: topology.zone_of(node.id) for node in nodes}
    # The numbers of machines that may fail, whichever machines they are.
    survived_counts = (
        count
        for count in range(len(zone_by_machine))
        if all(map(survives, combinations(zone_by_machine, count)))
    )
    machines_of_each_zone = (
        [machine for machine, machine_zone in zone_by_machine.items() if machine_zone == zone]
        for zone in set(zone_by_machine.values())
    )
    return max(survived_counts, default=0), all(map(survives, machines_of_each_zone))


def _may_be_lower(topology: Topology) -> bool:
    """True if a machine goes, or an operator chooses the members or the sizes of groups."""
    settings = topology.settings
    staying = (NodeState.JOINING, NodeState.MEMBER)
    return (
        # A node with a ``core`` is a further process, whose machine stays if it leaves.
        any(node.state not in staying and not node.core for node in topology.nodes.values())
        or any(group.placed for group in topology.groups.values())  # an operator's choice
        or settings.has_own_sizes
        or not settings.automatic
        or settings.failures != AUTOMATIC
        or settings.management_voters_max < 5  # below the default
    )
