"""Assigns hash slots to groups, and takes each move through its phases.

A move has four phases: the source stops serving the slots (``FREEZE``), their rows go to the target
(``COPY``), the target begins to serve them (``ACTIVATE``), and the source deletes its rows
(``FORGET``). Every node applies these functions to its own ``Topology``, so they must be
deterministic. ``clock_ns`` is the time in the replicated log.

Only the source knows how many runs a slot holds. So since level 12, a move begins with ``SIZE``, in
which the source says how many of its slots may be frozen together. The other slots become a new
move, which waits in ``SIZE`` until the first one is over. Since level 13, the slots that the
source has not frozen because long attempts are running in them are left to that move too.

A slot belongs to exactly one group at every version of the table. A move advances when a group
reports that a phase is complete. The report states something that is committed in that group's log,
so it is true whoever sends it. It counts only in its own phase, so a late or repeated one changes
nothing. The table changes once everything is copied, in the same apply that makes the move
irrevocable.

A move that is aborted during ``FREEZE`` or ``COPY`` continues with ``THAW`` in the source and then
``DISCARD`` in the target. The source comes first because the target may be unreachable, and the
target cannot activate the slots without group 0.

**Rejected alternatives.**

- *Making the target's activation the point of no return.* Group 0 would learn of it later, and an
  abort could race with it.
- *Deleting an aborted move immediately.* A delayed freeze could then block the slots forever, so
  both groups are told first.
- *Sizing a move from the groups' reports.* Slots differ in size, reports are late, and counting all
  stored runs for each report would stall a large group.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from attrs import evolve

from flowactor.identity import GroupId, Slot
from flowactor.levels import SIZED_MOVES
from flowactor.limits import NANOSECONDS
from flowactor.placement.state import SlotMove, Topology
from flowactor.placement.terms import MoveId, MovePhase
from flowactor.placement.tolerance import plans_by_machines, replicas_of

FAULT_TOLERANT_VOTERS: Final = 3
OVERDUE_SECONDS: Final = 10
"""Many times longer than a move takes without trouble."""
NEXT_PHASE: Final = {
    MovePhase.SIZE: MovePhase.FREEZE,
    MovePhase.FREEZE: MovePhase.COPY,
    MovePhase.COPY: MovePhase.ACTIVATE,
    MovePhase.ACTIVATE: MovePhase.FORGET,
    MovePhase.THAW: MovePhase.DISCARD,
}
"""A phase without an entry is the last one."""


def assign_slots(topology: Topology, slots: Iterable[int], group: GroupId) -> None:
    """Assign slots to a group, as one new version of the table."""
    topology.slots_version += 1
    for slot in slots:
        topology.slots[slot] = group
        topology.slot_versions[slot] = topology.slots_version


def start_move(
    topology: Topology, slots: Sequence[Slot], source: GroupId, target: GroupId, clock_ns: int
) -> MoveId:
    """Start a move. All slots must belong to the source, and none may be moving already."""
    topology.last_move += 1
    move = MoveId(topology.last_move)
    phase = MovePhase.SIZE if topology.feature_level >= SIZED_MOVES else MovePhase.FREEZE
    topology.moves[move] = SlotMove(move, source, target, tuple(sorted(slots)), phase, clock_ns)
    return move


def size_move(topology: Topology, move: SlotMove, count: int, clock_ns: int) -> None:
    """Let the first ``count`` slots of a move be frozen, and leave the others to a new move."""
    now, later = move.slots[:count], move.slots[count:]
    topology.moves[move.id] = evolve(move, slots=now, phase=MovePhase.FREEZE, started_ns=clock_ns)
    if later:
        start_move(topology, later, move.source, move.target, clock_ns)


def narrow_move(
    topology: Topology, move: SlotMove, frozen: Sequence[Slot], clock_ns: int
) -> SlotMove:
    """Return the move with only its ``frozen`` slots, and leave the others to a later move.

    They join the slots that still wait for their turn, if there are any. In a move of their own,
    they would hold up those slots for as long as they are busy.
    """
    busy = set(move.slots).difference(frozen)
    route = _on_the_same_route(topology, move)
    waiting = [other for other in route if other.phase is MovePhase.SIZE]
    if busy and waiting:
        last = waiting[-1]
        topology.moves[last.id] = evolve(last, slots=tuple(sorted(busy.union(last.slots))))
    elif busy:
        start_move(topology, sorted(busy), move.source, move.target, clock_ns)
    return evolve(move, slots=tuple(frozen), started_ns=clock_ns)


def has_its_turn(topology: Topology, move: SlotMove) -> bool:
    """Return True unless an earlier move between the same groups is still in progress."""
    return not any(other.id < move.id for other in _on_the_same_route(topology, move))


def _on_the_same_route(topology: Topology, move: SlotMove) -> list[SlotMove]:
    route = (move.source, move.target)
    return [other for other in topology.moves_in_order() if (other.source, other.target) == route]


def abort_with_followers(topology: Topology, move: SlotMove) -> None:
    """Abort a move, and the moves that wait for it, which may have been split off from it."""
    for other in _on_the_same_route(topology, move):
        if other.id == move.id or (other.id > move.id and other.phase is MovePhase.SIZE):
            abort_move(topology, other)


def slots_to_move(topology: Topology) -> int:
    """Return how many slots have yet to reach their group, if the plan stays as it is."""
    under_way = sum(len(move.slots) for move in topology.moves.values() if move.can_abort)
    counts = _expected(topology)
    active = [counts[group.id] for group in topology.groups.values() if group.is_active]
    draining = sum(counts.values()) - sum(active)
    if not (active and topology.settings.balanced):
        return under_way + draining
    share = sum(counts.values()) // len(active)
    return under_way + max(draining, sum(max(0, share - count) for count in active))


def advance_move(topology: Topology, move: SlotMove) -> None:
    """Enter the next phase: the work of the current one is complete."""
    if move.phase not in NEXT_PHASE:
        del topology.moves[move.id]
        return
    topology.moves[move.id] = evolve(move, phase=NEXT_PHASE[move.phase])
    if move.phase is MovePhase.COPY:
        assign_slots(topology, move.slots, move.target)


def abort_move(topology: Topology, move: SlotMove) -> None:
    """Abort a move. First the source serves the slots again, then the target deletes its copy. The
    order matters, as a broken target may be the reason for the abort.
    """
    if not move.can_abort:
        raise AssertionError("the move can no longer be aborted")
    topology.moves[move.id] = evolve(move, phase=MovePhase.THAW)


def ready_groups(topology: Topology) -> frozenset[GroupId]:
    """Return the groups that may receive slots, because the data would be safe enough there.

    Such a group is active, and its leader has reported enough voters. Three are enough to survive
    the loss of a node. But a group that is placed automatically by machine needs its full number of
    replicas. If no group has that many voters, the largest group sets the standard.
    """
    voters = {
        group: len(report.configuration.voters)
        for group, report in topology.reports.items()
        if group in topology.groups and topology.groups[group].is_active
    }
    needed_if_manual = min(FAULT_TOLERANT_VOTERS, max(voters.values(), default=0))
    needed_if_managed = needed_if_manual
    if plans_by_machines(topology):
        sizes = (len(topology.actual_members(each).voters) for each in topology.groups.values())
        needed_if_managed = min(replicas_of(topology), max(sizes, default=0))
    is_automatic = topology.settings.automatic
    ready = []
    for group, count in voters.items():
        is_managed = is_automatic and not topology.groups[group].placed
        if count >= max(1, needed_if_managed if is_managed else needed_if_manual):
            ready.append(group)
    return frozenset(ready)


def abort_unsafe_moves(topology: Topology) -> None:
    """Abort the moves to groups that are not ready. They began under the rules of a lower level."""
    ready = ready_groups(topology)
    for move in topology.moves_in_order():
        if move.can_abort and move.target not in ready:
            abort_move(topology, move)


def overdue_moves(topology: Topology, clock_ns: int) -> frozenset[MoveId]:
    """Return the moves that have taken so long that something must block them."""
    return frozenset(
        move.id
        for move in topology.moves.values()
        if move.started_ns + OVERDUE_SECONDS * NANOSECONDS <= clock_ns
    )


def next_overdue_ns(topology: Topology, clock_ns: int) -> int | None:
    """Return the log time at which the next move becomes overdue, or None if there is none."""
    due = (move.started_ns + OVERDUE_SECONDS * NANOSECONDS for move in topology.moves.values())
    return min((at_ns for at_ns in due if at_ns > clock_ns), default=None)


def balance(topology: Topology, clock_ns: int) -> None:
    """Start the moves that empty draining groups and keep the others balanced. A group is the
    source of at most one move at a time, and the target of at most one.
    """
    while True:
        planned = _next_draining(topology) or _next_rebalancing(topology, clock_ns)
        if planned is None:
            return
        start_move(topology, *planned, clock_ns)


# The slots, their source and their target.
PlannedMove = tuple[tuple[Slot, ...], GroupId, GroupId]


def _expected(topology: Topology) -> dict[GroupId, int]:
    """Return the number of slots of each group after all moves are complete."""
    owned = topology.slot_counts()
    counts = {group: owned[group] for group in sorted(topology.groups)}
    for move in topology.moves.values():
        if move.can_abort:  # otherwise the table already shows where the slots end up
            counts[move.source] -= len(move.slots)
            counts[move.target] += len(move.slots)
    return counts


def _lightest(topology: Topology, counts: dict[GroupId, int]) -> GroupId | None:
    """Return the ready group with the fewest slots that is not already the target of a move."""
    receiving = {move.target for move in topology.moves.values()}
    ready = ready_groups(topology) - receiving
    return min(ready, key=lambda key: (counts[key], key), default=None)


def _choose_slots(topology: Topology, source: GroupId, count: int) -> tuple[Slot, ...]:
    """Return up to ``count`` slots of a group that are not moving, within the limit for a move."""
    moving = topology.moving_slots()
    idle = [slot for slot in topology.slots_of(source) if slot not in moving]
    return tuple(idle[: min(count, topology.settings.slots_per_move)])


def _next_draining(topology: Topology) -> PlannedMove | None:
    """Return the next move that takes slots from a draining group, if one can start now."""
    sending = {move.source for move in topology.moves.values()}
    target = _lightest(topology, _expected(topology))
    for group in topology.groups_in_order():
        if target is not None and not group.is_active and group.id not in sending:
            chosen = _choose_slots(topology, group.id, len(topology.slots))
            if chosen:
                return chosen, group.id, target
    return None


def _next_rebalancing(topology: Topology, clock_ns: int) -> PlannedMove | None:
    """Return the next rebalancing move, from a group above its share to one below it.

    Groups at their share take no part, so that slots never travel through a third group. Groups in
    an overdue move take no part either, or all others would wait for them.
    """
    if not topology.settings.balanced:
        return None
    counts = _expected(topology)
    target = _lightest(topology, counts)
    sending = {move.source for move in topology.moves.values()}
    active = [group.id for group in topology.groups_in_order() if group.is_active]
    possible_sources = [group for group in active if group not in sending]
    if target is None or not possible_sources:
        return None
    source = min(possible_sources, key=lambda key: (-counts[key], key))
    overdue = [topology.moves[move] for move in overdue_moves(topology, clock_ns)]
    blocked = {group for move in overdue for group in (move.source, move.target)}
    # A group's share is the average over these groups. The source must be above it, and the target
    # below it.
    unblocked = (ready_groups(topology) | sending) - blocked
    participants = (unblocked | {source}) & set(active)
    total = sum(counts[group] for group in participants)
    is_source_above = counts[source] * len(participants) > total
    is_target_below = counts[target] * len(participants) < total
    if not (is_source_above and is_target_below):
        return None
    # The slots of a draining group even out the others, so smaller differences are left to that.
    is_any_draining = len(active) < len(topology.groups)
    tolerated = topology.settings.slots_per_move if is_any_draining else 1
    if counts[source] - counts[target] <= tolerated:
        return None
    share = total // len(participants)
    surplus = counts[source] - share
    shortfall = max(share - counts[target], 1)  # at least 1, because the share is rounded down
    chosen = _choose_slots(topology, source, min(surplus, shortfall))
    return (chosen, source, target) if chosen else None
