"""Decides which nodes belong to which groups. Pure and deterministic; ties go to the lowest id.

The minimum, target and maximum sizes of a group are settings.

This is the older planner, which ignores machines and zones. ``tolerance.plans_by_machines`` says
when ``layout`` replaces it. Old logs must still give the same plans. With the setting ``shared``, a
node may have seats in several groups.

``plan`` returns the first necessary change. Applied repeatedly, it terminates:

=============  ===================================================================================
step           what it does
=============  ===================================================================================
``repair``     replaces a member that leaves or died; a leaving one goes even without a substitute
``assign``      puts a node without a group into the smallest group below its target, or gives it a
               seat of a node that serves in several, or creates a group for it
``split``      moves the lowest nodes of a group of maximum size into a new one
``relieve``    removes a node with another group from a group above its target
``rebalance``  adds a node of the largest group above the target to a group below the minimum
``consolidate``  ends a drained group without slots; drains one of too many small groups
``reinforce``  adds the least busy node to a group below its target (``Settings.shared``)
``spread``     gives a seat of the busiest node to the least busy one (``Settings.shared``)
=============  ===================================================================================

Why it terminates: ``repair``, ``assign`` and ``split`` each remove their own cause, and no other
step restores it (sizes are below the maximum unless set from outside, since the target is).
``relieve`` stops at the target and leaves every node a group, and ``reinforce`` starts below the
target. ``rebalance`` adds only to groups below the minimum, from groups above the target.
``consolidate`` drains a group only if the others have room for its nodes, one at a time. ``spread``
reduces the sum of squares of loads and changes no size.

Slots move only to groups that have three voters, or as many as the best group has. Each group takes
part in one move per direction at a time, with at most ``slots_per_move`` slots. It gives away only
what exceeds its share, so no slot moves twice.

An operator's choice overrides the plan. In a group whose members were chosen (``placed``), only
members that leave or die are replaced. A group that was created or split by hand (``kept``) is
never drained. With ``automatic`` set to 0, the planner only repairs groups and ends drained ones.

**Rejected alternatives.**

- *Founding a group with one node and adding the others.* A group of three would need four
  configurations before it tolerates a failure.
- *A command that declares a group lost.* Used in a hurry, it would destroy data that a restart
  could bring back.
- *Replacing a silent node immediately.* Every restart would copy its replicas away and back, so the
  planner waits for ``replace_after_seconds``.
- *Draining small groups.* A group may be small only because it is new. Groups are drained when
  there are too few replicas for all of them, and only if the others have room.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from types import MappingProxyType

from attrs import field

from flowactor._support.lazy_classes import frozen
from flowactor.identity import GroupId, NodeId
from flowactor.placement.settings import Settings


@frozen
class CreateReplicas:
    """Create a group of these nodes."""

    members: tuple[NodeId, ...]


@frozen
class AddReplica:
    group: GroupId
    node: NodeId


@frozen
class RemoveReplica:
    group: GroupId
    nodes: tuple[NodeId, ...]


@frozen
class DrainSlots:
    group: GroupId


@frozen
class DestroyGroup:
    group: GroupId


Action = CreateReplicas | AddReplica | RemoveReplica | DrainSlots | DestroyGroup


def _in_order(nodes: Iterable[NodeId]) -> tuple[NodeId, ...]:
    return tuple(sorted(nodes))


@frozen
class GroupShape:
    """A group as the planner sees it. ``slots`` includes those that are moving from or to it. An
    operator has created it if it is ``kept``, and has chosen its members if it is ``placed``.
    """

    members: tuple[NodeId, ...] = field(converter=_in_order)
    draining: bool = False
    slots: int = 0
    kept: bool = False
    placed: bool = False


def _by_id(groups: Mapping[GroupId, GroupShape]) -> Mapping[GroupId, GroupShape]:
    return MappingProxyType({key: groups[key] for key in sorted(groups)})


@frozen
class PlannerInput:
    """The input of the planner.

    Attributes:
        groups: all groups.
        available: nodes that may get a seat: members that are alive.
        leaving: nodes that must lose all their seats.
        dead: nodes to replace where a substitute exists.
        waiting: nodes of new machines, for which no group is created yet.
    """

    groups: Mapping[GroupId, GroupShape] = field(converter=_by_id)
    available: frozenset[NodeId] = frozenset()
    settings: Settings = field(factory=Settings)
    leaving: frozenset[NodeId] = frozenset()
    dead: frozenset[NodeId] = frozenset()
    waiting: frozenset[NodeId] = frozenset()
    _loads: Mapping[NodeId, int] = field(init=False, eq=False)

    @_loads.default
    def _count(self) -> Mapping[NodeId, int]:
        return Counter(node for _, group in self.active() for node in group.members)

    def active(self) -> Iterator[tuple[GroupId, GroupShape]]:
        """Yield the groups that are not draining, by id."""
        return ((key, group) for key, group in self.groups.items() if not group.draining)

    def open(self) -> Iterator[tuple[GroupId, GroupShape]]:
        """Yield the active groups whose members the planner may choose, by id."""
        return ((key, group) for key, group in self.active() if not group.placed)

    def load(self, node: NodeId) -> int:
        """Return the number of active groups that the node belongs to."""
        return self._loads.get(node, 0)

    def unassigned(self) -> list[NodeId]:
        """Return the available nodes without any group, draining ones included, by id."""
        assigned = {node for group in self.groups.values() for node in group.members}
        return sorted(self.available - assigned)


def plan(view: PlannerInput) -> tuple[Action, ...]:
    """Return the first necessary change, or nothing if the groups are as they should be."""
    settings = view.settings
    steps = [repair, _assign_first, split, relieve, rebalance, consolidate]
    if settings.shared:
        steps += [reinforce, spread]
    if not settings.automatic:
        steps = [repair, end_drained]
    for step in steps:
        if actions := step(view):
            return actions
    return ()


def repair(view: PlannerInput) -> tuple[Action, ...]:
    """Replace one member that leaves or died."""
    for key, group in view.active():
        for node in group.members:
            if node in view.leaving or node in view.dead:
                actions = _repair_one(view, key, group, node)
                if actions:
                    return actions
    return ()


def _repair_one(
    view: PlannerInput, key: GroupId, group: GroupShape, node: NodeId
) -> tuple[Action, ...]:
    """Return the actions that take a leaving or dead node out of a group, if that is possible."""
    candidates = view.available if view.settings.shared else view.unassigned()
    substitute = least_busy(view, set(candidates) - set(group.members))
    if substitute is not None:
        return (AddReplica(key, substitute), RemoveReplica(key, (node,)))
    if node in view.dead and node not in view.leaving:
        return ()  # it may come back, and removing it makes the group no safer
    if any(other not in view.leaving and other not in view.dead for other in group.members):
        return (RemoveReplica(key, (node,)),)
    # No healthy member would remain, so move the group's slots to another group, if one is alive.
    others = (other for other_key, other in view.active() if other_key != key)
    if any(set(other.members) & view.available for other in others):
        return (DrainSlots(key),)
    return ()


def least_busy(view: PlannerInput, nodes: Iterable[NodeId]) -> NodeId | None:
    """Return the node with the fewest seats; ties go to the lowest id."""
    return min(nodes, key=lambda node: (view.load(node), node), default=None)


def _assign_first(view: PlannerInput) -> tuple[Action, ...]:
    return next(filter(None, (assign(view, node) for node in view.unassigned())), ())


def assign(view: PlannerInput, node: NodeId) -> tuple[Action, ...]:
    """Find a seat for a node without a group."""
    sizes = [(len(group.members), key) for key, group in view.open()]
    if sizes:
        size, smallest = min(sizes)
        if size < view.settings.group_size_target:
            return (AddReplica(smallest, node),)
    if view.settings.shared and (actions := _take_over(view, node)):
        return actions
    return () if node in view.waiting else (CreateReplicas((node,)),)


def _take_over(view: PlannerInput, node: NodeId) -> tuple[Action, ...]:
    """Give the node a seat of the busiest node that has at least two more seats."""
    # With a difference of only one, the two nodes would swap the seat back and forth forever.
    giver_load_min = view.load(node) + 2
    givers = sorted({other for _, group in view.open() for other in group.members})
    for other in sorted(givers, key=lambda other: (-view.load(other), other)):
        if view.load(other) < giver_load_min:
            break
        for key, group in view.open():
            if other in group.members and node not in group.members:
                return (AddReplica(key, node), RemoveReplica(key, (other,)))
    return ()


def split(view: PlannerInput) -> tuple[Action, ...]:
    """Return two actions for each group that has reached the maximum size."""
    actions: list[Action] = []
    for key, group in view.open():
        if len(group.members) >= view.settings.group_size_max:
            movers = group.members[: view.settings.split_size]
            actions += [CreateReplicas(movers), RemoveReplica(key, movers)]
    return tuple(actions)


def relieve(view: PlannerInput) -> tuple[Action, ...]:
    """Remove the busiest node with several groups from a group above its target."""
    for key, group in view.open():
        if len(group.members) > view.settings.group_size_target:
            busiest = min(group.members, key=lambda node: (-view.load(node), node))
            if view.load(busiest) > 1:
                return (RemoveReplica(key, (busiest,)),)
    return ()


def rebalance(view: PlannerInput) -> tuple[Action, ...]:
    """Add a node of the largest group above the target to a group below the minimum. ``relieve``
    then removes it from the larger one.
    """
    # The size is negated so that the largest group sorts first.
    larger = [
        (-len(group.members), key, group.members)
        for key, group in view.open()
        if len(group.members) > view.settings.group_size_target
    ]
    for key, group in view.open():
        if len(group.members) < view.settings.group_size_min:
            for _, _, members in sorted(larger):
                node = next((node for node in members if node not in group.members), None)
                if node is not None:
                    return (AddReplica(key, node),)
    return ()


def consolidate(view: PlannerInput) -> tuple[Action, ...]:
    """End drained groups. Drain the smallest group if there are too many groups for their nodes."""
    ended = end_drained(view)
    if ended or any(group.draining for group in view.groups.values()):
        return ended
    drainable = [(key, group) for key, group in view.open() if not group.kept]
    settings = view.settings
    replicas = sum(len(group.members) for _, group in drainable)
    active_count = sum(1 for _ in view.active())
    # The threshold is a number of groups per 1000 replicas.
    has_too_many = len(drainable) * 1000 > settings.drain_threshold_thousandths * replicas
    if active_count <= settings.group_count_min or not has_too_many:
        return ()
    size, smallest = min((len(group.members), key) for key, group in drainable)
    target = settings.group_size_target
    room = sum(max(0, target - len(group.members)) for key, group in view.open() if key != smallest)
    # Without room elsewhere its nodes would only form another group.
    return (DrainSlots(smallest),) if room >= size else ()


def end_drained(view: PlannerInput) -> tuple[Action, ...]:
    """End the groups that are drained and have no slot left."""
    return tuple(
        DestroyGroup(key)
        for key, group in view.groups.items()
        if group.draining and not group.slots
    )


def reinforce(view: PlannerInput) -> tuple[Action, ...]:
    """Add a node that already has a group to one that is below its target."""
    for key, group in view.open():
        if len(group.members) < view.settings.group_size_target:
            node = least_busy(view, view.available.difference(group.members))
            if node is not None:
                return (AddReplica(key, node),)
    return ()


def spread(view: PlannerInput) -> tuple[Action, ...]:
    """Even out the number of seats per node."""
    node = least_busy(view, view.available)
    return () if node is None else _take_over(view, node)
