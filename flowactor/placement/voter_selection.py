"""Selects the voters of the management group, and the steps from one membership to another."""

from collections.abc import Iterable

from flowactor.identity import NodeId
from flowactor.placement.state import GroupMembers, Liveness, NodeRecord, NodeState, Topology
from flowactor.placement.terms import Pin


def choose_voters(nodes: Iterable[NodeRecord], voters_max: int) -> frozenset[NodeId]:
    """Return the voters that the management group should have: an odd number, up to ``voters_max``.

    Nodes pinned as voters come first, then nodes that are not dead, current voters (which keeps the
    set stable), live nodes, and the lowest ids.
    """
    members = [node for node in nodes if node.state is NodeState.MEMBER]
    # The group needs a voter, even if only nodes pinned as learners are left.
    able = [node for node in members if node.pin is not Pin.LEARNER] or members
    count = min(len(able), voters_max)
    pinned = sum(node.pin is Pin.VOTER for node in able)
    count = max(count - (count % 2 == 0), pinned, 0)
    able.sort(
        key=lambda node: (
            node.pin is not Pin.VOTER,
            node.liveness is Liveness.DEAD,
            not node.voter,
            node.liveness is not Liveness.ALIVE,
            node.id,
        )
    )
    return frozenset(node.id for node in able[:count])


def desired_management_configuration(topology: Topology) -> GroupMembers:
    """Return the desired membership of the management group: the chosen voters, and all other
    present nodes as learners. Without any voters, which is the case until a node has announced
    itself, the founding configuration must stay as it is.
    """
    present = [node for node in topology.nodes_in_order() if not node.state.is_gone]
    return GroupMembers(
        tuple(node.id for node in present if node.voter),
        tuple(node.id for node in present if not node.voter),
    )


def next_membership(
    desired: GroupMembers,
    actual: GroupMembers,
    reachable: frozenset[NodeId],
    caught_up: frozenset[NodeId],
    *,
    patient: bool = False,
) -> GroupMembers | None:
    """Return the next configuration on the way to the desired one, or None if no step is possible
    now.

    It differs from the actual one by one node. New nodes are added as learners, promoted once they
    have caught up, and only then surplus voters are removed. No step leaves fewer reachable voters
    than a majority.

    Args:
        desired: the target. Without voters, nothing is done.
        actual: the current configuration, committed and not joint, with no change in progress.
        reachable: nodes that the leader hears from, itself included.
        caught_up: members that have the leader's whole log, except for entries in flight.
        patient: remove a learner only when it has received everything, or is unreachable.
    """
    if not desired.voters:
        return None
    for node in sorted((desired.members - actual.members) & reachable):
        return _sorted(actual.voters, (*actual.learners, node))
    waiting = sorted(set(actual.learners) & set(desired.voters) & reachable)
    for node in waiting:
        grown = (*actual.voters, node)
        if node in caught_up and _has_quorum(grown, reachable):
            return _sorted(grown, _without(actual.learners, node))
    for node in sorted(set(actual.learners) - desired.members):
        if not patient or node in caught_up or node not in reachable:
            return _sorted(actual.voters, _without(actual.learners, node))
    return None if waiting else _shrink(desired, actual, reachable)


def _shrink(
    desired: GroupMembers, actual: GroupMembers, reachable: frozenset[NodeId]
) -> GroupMembers | None:
    """Remove one surplus voter, unreachable ones first."""
    surplus = set(actual.voters) - set(desired.voters)
    for node in sorted(surplus, key=lambda node: (node in reachable, node)):
        rest = _without(actual.voters, node)
        if _has_quorum(rest, reachable):
            demoted = (node,) if node in desired.learners else ()
            return _sorted(rest, actual.learners + demoted)
    return None


def _without(nodes: tuple[NodeId, ...], node: NodeId) -> tuple[NodeId, ...]:
    return tuple(other for other in nodes if other != node)


def _sorted(voters: Iterable[NodeId], learners: Iterable[NodeId]) -> GroupMembers:
    return GroupMembers(tuple(sorted(voters)), tuple(sorted(learners)))


def _has_quorum(voters: tuple[NodeId, ...], reachable: frozenset[NodeId]) -> bool:
    return bool(voters) and 2 * len(reachable.intersection(voters)) > len(voters)
