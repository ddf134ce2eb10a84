"""Rewrites the topology for a restored cluster, whose nodes are not those that it lists.

This is not a replicated rule. It runs once, on the only copy of the management group that the new
cluster keeps, and all other nodes receive the result in a snapshot.
"""

from collections.abc import Iterable, Mapping

from attrs import evolve

from flowactor.identity import GroupId, NodeId
from flowactor.limits import SLOTS
from flowactor.placement.slots import assign_slots
from flowactor.placement.state import (
    MANAGEMENT_GROUP,
    GroupMembers,
    GroupRecord,
    GroupReport,
    GroupState,
    Liveness,
    NodeRecord,
    NodeState,
    Topology,
)
from flowactor.placement.terms import Pin
from flowactor.placement.tolerance import plans_by_machines


def replace_members(
    topology: Topology,
    nodes: Iterable[NodeRecord],
    sources: Mapping[GroupId, NodeId],
    term: int,
) -> None:
    """Make ``nodes`` the only members of the cluster, and ``sources`` its only groups. If no
    execution group is left, create an empty one.

    Args:
        topology: is changed. No slot or move may refer to a group that is not in ``sources``.
        nodes: the id, data directory and address of each member. All other nodes are removed.
        sources: for each group, including the management group, the node that is its only voter.
        term: the first term of all groups.
    """
    present = {node.id: node for node in nodes}
    for old in topology.nodes_in_order():
        if old.id not in present and not old.state.is_gone:
            topology.nodes[old.id] = evolve(old, state=NodeState.REMOVED, voter=False, pin=Pin.NONE)
    for node in present.values():
        known = topology.nodes.get(node.id) or evolve(node, feature_level=topology.feature_level)
        topology.nodes[node.id] = evolve(
            known,
            disk=node.disk,
            address=node.address,
            state=NodeState.MEMBER,
            liveness=Liveness.ALIVE,
            suspected_ns=0,
            voter=node.id == sources[MANAGEMENT_GROUP],
        )
    topology.newcomers.clear()
    topology.fields.clear()
    topology.last_node = max(topology.last_node, *present)
    topology.last_group = max(topology.last_group, *sources)
    topology.groups = {
        group: _restored_group(topology, group, source, frozenset(present))
        for group, source in sources.items()
        if group != MANAGEMENT_GROUP
    }
    # If only draining groups were restored, their slots have nowhere to go, so they stay in use.
    if not any(group.is_active for group in topology.groups.values()):
        for group in topology.groups_in_order():
            topology.groups[group.id] = evolve(group, state=GroupState.ACTIVE)
    # Old reports may be ahead of the restored logs, and would then hide all new ones. So the log
    # index and the configuration index start at 0.
    versions = {group.id: group.version for group in topology.groups.values()}
    topology.reports = {
        group: GroupReport(group, term, 0, 0, versions.get(group, 0), GroupMembers((source,)))
        for group, source in sources.items()
    }
    if not topology.groups:
        topology.last_group += 1
        new = GroupId(topology.last_group)
        founders = (sources[MANAGEMENT_GROUP],)
        # The founder is also the only member. ``first`` means founded with all slots.
        topology.groups[new] = GroupRecord(new, founders, founders, first=True)
        assign_slots(topology, range(SLOTS), new)


def note_restore(topology: Topology, cluster: str, time_ns: int) -> None:
    """Record that the data comes from ``cluster``, as of this time. Repeating it has no effect."""
    if cluster not in dict(topology.restores):
        topology.restores += ((cluster, time_ns),)


def _restored_group(
    topology: Topology, group: GroupId, source: NodeId, present: frozenset[NodeId]
) -> GroupRecord:
    """Return the record of a group that starts again with one voter.

    The older planner would merge groups while there are few nodes, so ``kept`` protects the group
    from it. ``placed``, which means that an operator chose the members, is cleared so that the
    group gets new members. All founders are ``dismissed``, so none starts an empty replica as a
    voter.
    """
    known = topology.groups.get(group) or GroupRecord(group, (), ())
    return evolve(
        known,
        members=tuple(sorted(present.intersection(known.members) | {source})),
        dismissed=tuple(sorted({*known.dismissed, *known.founders})),
        version=known.version + 1,
        kept=known.kept or not plans_by_machines(topology),
        placed=False,
    )
