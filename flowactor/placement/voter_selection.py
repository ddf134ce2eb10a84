"""Selects the voters of the management group, and the steps from one membership to another.

``choose_voters`` decides the goal, and ``next_membership`` returns one safe Raft configuration
change toward a goal. For example, replacing node 3 among the voters 1, 2 and 3 takes two
changes. First, node 4 becomes a learner, which receives the log but does not vote. Once it has
caught up, the voters become 1, 2 and 4.

A machine may run several node processes. Only its first process (``core`` is 0) votes in the
management group, so that losing a machine costs at most one vote.
"""

from collections import Counter
from collections.abc import Iterable

from flowactor.identity import NodeId
from flowactor.levels import MACHINES
from flowactor.placement.state import GroupMembers, Liveness, NodeRecord, NodeState, Topology
from flowactor.placement.terms import Pin
from flowactor.placement.tolerance import has_zones, needed_zones, replicas_of, zone_limit


def choose_voters(topology: Topology) -> frozenset[NodeId]:
    """Return the voters that the management group should have: the first processes of an odd number
    of machines, up to ``management_voters_max`` or what ``failures`` needs.

    Nodes pinned as voters come first, then nodes that are not dead, current voters (which keeps the
    set stable), live nodes, and the lowest ids.
    """
    settings = topology.settings
    nodes = topology.nodes.values()
    members = [node for node in nodes if node.state is NodeState.MEMBER and not node.core]
    # The group needs a voter, even if only nodes pinned as learners are left.
    able = [node for node in members if node.pin is not Pin.LEARNER] or members
    # An automatic ``failures`` is -1, so only ``management_voters_max`` counts then.
    count = min(len(able), max(settings.management_voters_max, 2 * settings.failures + 1))
    pinned = sum(node.pin is Pin.VOTER for node in able)
    if count % 2 == 0:
        count -= 1  # four voters survive no more failures than three
    count = max(count, pinned, 0)
    able.sort(
        key=lambda node: (
            node.pin is not Pin.VOTER,
            node.liveness is Liveness.DEAD,
            not node.voter,
            node.liveness is not Liveness.ALIVE,
            node.id,
        )
    )
    zones = [node.zone for node in able if node.liveness is not Liveness.DEAD]
    if topology.feature_level >= MACHINES and has_zones(zones):
        # Accept fewer voters if that lets the group survive the loss of any zone.
        least = max(pinned, min(count, replicas_of(topology)))
        for size in range(count, least - 1, -2):
            if limit := zone_limit(zones, size):
                return _across_zones(able, size, limit)
    return frozenset(node.id for node in able[:count])


def _across_zones(candidates: list[NodeRecord], count: int, limit: int) -> frozenset[NodeId]:
    """Take the first ``count`` candidates, with at most ``limit`` per zone unless pinned."""
    chosen = list[NodeId]()
    votes = Counter[str]()
    for node in candidates:
        if votes[node.zone] < limit or node.pin is Pin.VOTER:
            votes[node.zone] += 1
            chosen.append(node.id)
    return frozenset(chosen[:count])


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
    topology: Topology | None = None,
) -> GroupMembers | None:
    """Return the next configuration on the way to the desired one, or None if no step is possible
    now.

    New nodes are added as learners. Below level ``MACHINES``, they are promoted one by one once
    they have caught up, and only then surplus voters are removed. From that level on,
    ``next_voters`` swaps old voters for new ones in a single change. No step leaves fewer reachable
    voters than a majority.

    Args:
        desired: the target. Without voters, nothing is done.
        actual: the current configuration, committed and not joint, with no change in progress.
        reachable: nodes that the leader hears from, itself included.
        caught_up: members that have the leader's whole log, except for entries in flight.
        patient: remove a learner only when it has received everything, or is unreachable.
        topology: the cluster, if it may be at that level.
    """
    if not desired.voters:
        return None
    if newcomers := (desired.members - actual.members) & reachable:
        return _sorted(actual.voters, (*actual.learners, min(newcomers)))
    # Promote the learners that are waiting for a vote.
    waiting = sorted(set(actual.learners) & set(desired.voters) & reachable)
    swaps_voters = topology is not None and topology.feature_level >= MACHINES
    if swaps_voters and topology is not None:
        voters = next_voters(topology, desired, actual, caught_up.intersection(waiting))
        if voters != actual.voters and _has_quorum(voters, reachable):
            demoted = set(actual.voters).intersection(desired.learners)
            return _sorted(voters, demoted.union(actual.learners).difference(voters))
    else:
        for node in waiting:
            grown = (*actual.voters, node)
            if node in caught_up and _has_quorum(grown, reachable):
                return _sorted(grown, _without(actual.learners, node))
    # Remove a learner that is no longer wanted.
    for node in sorted(set(actual.learners) - desired.members):
        if not patient or node in caught_up or node not in reachable:
            return _sorted(actual.voters, _without(actual.learners, node))
    if waiting or swaps_voters:
        return None  # surplus voters leave after the promotions, or as part of a swap
    return _shrink(desired, actual, reachable)


def next_voters(
    topology: Topology, desired: GroupMembers, actual: GroupMembers, ready: frozenset[NodeId]
) -> tuple[NodeId, ...]:
    """Return the desired voters that vote already or are ``ready`` to, if they are as safe as the
    actual voters. Otherwise return the actual ones.

    Raft swaps voters through a joint configuration, which survives what both sets survive. Adding
    first and removing later would pass through a group with two voters on one machine.
    """
    voters = tuple(node for node in desired.voters if node in actual.voters or node in ready)
    missing = [topology.nodes[node] for node in desired.voters if node not in voters]
    # A node that wants to leave does not wait forever for a successor that has died.
    is_hopeless = all(node.liveness is Liveness.DEAD for node in missing)
    states = [topology.nodes[node].state for node in actual.voters if node in topology.nodes]
    lost = sum(each.is_gone or (is_hopeless and each is NodeState.LEAVING) for each in states)
    # Wait for more successors rather than shrink the group. Lost voters need no successor yet.
    if len(voters) < min(len(actual.voters) - lost, len(desired.voters)):
        return actual.voters
    if missing and not lost and needed_zones(topology, voters):
        # After this partial swap, losing one zone would stop the group. Accept that only if the
        # group already depends on a zone.
        was_safe = not needed_zones(topology, actual.voters)
        return actual.voters if was_safe else voters
    return voters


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
