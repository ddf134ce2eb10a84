"""Checks of an idle cluster against the topology: every group has the planned members, no
configuration is joint (I35), slots are where the table says, and removed nodes are gone.

A returned ``CheckFailed`` only means "not yet": ``recovery`` asks again, and raises it when its
deadline has passed.
"""

from collections.abc import Collection
from typing import Final

from flowactor.identity import GroupId, NodeId
from flowactor.placement.state import MANAGEMENT_GROUP, GroupMembers, NodeState, Topology
from flowactor.placement.voter_selection import desired_management_configuration
from flowactor.raft import Configuration
from flowactor.simulation.checks.checkers import Checkers
from flowactor.simulation.failure import CheckFailed

_TRANSITIONAL_STATES: Final = (NodeState.JOINING, NodeState.LEAVING)


def unsettled(
    checkers: Checkers, sound: Collection[NodeId], removed: Collection[NodeId]
) -> CheckFailed | None:
    """The first difference between the cluster and its topology; None if there is none, or if lost
    nodes may be the reason.

    Args:
        checkers: all checkers; they know what is committed.
        sound: the nodes that must work.
        removed: nodes whose removal was acknowledged.
    """
    topology = checkers.topology.topology
    # ``is_able`` says whether these nodes suffice for the group to make progress.
    if topology is None or not checkers.of(MANAGEMENT_GROUP).consensus.is_able(sound):
        return None  # without the management group nothing is promised
    for group in sorted(checkers.groups):
        if checkers.groups[group].consensus.members.is_joint and _group_exists(topology, group):
            return CheckFailed("I35", f"group {group} is still in a joint configuration")
    present = [node for node in topology.nodes_in_order() if not node.state.is_gone]
    if not {node.id for node in present} <= set(sound):
        return None  # a node lost for good may hold up changes that involve it
    for node in present:
        if node.state in _TRANSITIONAL_STATES or node.id in removed:
            return CheckFailed("plan", f"node {node.id} is still {node.state.value}")
    if topology.moves:
        return CheckFailed("plan", f"move {min(topology.moves)} of slots has not ended")
    wanted = {group.id: GroupMembers(group.members) for group in topology.groups_in_order()}
    wanted[MANAGEMENT_GROUP] = desired_management_configuration(topology)
    for group, members in wanted.items():
        actual = checkers.of(group).consensus.members
        if _membership(actual) != members:
            return CheckFailed(
                "plan",
                f"group {group} has voters {_names(actual.voters)} and learners"
                f" {_names(actual.learners)}, but should have {_names(members.voters)} and"
                f" {_names(members.learners)}",
            )
    for key in sorted(topology.groups):
        if wrong := checkers.slots.misplaced(key, topology.slots_of(key)):
            return CheckFailed("slots", wrong)
    return None


def _group_exists(topology: Topology, group: GroupId) -> bool:
    return group == MANAGEMENT_GROUP or group in topology.groups


def _membership(configuration: Configuration) -> GroupMembers:
    return GroupMembers(tuple(sorted(configuration.voters)), tuple(sorted(configuration.learners)))


def _names(nodes: Collection[NodeId]) -> str:
    return ", ".join(map(str, nodes)) or "none"
