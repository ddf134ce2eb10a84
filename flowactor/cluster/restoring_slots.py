"""Makes restored groups agree on which of them serves each hash slot.

The restored logs may end at different moments, and some groups may be lost. A slot that was moving
can then be in two groups or in none, and the topology may name yet another. So the groups' own
states decide: a slot goes to the group with its newest complete copy, and the other groups delete
theirs. A slot without any copy starts again empty.

The groups are changed only by the ordinary operations of a move: the source freezes the slots
(``FreezeSlots``), the target expects, imports and activates them, and the source deletes its rows
(``ForgetSlots``). ``ReleaseMove`` calls a move off on either side. Later moves have higher ids.
After an interruption, the next run comes to the same decisions.
"""

from collections.abc import Iterator, Mapping
from itertools import count
from typing import Final

from flowactor.cluster.stored_group import StoredGroup
from flowactor.identity import GroupId, Slot
from flowactor.machine import ALL_SLOTS, Machine, MigrationPhase
from flowactor.machine.migration.moves import NOTHING_YET
from flowactor.machine.migration.operations import (
    ActivateSlots,
    CopyProgress,
    ExpectSlots,
    ForgetSlots,
    FreezeSlots,
    ImportRows,
    MoveOperation,
    ReleaseMove,
    page_check,
)
from flowactor.machine.migration.slots import SlotState
from flowactor.placement.slots import assign_slots
from flowactor.placement.state import NOBODY, Topology

_PREFERENCE: Final = {SlotState.SERVED: 2, SlotState.LEAVING: 1, SlotState.ARRIVING: 0}
"""Decides between copies that have seen the same move. Only a served copy can have changed."""


def settle_slots(topology: Topology, groups: Mapping[GroupId, StoredGroup]) -> int:
    """End all moves, and let exactly one of ``groups`` serve each slot.

    Returns: the number of slots of which no group had a copy.
    """
    machines: dict[GroupId, Machine] = {key: each.machine for key, each in groups.items()}
    owners = [_newest_copy(machines, slot) for slot in ALL_SLOTS]
    seen_move_ids = (each.placement(slot).move for each in machines.values() for slot in ALL_SLOTS)
    # New moves need ids above all that the topology or any group has seen.
    new_move_ids = count(max(topology.last_move, max(seen_move_ids, default=0)) + 1)
    for key, group in groups.items():
        if operations := list(_end_moves(key, machines[key], owners, new_move_ids)):
            group.append(operations)
        # Each operation may delete only a part of the rows.
        while machines[key].moves:
            group.append([ForgetSlots(move) for move in sorted(machines[key].moves)])
    lost = tuple(slot for slot in ALL_SLOTS if owners[slot] == NOBODY)
    if lost and groups:
        fallback = min(groups)
        groups[fallback].append(_serve_empty(next(new_move_ids), lost, fallback))
        owners = [owner or fallback for owner in owners]
    for owner in sorted(set(owners)):
        owned = [slot for slot in ALL_SLOTS if owners[slot] == owner]
        changed = [slot for slot in owned if topology.slots[slot] != owner]
        if changed:
            assign_slots(topology, changed, owner)
    topology.moves.clear()
    topology.last_move = next(new_move_ids) - 1
    return len(lost)


def _newest_copy(machines: Mapping[GroupId, Machine], slot: Slot) -> GroupId:
    """Return the group with the newest complete copy of a slot, or ``NOBODY``."""
    copies = []
    for group, machine in machines.items():
        placement = machine.placement(slot)
        if placement.state is SlotState.AWAY:
            continue
        # In the phase ``ARRIVING``, rows are still missing. The slot's state of the same name lasts
        # longer, until the complete copy is activated.
        if machine.migration_phase(placement.move, (slot,)) is not MigrationPhase.ARRIVING:
            copies.append((placement.move, _PREFERENCE[placement.state], group))
    if not copies:
        return NOBODY
    _, _, newest = max(copies)
    return newest


def _end_moves(
    group: GroupId, machine: Machine, owners: list[GroupId], numbers: Iterator[int]
) -> Iterator[MoveOperation]:
    """Yield the operations after which a group serves its own slots, and is deleting all others."""
    served = {slot for slot in ALL_SLOTS if machine.placement(slot).state is SlotState.SERVED}
    for number, move in sorted(machine.moves.items()):
        is_leaving = move.phase is MigrationPhase.LEAVING
        if move.phase is MigrationPhase.FORGETTING:
            continue
        # The source still serves the slots, and no rows have been copied yet.
        if move.phase.is_before_freeze:
            yield ReleaseMove(number, move.slots)
        # Keep the slots by calling off an outgoing move, or by completing an incoming one.
        # Otherwise get rid of them by doing the opposite.
        elif any(owners[slot] == group for slot in move.slots):
            served.update(move.slots)
            yield ReleaseMove(number, move.slots) if is_leaving else ActivateSlots(number)
        else:
            yield ForgetSlots(number) if is_leaving else ReleaseMove(number, move.slots)
    # Delete the outdated copies that this group still serves, by pretending to move them away.
    for owner in sorted({owners[slot] for slot in served} - {group}):
        number = next(numbers)
        outdated = tuple(slot for slot in sorted(served) if owners[slot] == owner)
        yield FreezeSlots(number, outdated, group, owner)
        yield ForgetSlots(number)


def _serve_empty(move: int, slots: tuple[Slot, ...], group: GroupId) -> list[MoveOperation]:
    """Return a move that brings slots without any rows to a group."""
    # The progress after a single, empty page.
    done = CopyProgress(1, b"", page_check(NOTHING_YET, (), b"", complete=True), complete=True)
    return [
        ExpectSlots(move, slots, NOBODY, group),
        ImportRows(move, NOTHING_YET, (), done),
        ActivateSlots(move),
    ]
