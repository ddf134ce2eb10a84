"""Moves hash slots between two groups. Each group applies its own side of the protocol.

To move slots, the *source* group freezes them, the *target* group imports their rows and activates
them, and the source deletes its copy. The groups share no log, so a *coordinator* proposes each
transition:

```
source   SERVED --freeze--> LEAVING --forget--> AWAY        (rows are deleted in batches)
                            LEAVING --release--> SERVED     (the move was aborted)
target   AWAY --expect--> ARRIVING --activate--> SERVED     (after the last page)
                          ARRIVING --release--> AWAY        (imported rows are deleted in batches)
```

No group serves slots that are ``LEAVING`` or ``ARRIVING``. Their open runs are frozen in both
groups: they have no owner, and nothing in them falls due.

A freeze would cut off the steps in progress. So the source first gives them time to finish, while
it still serves the slots (``machine.owners.handover``). It leaves out the ``busy_slots``, which the
coordinator turns into another move.

The coordinator of a move decides only once between activation and release. It proposes a transition
only after the previous one is visible in the state of its group. Duplicates and late operations are
harmless, because a slot remembers the number of its last move and accepts only higher ones.

A move treats each kind of state differently:

- **Rows** are copied in pages. Each page names the progress that precedes it, so it is valid only
  as the next page, and any node of the source can continue the copy. The rows go directly into
  their tables, and are hidden while their slot is ``ARRIVING``. The cost of activation therefore
  depends only on the number of open runs.
- **Sessions** are copied completely, after the rows. Without its reply, a request could be applied
  twice. A session's floor is the sequence number below which it refuses requests. Without it, a
  late duplicate would look new. Merging takes the higher floor and the union of the replies, so
  extra entries are harmless even if the move is aborted.
- **Due times** stay the same, and fire by the log time of the serving group. The target's clock is
  not adjusted, because its own timers would then fire early. Instead, each run remembers the
  source's time at the freeze (``floor_ns``, unrelated to a session's floor), and its history is
  never dated before that time.
- **History rows** from another group have log index -1, so they have no position among this group's
  events.

Some state belongs to a group rather than to a slot. A new group gets it in these ways:

- ``declarations`` of queues and schedules are copied last, in every move (``Declarations.adopt``).
- ``sessions`` and ``session_replies`` are copied as described above.
- ``nodes``, ``node_fields``, ``apps``, ``retentions``, ``failure_handlers`` and ``full_disks``
  describe the group's own members, which report them. The source sends no page before a member has
  reported its app.
- ``meta`` and ``level`` have the group's clock and level. Its leader sets both, and pages wait for
  the level too.
- ``task_patterns`` start empty. Its members declare them as they execute tasks.
- ``voters``, ``slots`` and ``moves`` follow from the group's own log.
- ``remains``, ``lane_sweep``, ``wake_pace``, ``wake_outages`` and ``check_progress`` track the
  group's background work, and start empty.
- ``imports`` lists unfinished imports of runs. The client begins such an import again.

**Rejected alternatives.**

- *Importing rows into separate tables.* Activation would have to copy them all in one entry.
- *Moving only the replies of the moved slots.* Replies would need to know their slot, and all
  floors must be copied anyway.
- *Evicting frozen runs from memory.* An aborted move would have to read all their rows again.
"""

import enum
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from operator import attrgetter
from types import MappingProxyType
from typing import Any, Final, assert_never

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.identity import GroupId, RunId, SessionId, Slot
from flowactor.levels import MOVED_DECLARATIONS, PATIENT_HANDOVERS, TIMEOUT_CLEANUP
from flowactor.limits import MOVE_PAGE_BYTES_MAX, MOVE_PAGE_ROWS_MAX, MOVE_RUNS_MAX, SLOTS
from flowactor.machine.clients.cluster_variables import Variables
from flowactor.machine.clients.sessions import SESSIONS, Sessions
from flowactor.machine.forks.imports import Imports
from flowactor.machine.history import ELSEWHERE, HISTORY
from flowactor.machine.live_state import LiveState
from flowactor.machine.messages.lanes import LANES
from flowactor.machine.migration.busy_slots import free_slots
from flowactor.machine.migration.delays import end_delay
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
from flowactor.machine.migration.rows import (
    RowCursor,
    copies,
    count_contents,
    count_runs,
    deletions,
)
from flowactor.machine.migration.slots import SlotPlacement, SlotPlacements, SlotState
from flowactor.machine.notices import MoveWentOn, SlotsLeft
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.queues.declarations import DECLARATIONS, Declarations
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.schema import declare_table
from flowactor.machine.rows.tables import RUNS
from flowactor.machine.state import RunState
from flowactor.ports import RowWrite

NOTHING_YET: Final = CopyProgress()

_AT_REST: Final = (SlotState.SERVED, SlotState.AWAY)

_SESSIONS: Final = 2
"""The ``kind`` of sessions in a ``RowCursor``. They are copied after all slots. Their slot number
is ``SLOTS``, so this cannot be confused with the kinds of a real slot.
"""
_DECLARATIONS: Final = 3
"""The ``kind`` of declarations, which have the same slot number and follow the sessions."""

MOVES: Final = declare_table(
    "moves",
    (("move", "INTEGER"),),
    (
        ("phase", "TEXT"),
        ("source", "INTEGER"),
        ("target", "INTEGER"),
        ("slots", "BLOB"),
        ("clock_ns", "INTEGER"),
        ("progress", "BLOB"),
    ),
    order=6,
)


class MigrationPhase(enum.Enum):
    """A group's phase in a move. Rows contain ``WAITING``, ``FINISHING``, ``LEAVING``,
    ``ARRIVING`` and ``FORGETTING``; the others are derived.
    """

    NONE = "none"
    """The group has not begun the move."""
    WAITING = "waiting"
    """The source serves the slots as usual, because all of them are busy. Since level 13."""
    FINISHING = "finishing"
    """The source still serves the slots, and waits for the steps in progress. Since level 10."""
    LEAVING = "leaving"
    """The source has frozen the slots."""
    ARRIVING = "arriving"
    """The target expects pages, or has imported some."""
    ARRIVED = "arrived"
    """The target has imported all pages."""
    FORGETTING = "forgetting"
    """The group deletes rows of slots that it does not serve."""
    OVER = "over"
    """The group has finished the move and will never begin it again."""

    @property
    def is_before_freeze(self) -> bool:
        """True if the source has begun the move, but still serves the slots."""
        return self in (MigrationPhase.WAITING, MigrationPhase.FINISHING)


@frozen
class SlotMigration:
    """An unfinished move in this group. ``clock_ns`` is the log time at its beginning. ``progress``
    tracks the import or the deletion.
    """

    move: int
    phase: MigrationPhase
    source: GroupId
    target: GroupId
    slots: tuple[Slot, ...]
    clock_ns: int
    progress: CopyProgress = NOTHING_YET


class SlotMigrations:
    """The unfinished moves of one group. The method for each operation returns the reason for
    refusing it, or an empty string.

    Args:
        prepare: makes all applied changes readable through ``rows``.

    Attributes:
        finishing_slots: the slots of the moves that wait for steps to finish.
    """

    finishing_slots: frozenset[Slot]

    def __init__(
        self,
        rows: RowOverlay,
        *,
        slots: SlotPlacements,
        live: LiveState,
        ownership: Ownership,
        sessions: Sessions,
        variables: Variables,
        imports: Imports,
        declarations: Declarations,
        prepare: Callable[[], None],
    ) -> None:
        self._rows = rows
        self._slots = slots
        self._live = live
        self._ownership = ownership
        self._sessions = sessions
        self._imports = imports
        self._declarations = declarations
        self._variables = variables
        self._prepare = prepare
        self._moves: dict[int, SlotMigration] = {}
        # The moves that have changed since ``take_writes``, and whether each had a row then.
        self._touched: dict[int, bool] = {}
        for move, *values in rows.scan(MOVES.name):
            self._moves[move] = _from_values(move, tuple(values))
        self.moves: Mapping[int, SlotMigration] = MappingProxyType(self._moves)
        self._find_finishing_slots()

    def phase(self, number: int, slots: Sequence[Slot]) -> MigrationPhase:
        """This group's phase in the move ``number`` of these slots."""
        move = self._moves.get(number)
        if move is None:
            # A slot's ``move`` is the number of its last move.
            is_over = self._slots[slots[0]].move >= number
            return MigrationPhase.OVER if is_over else MigrationPhase.NONE
        if move.phase is MigrationPhase.ARRIVING and move.progress.complete:
            return MigrationPhase.ARRIVED
        return move.phase

    def copied(self, number: int) -> CopyProgress | None:
        """How much of a move was imported; None if this group does not expect it."""
        move = self._moves.get(number)
        return None if move is None or move.phase is not MigrationPhase.ARRIVING else move.progress

    def perform(self, operation: MoveOperation) -> None:
        """Apply or refuse an operation. Repeating one changes nothing."""
        match operation:
            case FreezeSlots():
                refusal = self._freeze(operation)
            case ExpectSlots():
                refusal = self._expect(operation)
            case ImportRows():
                refusal = self._import(operation)
            case ActivateSlots(move):
                refusal = self._activate(self._moves.get(move))
            case ReleaseMove():
                refusal = self._release(operation)
            case ForgetSlots(move):
                refusal = self._forget(self._moves.get(move))
            case _:
                assert_never(operation)
        if refusal:
            name = type(operation).__name__
            self._live.refuse("", name, f"move {operation.move}: {refusal}")

    # -- the source -------------------------------------------------------------------------------

    def _freeze(self, operation: FreezeSlots) -> str:
        """Freeze the slots, unless steps are still executing. In that case the move is ``WAITING``
        or ``FINISHING``, and a repeated operation continues it. So an empty result means only that
        the operation is not refused.
        """
        move = self._moves.get(operation.move)
        if move is None or not move.phase.is_before_freeze:
            if refusal := self._why_not_begin(operation, SlotState.SERVED):
                return refusal
            if operation.patience_ns and self._has_runs_due_before_restore():
                return "dormant runs that were due before the restore have not woken yet"
            move = self._new_move(operation, MigrationPhase.WAITING)
        if move.phase is MigrationPhase.FINISHING:
            is_overdue = self._live.clock_ns >= move.clock_ns + operation.patience_ns
            if is_overdue or self.may_freeze(move.slots):
                self._freeze_undelayed(move)
            return ""
        slots = move.slots
        if operation.patience_ns and self._live.level >= PATIENT_HANDOVERS:
            slots = free_slots(self._live, slots, move.clock_ns)
        if not slots:
            self._put(move)
        elif operation.patience_ns and not self.may_freeze(slots):
            self._finish_steps(move, slots)
        else:
            self._stop_serving(move, slots)
        return ""

    def _has_runs_due_before_restore(self) -> bool:
        """True while a dormant run may have expired before a restore. Only this group knows when
        it was restored, so another group would let that run compensate (``run_timeouts``).
        """
        due_ns = self._live.dormant.wake_times.next_ns
        if self._live.level < TIMEOUT_CLEANUP or due_ns is None or due_ns > self._live.clock_ns:
            return False
        return self._ownership.precedes_restore(due_ns)

    def _freeze_undelayed(self, move: SlotMigration) -> None:
        """End the phase ``FINISHING``. If owners have delayed all slots, the move waits again."""
        if slots := free_slots(self._live, move.slots, None):
            self._stop_serving(move, slots)
        else:
            self._put(evolve(move, phase=MigrationPhase.WAITING, clock_ns=self._live.clock_ns))
            self._continue_steps(move.slots)

    def catch_slot(self, slot: Slot) -> None:
        """Let a waiting move take this slot if it is free, together with its other free slots."""
        for move in list(self._moves.values()):
            if move.phase is MigrationPhase.WAITING and slot in move.slots:
                slots = free_slots(self._live, move.slots, move.clock_ns)
                if slot in slots:
                    self._finish_steps(move, slots)

    def catch_free_slots(self) -> None:
        """End a log entry: let a waiting move take the slots that are free, before the attempts
        that begin with this entry make them busy again. One step often follows the other at once.
        """
        for move in [move for move in self._moves.values() if move.phase is MigrationPhase.WAITING]:
            runs = (self._live.open.get(run_id) for run_id, _ in self._live.steps.begun)
            if any(run is not None and run.slot in move.slots for run in runs) and (
                slots := free_slots(self._live, move.slots, move.clock_ns)
            ):
                self._finish_steps(move, slots)

    def _finish_steps(self, move: SlotMigration, slots: tuple[Slot, ...]) -> None:
        """Limit the move to these slots, and tell their owners to begin no further attempt."""
        self._narrow(move, slots, MigrationPhase.FINISHING)
        for run in self._runs_in(self._live.open, slots):
            if run.steps:
                self._live.steps.notify_owner(run)

    def _stop_serving(self, move: SlotMigration, slots: tuple[Slot, ...]) -> None:
        """Limit the move to these slots, and freeze them."""
        self._slots.put(slots, SlotPlacement(SlotState.LEAVING, move.move, move.target))
        self._narrow(move, slots, MigrationPhase.LEAVING)
        for run in self._runs_in(self._live.open, slots):
            end_delay(self._live, run)
            self._live.freeze_run(run)
        # These three cache due times for the served slots only, which have just changed.
        self._live.retention.expiries.load()
        self._live.signal_ids.load()
        self._live.dormant.load()
        self._live.outbox.freeze(frozenset(slots))
        self._live.notices += [SlotsLeft(slots), MoveWentOn(move.move)]

    def _narrow(self, move: SlotMigration, slots: tuple[Slot, ...], phase: MigrationPhase) -> None:
        """Enter a phase with only these slots. The runs of the move's other slots continue."""
        self._put(evolve(move, phase=phase, slots=slots, clock_ns=self._live.clock_ns))
        if left_out := sorted(set(move.slots).difference(slots)):
            self._give_up_slots(left_out)

    def may_freeze(self, slots: Sequence[Slot]) -> bool:
        """True if freezing these slots would cut off no step."""
        moving = frozenset(slots)
        steps = self._live.steps
        runs = self._live.open.values()
        return not any(
            run.steps and run.slot in moving and steps.may_be_executing(run) for run in runs
        )

    def freezable(self, slots: Sequence[Slot]) -> int:
        """How many of these slots, from the first on, one move may freeze. It is at least one."""
        self._prepare()
        room = MOVE_RUNS_MAX
        for count, slot in enumerate(slots):
            room -= count_contents(self._rows, slot, room + 1)
            if room < 0:
                return max(count, 1)
        return len(slots)

    def frozen_runs(self) -> int:
        """How many open and closed runs this group has frozen for a move to another group."""
        leaving = [move for move in self._moves.values() if move.phase is MigrationPhase.LEAVING]
        if leaving:
            self._prepare()
        return sum(count_runs(self._rows, slot) for move in leaving for slot in move.slots)

    def page(self, number: int, after: CopyProgress) -> ImportRows | None:
        """The page that follows ``after``, with as many rows as fit. None if everything was copied,
        or the slots are not leaving.
        """
        move = self._moves.get(number)
        if move is None or move.phase is not MigrationPhase.LEAVING or after.complete:
            return None
        self._prepare()
        rows: list[bytes] = []
        cursor = after.place
        complete = True
        bytes_left = MOVE_PAGE_BYTES_MAX
        for row_cursor, row in self._contents(move, after.place):
            encoded = records.encode_plain((row.table, row.key, row.values))
            bytes_left -= len(encoded)
            # A page takes at least one row, however large, so that the copy always advances.
            if rows and (bytes_left < 0 or len(rows) >= MOVE_PAGE_ROWS_MAX):
                complete = False
                break
            rows.append(encoded)
            cursor = records.encode_plain(row_cursor)
        check = page_check(after, tuple(rows), cursor, complete)
        progress = CopyProgress(after.pages + 1, cursor, check, complete)
        return ImportRows(number, after, tuple(rows), progress)

    def _contents(self, move: SlotMigration, after: bytes) -> Iterator[tuple[RowCursor, RowWrite]]:
        """All rows that move. Sessions and declarations come last: they keep changing in the
        source, and the copy must not be older than the freeze.

        Each row comes with its ``RowCursor``, from which the copy can continue. It is the
        tuple ``(slot, kind, name, part, number)``. For a session, the name is the session's id, and
        the number is a sequence number. ``after`` is the encoded cursor of the last row that was
        copied.
        """
        start: RowCursor = records.decode_plain(after) if after else ()
        if start < (SLOTS, _DECLARATIONS):
            yield from copies(self._rows, move.slots, start)
            yield from self._session_rows(move, start)
        if self._live.level >= MOVED_DECLARATIONS:
            yield from self._declaration_rows(start)

    def _declaration_rows(self, start: RowCursor) -> Iterator[tuple[RowCursor, RowWrite]]:
        for actor, declaration in sorted(self._declarations.known.items()):
            if (cursor := (SLOTS, _DECLARATIONS, actor)) > start:
                yield cursor, RowWrite(DECLARATIONS.name, (actor,), (records.encode(declaration),))

    def _session_rows(
        self, move: SlotMigration, start: RowCursor
    ) -> Iterator[tuple[RowCursor, RowWrite]]:
        # Sessions use the slot number SLOTS, which sorts after all real slots. If the last page
        # ended among them, continue from its session and sequence number.
        exported: tuple[Any, ...] = ()
        if start[:1] == (SLOTS,):
            _, _, last_session, _, last_sequence = start
            exported = (last_session, last_sequence)
        for session, sequence, values in self._sessions.export(move.clock_ns, exported):
            cursor = (SLOTS, _SESSIONS, session, 0, sequence)
            yield cursor, RowWrite(SESSIONS.name, (session, sequence), values)

    # -- the target -------------------------------------------------------------------------------

    def _expect(self, operation: ExpectSlots) -> str:
        if refusal := self._why_not_begin(operation, SlotState.AWAY):
            return refusal
        move = self._new_move(operation, MigrationPhase.ARRIVING)
        self._slots.put(move.slots, SlotPlacement(SlotState.ARRIVING, move.move, move.target))
        self._put(move)
        self._live.notices.append(MoveWentOn(operation.move))
        return ""

    def _import(self, operation: ImportRows) -> str:
        """Import a page if it is the next one. The operation names the progress that it must follow
        (``after``), and the progress once it is imported (``then``).
        """
        move = self._moves.get(operation.move)
        previous = operation.after
        reached = operation.then
        if move is None or move.phase is not MigrationPhase.ARRIVING:
            return "this group does not expect its slots"
        if previous != move.progress:
            if reached.pages <= move.progress.pages:
                return ""  # a repeated page
            return f"it follows page {previous.pages}, the last one here is {move.progress.pages}"
        if reached.check != page_check(previous, operation.rows, reached.place, reached.complete):
            return f"page {reached.pages} is damaged"
        rows = [records.decode_plain(row) for row in operation.rows]
        for row in rows:
            self._import_row(*row)
        if any(table == DECLARATIONS.name for table, _, _ in rows):
            self._declarations.follow_apps()  # a deploy may have overtaken the page
        # The digest by which replicas are compared must cover the imported rows too.
        self._live.journal.fold(reached.check)
        self._put(evolve(move, progress=reached))
        if reached.complete:
            self._live.notices.append(MoveWentOn(move.move))
        return ""

    def _import_row(self, table: str, key: tuple[Any, ...], values: tuple[Any, ...]) -> None:
        if table == SESSIONS.name:
            session, sequence = key
            self._sessions.import_row(SessionId(session), sequence, values, self._live.clock_ns)
            return
        if table == DECLARATIONS.name:
            self._declarations.adopt(records.decode(values[0]))
            return
        if table == HISTORY.name:
            # Replace the log index and the ordinal, which refer to the source's log.
            values = (ELSEWHERE, 0, *values[2:])
        elif table == RUNS.name:
            # Delete any stale rows of this run, so that they do not mix with the arriving ones.
            self._imports.make_room(*key)
        elif table == LANES.name:
            # A lane of messages stores when it was last used. Restamp it by this group's clock.
            values = self._live.lanes.used(values, self._live.clock_ns)
        self._live.import_row(table, key, values)
        self._rows.add((RowWrite(table, key, values),))

    def _activate(self, move: SlotMigration | None) -> str:
        if move is None or move.phase is not MigrationPhase.ARRIVING:
            return "this group does not expect its slots"
        if not move.progress.complete:
            return f"only {move.progress.pages} pages have arrived, not all"
        # The imported rows may have outdated the cached versions of cluster variables.
        self._variables.forget_versions()
        self._serve(move)
        return ""

    # -- the end ----------------------------------------------------------------------------------

    def _release(self, operation: ReleaseMove) -> str:
        """Abort a move, by undoing whatever this group has done for it so far."""
        move = self._moves.get(operation.move)
        if move is None:
            self._prevent(operation)
        elif move.phase.is_before_freeze:
            self._end(move)
            self._prevent(operation)
            self._give_up_slots(move.slots)
        elif move.phase is MigrationPhase.LEAVING:
            self._serve(move)
        elif move.phase is MigrationPhase.ARRIVING:
            self._leave(move, move.source)
        else:
            return "its slots have already been given away"
        return ""

    def _give_up_slots(self, slots: Sequence[Slot]) -> None:
        """Let all runs continue in slots that their move will not freeze after all."""
        for run in self._runs_in(self._live.open, slots):
            end_delay(self._live, run)
        self._continue_steps(slots)

    def _continue_steps(self, slots: Sequence[Slot]) -> None:
        """Begin the attempts that have waited for a freeze which is now aborted or postponed.

        A step ``is_released`` if its attempt waits for the run's next owner. It can begin only
        after an owner has been assigned again.
        """
        steps = self._live.steps
        for run in self._runs_in(self._live.open, slots):
            if run.owner and any(steps.is_released(run, key) for key in run.steps):
                self._ownership.assign_owner(run)
            elif run.steps:
                steps.notify_owner(run)

    def _prevent(self, operation: ReleaseMove) -> None:
        """Ensure that a move which has not begun in this group never will.

        The slots get the move's number, so ``_why_not_begin`` refuses a delayed first operation.
        """
        for placement, slots in self._placements_of(operation.slots).items():
            if placement.move < operation.move and placement.state in _AT_REST:
                self._slots.put(slots, evolve(placement, move=operation.move))

    def _forget(self, move: SlotMigration | None) -> str:
        """Delete the next batch of rows that this group no longer serves. The last batch ends the
        move.
        """
        if move is None:
            return "this group has no rows of it"
        if move.phase is MigrationPhase.ARRIVING:
            return "it can still be activated"
        if move.phase.is_before_freeze:
            return "its slots have not been frozen"
        if move.phase is MigrationPhase.LEAVING:
            move = self._leave(move, move.target)
        self._prepare()
        cursor = move.progress.place
        start: RowCursor = records.decode_plain(cursor) if cursor else ()
        batch = list(islice(deletions(self._rows, move.slots, start), MOVE_PAGE_ROWS_MAX))
        self._rows.add(row for _, row in batch)
        if len(batch) < MOVE_PAGE_ROWS_MAX:
            self._end(move)
        else:
            last_cursor, _ = batch[-1]
            reached = records.encode_plain(last_cursor)
            self._put(evolve(move, progress=CopyProgress(move.progress.pages + 1, reached)))
        return ""

    def _serve(self, move: SlotMigration) -> None:
        """Serve these slots from now on. Everything that fell due during the move is due now."""
        self._slots.put(move.slots, SlotPlacement(SlotState.SERVED, move.move))
        for run in self._runs_in(self._live.frozen, move.slots):
            self._live.unfreeze_run(run)
            self._ownership.assign_owner(run)
        self._live.retention.expiries.load()
        self._live.signal_ids.load()
        self._live.dormant.load()
        self._live.outbox.serve(frozenset(move.slots), self._live.clock_ns)
        self._end(move)

    def _leave(self, move: SlotMigration, group: GroupId) -> SlotMigration:
        """Mark the slots as served by ``group``, and start to delete their rows."""
        self._prepare()  # the rows of runs that leave memory are not written yet
        self._slots.put(move.slots, SlotPlacement(SlotState.AWAY, move.move, group))
        self._live.drop_frozen(frozenset(move.slots))
        forgetting = evolve(move, phase=MigrationPhase.FORGETTING, progress=NOTHING_YET)
        self._put(forgetting)
        return forgetting

    # -- bookkeeping ------------------------------------------------------------------------------

    def _why_not_begin(self, operation: FreezeSlots | ExpectSlots, state: SlotState) -> str:
        """The reason why the move cannot begin in this group now; empty if it can."""
        number = operation.move
        if not operation.slots or not all(0 <= slot < SLOTS for slot in operation.slots):
            return "it names no slots, or invalid ones"
        for placement, slots in self._placements_of(operation.slots).items():
            if placement.move >= number or placement.state is not state:
                return f"slot {slots[0]} is {placement.state.value} since move {placement.move}"
        taken = {slot for move in self._moves.values() for slot in move.slots}
        if not taken.isdisjoint(operation.slots):
            return "rows of an earlier move are still being deleted"
        return ""

    def _placements_of(self, slots: Sequence[Slot]) -> dict[SlotPlacement, list[Slot]]:
        """Group the slots by their current placement. Invalid slot numbers are left out."""
        placements: dict[SlotPlacement, list[Slot]] = {}
        for slot in slots:
            if 0 <= slot < SLOTS:
                placements.setdefault(self._slots[slot], []).append(slot)
        return placements

    def _new_move(
        self, operation: FreezeSlots | ExpectSlots, phase: MigrationPhase
    ) -> SlotMigration:
        slots = tuple(sorted(operation.slots))
        return SlotMigration(
            operation.move, phase, operation.source, operation.target, slots, self._live.clock_ns
        )

    def _find_finishing_slots(self) -> None:
        moves = (move for move in self._moves.values() if move.phase is MigrationPhase.FINISHING)
        self.finishing_slots = frozenset(slot for move in moves for slot in move.slots)

    def _runs_in(self, runs: Mapping[RunId, RunState], slots: Sequence[Slot]) -> list[RunState]:
        """Return the runs in these slots, sorted so that all replicas handle them in one order."""
        moving = frozenset(slots)
        found = [run for run in runs.values() if run.slot in moving]
        return sorted(found, key=attrgetter("run_id"))

    def _put(self, move: SlotMigration) -> None:
        self._touched.setdefault(move.move, move.move in self._moves)
        self._moves[move.move] = move
        self._find_finishing_slots()

    def _end(self, move: SlotMigration) -> None:
        self._touched.setdefault(move.move, True)
        del self._moves[move.move]
        self._find_finishing_slots()
        self._live.notices.append(MoveWentOn(move.move))

    # -- rows and digest --------------------------------------------------------------------------

    def take_writes(self) -> Iterator[RowWrite]:
        for number, existed in self._touched.items():
            move = self._moves.get(number)
            if move is not None or existed:
                yield RowWrite(MOVES.name, (number,), None if move is None else _values(move))
        self._touched.clear()

    def digestible(self) -> list[Any]:
        """Plain values that are equal exactly if the unfinished moves are equal."""
        return [(number, _values(move)) for number, move in sorted(self._moves.items())]


def _values(move: SlotMigration) -> tuple[Any, ...]:
    """The value columns of ``moves``."""
    return (
        move.phase.value,
        move.source,
        move.target,
        records.encode_plain(move.slots),
        move.clock_ns,
        records.encode(move.progress),
    )


def _from_values(move: int, values: tuple[Any, ...]) -> SlotMigration:
    phase, source, target, slots, clock_ns, progress = values
    return SlotMigration(
        move,
        MigrationPhase(phase),
        GroupId(source),
        GroupId(target),
        records.decode_plain(slots),
        clock_ns,
        records.decode(progress),
    )
