"""Computes how many machines the cluster should be able to lose, and how many it can.

Silent machines still count, so a failure does not lower the aim.

A group needs a majority of its voters, so surviving f failures takes 2f + 1 voters on different
machines. For example, five voters spread 2, 2 and 1 over three zones survive the loss of any two
machines, or of any one zone.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from flowactor.identity import NodeId
from flowactor.levels import MACHINES
from flowactor.placement.settings import AUTOMATIC
from flowactor.placement.state import MANAGEMENT_GROUP, NodeState, Topology
from flowactor.placement.terms import Tolerance

ZONES_MIN: Final = 3
"""With fewer zones, one of them must have at least half of the voters of each group."""
USUAL_FAILURES_MAX: Final = 2


def tolerance_of(topology: Topology) -> Tolerance:
    """Return what the cluster survives now, and will still survive once its slots have moved."""
    electorates = list(_electorates(topology))
    present = [node for node in topology.nodes.values() if not node.state.is_gone]
    zones = {topology.zone_of(node.id) for node in present}
    needed = {zone for voters in electorates for zone in needed_zones(topology, voters)}
    needed |= zones & {""}  # machines that have not named a zone may be in any zone
    return Tolerance(
        len({node.machine for node in present}),
        min((tolerated(topology, voters) for voters in electorates), default=0),
        wanted_failures(topology),
        # ``zones`` and ``needed_zones``, which stay empty if no machine has named a zone.
        *((tuple(sorted(zones)), tuple(sorted(needed))) if any(zones) else ()),
    )


def _electorates(topology: Topology) -> Iterator[tuple[NodeId, ...]]:
    """Yield the voters of the management group and of each group that has or expects hash slots.

    While a cluster grows, an empty group may get slots before it gets its new members. If it did
    not count, the cluster would state the higher tolerance too early, and then lose it again.
    """
    if management := topology.reports.get(MANAGEMENT_GROUP):
        yield management.configuration.voters
    for key, group in topology.groups.items():
        is_managed = topology.settings.automatic and group.is_active and not group.placed
        if is_managed or key in topology.slots or topology.arriving_slots(key):
            yield topology.actual_members(group).voters


def tolerated(topology: Topology, voters: Collection[NodeId]) -> int:
    """Return how many machines these voters can lose without losing their majority."""
    present = _present(topology, voters)
    votes = Counter(topology.nodes[node].machine for node in present)
    votes_left = len(present)
    lost = 0
    # In the worst case, the machines with the most votes fail first.
    for _, count in votes.most_common():
        votes_left -= count
        if 2 * votes_left <= len(voters):
            break
        lost += 1
    return lost


def needed_zones(topology: Topology, voters: Collection[NodeId]) -> set[str]:
    """Return the zones without which these voters have no majority."""
    votes = Counter(map(topology.zone_of, _present(topology, voters)))
    return {zone for zone, count in votes.items() if 2 * (votes.total() - count) <= len(voters)}


def _present(topology: Topology, voters: Iterable[NodeId]) -> list[NodeId]:
    known = topology.nodes
    return [node for node in voters if node in known and not known[node].state.is_gone]


# -- the aim --------------------------------------------------------------------------------------


def machines_of(topology: Topology) -> dict[NodeId, str]:
    """Return the zone of each machine that stays in the cluster."""
    members = (node for node in topology.nodes.values() if node.state is NodeState.MEMBER)
    return {node.machine: topology.zone_of(node.id) for node in members}


def usual_failures(machines: int) -> int:
    """Return the default of the setting ``failures``: a minority, but at most two."""
    return max(0, min(USUAL_FAILURES_MAX, (machines - 1) // 2))


def wanted_failures(topology: Topology) -> int:
    """Return how many machines the cluster should be able to lose.

    The default stays at one if five replicas would give a zone the majority, because growth must
    not take away the tolerance of zones either.
    """
    settings = topology.settings
    machines = machines_of(topology)
    if settings.failures != AUTOMATIC:
        return settings.failures
    usual = usual_failures(len(machines))
    if settings.has_own_target:
        # An operator has set the size of groups, which implies how many failures they survive.
        return max(0, (min(settings.group_size_target, len(machines)) - 1) // 2)
    is_lopsided = has_zones(machines.values()) and not zone_limit(machines.values(), 2 * usual + 1)
    if is_lopsided:
        # Do not grow the groups further, but keep the tolerance that they already have.
        return min(usual, max(1, planned_failures(topology)))
    return usual


def planned_failures(topology: Topology) -> int:
    """Return how many voters the smallest group that the planner controls could lose with its
    planned members. An operator controls the ``placed`` groups.
    """
    groups = (each for each in topology.groups.values() if each.is_active and not each.placed)
    return min(((len(each.members) - 1) // 2 for each in groups), default=USUAL_FAILURES_MAX)


def replicas_of(topology: Topology) -> int:
    """Return the number of voters that a group should have.

    Two machines tolerate no failure either way. They both get a replica, so that the data survives
    the loss of a disk.
    """
    settings = topology.settings
    machines = len(machines_of(topology))
    size = 2 * wanted_failures(topology) + 1
    if settings.failures == AUTOMATIC:
        size = settings.group_size_target if settings.has_own_target else max(size, 3)
    if size <= machines:
        return size
    if machines > 2 and machines % 2 == 0:
        return machines - 1  # four voters survive no more failures than three
    return machines


def has_zones(zones: Iterable[str]) -> bool:
    """True if there are enough zones to survive the loss of one."""
    return len(set(zones) - {""}) >= ZONES_MIN


def zone_limit(zones: Collection[str], voters: int) -> int:
    """Return how many of ``voters`` may be in one zone, or 0 if no choice of machines survives the
    loss of each zone. ``zones`` has the zone of each machine.
    """
    limit = (voters - 1) // 2
    room = sum(min(limit, count) for count in Counter(zones).values())
    return limit if has_zones(zones) and room >= voters else 0


def plans_by_machines(topology: Topology) -> bool:
    """True if ``layout`` places the groups, and False if the older ``planner`` does.

    ``planner`` is used below level ``MACHINES``. It also stays in use if an operator has set
    group sizes that give the wanted tolerance, and no machine has several processes or a zone.
    """
    settings = topology.settings
    nodes = topology.nodes.values()
    if topology.feature_level < MACHINES:
        return False
    if not settings.has_own_sizes:
        return True
    failures_at_target_size = (settings.group_size_target - 1) // 2
    return (
        settings.failures not in {AUTOMATIC, failures_at_target_size}
        or wanted_failures(topology) > failures_at_target_size
        or any(node.core or node.zone for node in nodes if not node.state.is_gone)
    )
