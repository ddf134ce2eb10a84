"""The orders with which a simulated operator changes the groups of a running cluster.

The groups of that moment are not known in advance. So an order selects a group by its position
among the active ones, modulo their number. An order that cannot be carried out yet is retried until
the fault phase ends.
"""

from collections.abc import Callable, Sequence
from typing import assert_never

from attrs import field, frozen

from flowactor._support.conversions import to_seconds
from flowactor.identity import GroupId, NodeId, Slot
from flowactor.limits import SLOTS
from flowactor.placement.operations import (
    AbortMove,
    AddMember,
    ChangeSettings,
    CreateGroup,
    DrainGroup,
    ManagementBody,
    MoveSlots,
    RemoveMember,
    SplitGroup,
)
from flowactor.placement.slots import ready_groups
from flowactor.placement.state import Topology

__all__ = [
    "Abort",
    "Dismiss",
    "Drain",
    "Enlist",
    "Found",
    "Order",
    "Shift",
    "Split",
    "Tune",
    "request_of",
]


@frozen
class Split:
    """Create a new group that takes over some of this group's slots."""

    group: int
    at: float = field(converter=to_seconds)


@frozen
class Drain:
    """Move all slots out of a group, then end it."""

    group: int
    at: float = field(converter=to_seconds)


@frozen
class Found:
    """Create a new group on the nodes that are on these machines at that time."""

    nodes: tuple[int, ...]
    at: float = field(converter=to_seconds)


@frozen
class Shift:
    """Move slots to a group, wherever they are now: every ``every``-th slot, beginning with
    ``first``.
    """

    group: int
    at: float = field(converter=to_seconds)
    every: int = 2
    first: int = 0


@frozen
class Abort:
    """Abort the oldest slot migration that can still be aborted."""

    at: float = field(converter=to_seconds)


@frozen
class Enlist:
    """Add the node on this machine to a group."""

    node: int
    group: int
    at: float = field(converter=to_seconds)


@frozen
class Dismiss:
    """Remove the node on this machine from a group."""

    node: int
    group: int
    at: float = field(converter=to_seconds)


@frozen
class Tune:
    """Change settings of the cluster, by name (see ``placement.settings.Settings``)."""

    settings: tuple[tuple[str, int], ...]
    at: float = field(converter=to_seconds)


Order = Split | Drain | Found | Shift | Abort | Enlist | Dismiss | Tune


def request_of(
    order: Order, topology: Topology, node_of: Callable[[int], int]
) -> ManagementBody | None:
    """The request to send to the management group; None if the order cannot be carried out yet.

    Args:
        order: the order.
        topology: the current topology.
        node_of: maps a machine to the node that is on it; 0 if there never was one.
    """
    groups = [group.id for group in topology.groups_in_order() if group.is_active]
    if not groups:
        return None
    match order:
        case Split(group=index):
            return SplitGroup(_at(groups, index))
        case Drain(group=index):
            return DrainGroup(_at(groups, index))
        case Found(nodes=nodes):
            return CreateGroup(tuple(NodeId(node_of(node)) for node in nodes))
        case Shift():
            return _shift(order, topology, _at(groups, order.group))
        case Abort():
            moves = [move.id for move in topology.moves_in_order() if move.can_abort]
            return AbortMove(moves[0]) if moves else None
        case Enlist(node=node, group=index):
            return AddMember(_at(groups, index), NodeId(node_of(node)))
        case Dismiss(node=node, group=index):
            return RemoveMember(_at(groups, index), NodeId(node_of(node)))
        case Tune(settings=settings):
            return ChangeSettings(settings)
        case _:
            assert_never(order)


def _at(groups: Sequence[GroupId], index: int) -> GroupId:
    return groups[index % len(groups)]


def _shift(order: Shift, topology: Topology, target: GroupId) -> MoveSlots | None:
    if target not in ready_groups(topology):
        return None
    moving = topology.moving_slots()
    slots = tuple(
        Slot(slot)
        for slot in range(order.first, SLOTS, order.every)
        if topology.slots[slot] != target and slot not in moving
    )
    return MoveSlots(slots, target) if slots else None
