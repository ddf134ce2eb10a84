"""Creates keyed actors at their first message, unloads them when idle, and wakes them again.

An actor is *active* while it is one of the open runs. Otherwise it is *idle*: it has no owner and
uses no memory on any node.

For example, the first signal to ``Account/ann`` calls ``create``. The owner runs the handler, and
its activation ends with an ``EndMessage``, whose changes ``advanced`` writes to the actor's rows.
The actor now rests: it is still in memory, with an idle timer running. If no message arrives in
time, ``fire_due`` unloads it. The next message calls ``wake``, and needs no replay, because the
state is in the rows.

A *deleted* actor has a ``closed_ns`` until it writes state again, and does not appear in lists. It
expires after it has been idle for as long as update answers are kept, unless it has failed
messages.

An actor is a run because runs already have owners, inboxes, steps, children and a dashboard page.
An idle actor keeps the status ``running``, which older clients understand. The time for which a
deleted actor remains keeps retried updates from taking effect twice. The actors behind queues and
schedules never expire. Since level 12, the actor of a debounce counts as deleted once it is idle
and all its runs have ended, because it then has nothing to remember.

**What a change must preserve.** Only an actor without a current message may rest. Rows are written
through ``_write`` or ``write_idle``, or a reminder would never fire.
"""

from collections.abc import Callable, Mapping
from hashlib import blake2b
from itertools import pairwise
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.record_layouts import record
from flowactor.identity import (
    ACTOR_VERSION,
    BUILT_IN_TYPES,
    DEBOUNCE_TYPE,
    QUEUE_TYPE,
    SCHEDULE_TYPE,
    NodeId,
    RunId,
    Slot,
    actor_of,
    slot_of,
)
from flowactor.levels import (
    DELTAS,
    EXPIRING_DEBOUNCES,
    EXPIRING_UPDATE_IDS,
    FAILED_MESSAGES,
    KEYED_ACTORS,
    LONG_LIVES,
    SEARCHABLE_CONTEXTS,
)
from flowactor.limits import (
    ACTOR_HISTORY_ROWS,
    ACTORS_RESTING_MAX,
    REMINDER_PAUSE_NS,
    REMINDERS_AT_ONCE_MAX,
)
from flowactor.machine.actors.failed_messages import FailedMessages
from flowactor.machine.actors.kept_checkpoints import inherit_checkpoints, with_checkpoints
from flowactor.machine.actors.reminders import Reminders
from flowactor.machine.actors.rows import PAST_ALL, REMINDER, ActorRows, reminder_key
from flowactor.machine.actors.state import ACTORS, ActorState
from flowactor.machine.commands import (
    AnswerUpdate,
    BeginMessage,
    CancelStep,
    CancelTimer,
    Command,
    EndMessage,
)
from flowactor.machine.events import (
    Reminder,
    RunEvent,
    UpdateReceived,
    handler_name,
    is_actor_message,
)
from flowactor.machine.execution.advance import apply_advance, commit_advance
from flowactor.machine.execution.timers import DueKind, DueQueue, earliest
from flowactor.machine.failures import Failure
from flowactor.machine.interaction.id_spans import id_span_ns
from flowactor.machine.live_state import LiveState
from flowactor.machine.migration.delays import end_delay
from flowactor.machine.migration.slots import SlotPlacements
from flowactor.machine.notices import ActorHandled, ActorIdled, ActorWoke
from flowactor.machine.operations import Advance, DeleteDebounces, InboxRef
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.queues.counts import SCHEDULE_COUNTS, SCHEDULE_PROBLEM, new_outcomes
from flowactor.machine.queues.watch import ADMITTED, BuiltInWatch
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import Filing
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.run_records import StoredTable
from flowactor.machine.rows.tables import INTEGER_MAX, WORKFLOWS
from flowactor.machine.state import Parking, RunState, RunSummary
from flowactor.machine.values.shared_values import block_start

IDLE: Final = "idle"
"""The ``reason`` of an idle actor."""
DELETED: Final = "deleted"
"""The ``reason`` that clients see for a deleted actor."""
NO_ACTOR_TYPE: Final = ", and no node has registered an actor type {!r}"
"""The end of a ``NotFound`` message for an id that looks like an actor id. The check of per-type
permissions relies on it.
"""
SKIPPED: Final = "flowactor.errors.WorkflowTerminated"
"""The error of a message that an operator has skipped."""


@record(605)
@frozen
class KeptAnswers:
    """The ids of the updates that one activation answered."""

    answered_ns: int
    ids: tuple[str, ...]


ACTOR_ANSWERS: Final = StoredTable[KeptAnswers]("actor_answers", order=37)
"""By number, in the order of the answers. Since level 8, the time of an answer is also stored under
its id, because a quiet actor deletes nothing.
"""
_BY_ID: Final = "id "


class KeyedActors:
    """The actors of a group.

    Attributes:
        rows: their attributes and reminders.
        failed: their failed messages.
        active: the active actors, read-only.
        active_queues: the workflow ids of the active actors of queues, read-only.
        on_change: is called with each actor whose messages have ended, and may have changed rows.
    """

    def __init__(
        self, rows: RowOverlay, slots: SlotPlacements, live: LiveState, ownership: Ownership
    ) -> None:
        self.rows: Final = ActorRows(rows, live.records)
        self.watch: Final = BuiltInWatch(rows, slots, self.rows)
        self.failed: Final = FailedMessages(rows, slots, live)
        self.active: Final[dict[RunId, ActorState]] = {}
        self.active_queues: Final[set[str]] = set()
        self.on_change: Callable[[RunId], None] = lambda _: None
        self._live: Final = live
        self._ownership: Final = ownership
        self._states: Final = live.records.table(ACTORS)
        self._answers: Final = live.records.table(ACTOR_ANSWERS)
        self.reminders: Final = Reminders(rows, slots)
        self._slots: Final = slots
        self._overlay: Final = rows
        # For each hash slot, whether this group served it at the last ``load``.
        self._served: list[bool] = []
        self.load()

    def load(self) -> None:
        """Find the active actors. Called at startup and whenever the served hash slots change."""
        served = self._slots.which_served()
        if served == self._served:
            return
        self._served = served
        self.reminders.load()
        self.watch.reset(self._live.clock_ns)
        self._resting = DueQueue()  # the idle timers of the resting actors
        self.active.clear()
        self.active_queues.clear()
        for run_id, run in self._live.open.items():
            if run.version == ACTOR_VERSION:
                self._keep(run_id, self._states.require(run_id))
            if run.workflow_type == QUEUE_TYPE:
                self.active_queues.add(run.workflow_id)

    def _keep(self, run_id: RunId, state: ActorState) -> None:
        """Update an active actor's state and its idle timer in memory."""
        if before := self.active.get(run_id):
            self._resting.discard((before.idle_at_ns, run_id, DueKind.IDLE, ()))
        self.active[run_id] = state
        if state.idle_at_ns:
            self._resting.add((state.idle_at_ns, run_id, DueKind.IDLE, ()))

    def _put(self, run: RunState, state: ActorState, *, rests: bool) -> None:
        """Store an actor's state. Restart its idle timer if it ``rests``, and otherwise stop the
        timer.
        """
        idle_at_ns = min(self._live.clock_ns + state.idle_ns, INTEGER_MAX) if rests else 0
        state = evolve(state, idle_at_ns=idle_at_ns)
        self._keep(run.run_id, state)
        self._states.put(run.run_id, "", state)

    # -- active and idle --------------------------------------------------------------------------

    def is_actor_id(self, workflow_id: str) -> bool:
        """True if the id begins with an actor type that a node has registered."""
        name, key = actor_of(workflow_id)
        if not key or self._live.level < KEYED_ACTORS:
            return False
        return any(node.has(name, ACTOR_VERSION) for node in self._ownership.deciding_nodes())

    def hint(self, workflow_id: str) -> str:
        """The suffix for a "not found" message, if the id looks like the id of an actor."""
        name, key = actor_of(workflow_id)
        if not key or self._live.level < KEYED_ACTORS or self.is_actor_id(workflow_id):
            return ""
        return NO_ACTOR_TYPE.format(name)

    def create(self, workflow_id: str, salt: str) -> RunState:
        """Open the run of a new actor. ``salt`` makes its run id harder to guess."""
        live = self._live
        (name, _) = actor_of(workflow_id)
        seed = records.encode_plain((workflow_id, salt, live.clock_ns, live.journal.chain))
        run_id = RunId(blake2b(seed, digest_size=16).hexdigest())
        run = RunState(workflow_id, run_id, name, ACTOR_VERSION, b"", live.clock_ns, live.clock_ns)
        run.owner = self._ownership.choose(name, ACTOR_VERSION)
        live.open_run(run)
        self.watch.created(run_id, workflow_id)
        return self._activated(run, ActorState())

    def wake(self, run_id: RunId) -> RunState:
        """Make an idle actor active."""
        run = self._live.load_run(run_id)
        run.reason = ""
        if run.closed_ns:
            # The actor was deleted, so cancel its expiry.
            self._live.retention.remove(run.slot, run_id, self._live.level)
        self._live.nodes.set_owner(run, self._ownership.choose(run.workflow_type, ACTOR_VERSION))
        self._live.notices.append(ActorWoke(run_id, run.owner))
        return self._activated(run, self._states.require(run_id))

    def _activated(self, run: RunState, state: ActorState) -> RunState:
        """Register a new or woken actor as active, and park it if no node can run it."""
        self._put(run, state, rests=True)  # in case no message follows
        if run.workflow_type == QUEUE_TYPE:
            self.active_queues.add(run.workflow_id)
        if not run.owner:
            self._ownership.assign_owner(run)  # parks it
        return run

    @property
    def next_due_ns(self) -> int | None:
        """The time at which the next reminder falls due, or the next actor becomes idle."""
        due_ns = self.reminders.next_ns
        clock_ns = self._live.clock_ns
        if due_ns is not None and due_ns <= clock_ns:
            # ``fire_due`` has left some reminders. Pause, so that they do not crowd out other work.
            due_ns = clock_ns + REMINDER_PAUSE_NS
        return earliest(self._resting.next_ns, due_ns)

    def fire_due(self) -> None:
        """Deliver the first reminders that are due, and let actors become idle."""
        live = self._live
        resting = self._resting
        reminders_left = REMINDERS_AT_ONCE_MAX
        while reminders_left and (reminder := self.reminders.pop(live.clock_ns)):
            reminders_left -= 1
            run_id, key = reminder
            run = live.open.get(run_id) or self.wake(run_id)
            # ``pop`` has removed only the index entry. The actor's own row still has the reminder.
            live.enqueue(run, records.decode(self.rows.get(run_id, key)))
        while self.active:
            # If too many actors rest, those whose timers end first become idle early.
            is_crowded = len(resting) > ACTORS_RESTING_MAX
            due = resting.pop(INTEGER_MAX if is_crowded else live.clock_ns)
            if not due:
                break
            _, resting_id, _, _ = due
            run = live.open[resting_id]
            self._put(run, self.active[run.run_id], rests=False)
            if self._may_idle(run):
                self._idle(run)

    def _may_idle(self, run: RunState) -> bool:
        """True if the actor has no work left. Otherwise it rests again after its last message."""
        return not run.inbox and self.is_between_messages(run)

    def is_between_messages(self, run: RunState) -> bool:
        """True if nothing but its inbox keeps an active actor from becoming idle."""
        run_id = run.run_id
        is_clearing = run_id in self.rows.cleared.by_run or run_id in self.failed.backlogs
        return not (self.active[run_id].current or self._live.hold_of(run_id) or is_clearing)

    def take_over(self, run: RunState) -> None:
        """Empty the inbox of an actor that ``is_between_messages``, and make the actor idle. The
        caller has handled these messages.
        """
        self._live.inbox.clear(run)
        self._put(run, self._trim(run, self.active[run.run_id], run.history_length), rests=False)
        self._idle(run)

    def write_idle(self, run: RunState | RunSummary, writes: Mapping[bytes, bytes]) -> None:
        """Change the rows of an idle actor. No history row has these changes, so they are added to
        the digest by which replicas are compared.
        """
        for key in [key for key in writes if key.startswith(REMINDER)]:
            self._index_reminder(run, key, writes[key])
        self.rows.put_idle(run.run_id, writes)
        self._live.journal.fold(b"".join([*writes, *writes.values()]))

    def resumed(self, run: RunState) -> None:
        """Restart the idle timer after a pause, clearing or backlog, in case no message follows."""
        if state := self.active.get(run.run_id):
            self._put(run, state, rests=state.current is None)

    def _idle(self, run: RunState) -> None:
        """Unload an actor. The new epoch rejects any late activation from its former owner."""
        del self.active[run.run_id]
        self.active_queues.discard(run.workflow_id)
        end_delay(self._live, run)
        self._live.nodes.set_owner(run, NodeId(0))
        # ``suspicion`` measures how likely it is that the actor's code has crashed a node.
        self._live.suspicion.set(run, 0)
        run.status, run.parking, run.reason = RunStatus.RUNNING, Parking.NOT, IDLE
        run.epoch += 1
        if self.is_spent(run):
            for key, _ in list(self.rows.between(run.run_id, b"", PAST_ALL)):
                self._write(run, key, b"")
            run.closed_ns = self._live.clock_ns
            self._live.retention.remove(run.slot, run.run_id, self._live.level)
        if run.closed_ns and self._may_expire(run):
            self._live.retention.expire(run, Filing(), self._live.clock_ns + self._answer_ns(run))
        self._live.unload_run(run)
        self._live.notices.append(ActorIdled(run.run_id, run.epoch))

    def is_spent(self, run: RunState | RunSummary) -> bool:
        """True for the actor of a debounce whose runs have all ended, until it is deleted."""
        is_debounce = run.workflow_type == DEBOUNCE_TYPE and self._live.level >= EXPIRING_DEBOUNCES
        return is_debounce and not run.closed_ns and self._may_expire(run)

    def debounces(self, slot: Slot, start: str, limit: int) -> list[str]:
        """The ids of the first stored debounce actors in a hash slot, from the id ``start`` on."""
        prefix = f"{DEBOUNCE_TYPE}/"
        page = self._overlay.page(WORKFLOWS.name, (slot,), max(start, prefix), 1)
        if page and page[0][1].startswith(prefix):  # most slots have none, and cost one row
            page = self._overlay.page(WORKFLOWS.name, (slot,), page[0][1], limit)
        return [workflow_id for _, workflow_id, _ in page if workflow_id.startswith(prefix)]

    def delete_spent(self, operation: DeleteDebounces) -> None:
        """Delete the actors of debounces that became idle below level 12."""
        for workflow_id in operation.workflow_ids:
            idle = None if self._slots.elsewhere(workflow_id) else self._live.find(workflow_id, "")
            if isinstance(idle, RunSummary) and self.is_spent(idle):
                run = self.wake(idle.run_id)
                self._put(run, self.active[run.run_id], rests=False)
                self._idle(run)

    def _may_expire(self, run: RunState | RunSummary) -> bool:
        """True if a deleted actor has neither children nor failed messages left."""
        children = self._live.outbox.relations.of((slot_of(run.workflow_id), run.run_id)).children
        return not (children or self.failed.count(run.run_id))

    # -- messages ---------------------------------------------------------------------------------

    def apply(self, advance: Advance, kept: bytes | None) -> None:
        """Apply or refuse an activation like ``apply_advance``, and then store the actor's changes
        and failed messages. ``kept`` is the encoded activation, if its bytes are available.
        """
        run = self._live.open[advance.run_id]
        failed = self._failed_in(run, advance)  # before the activation takes them from the inbox
        # The result is the number of the new history row, or 0 if the activation was refused.
        if row := apply_advance(self._live, advance, kept):
            self.advanced(advance, row)
            for event, end in failed:
                self.failed.keep(run, event, end)

    def _failed_in(self, run: RunState, advance: Advance) -> list[tuple[RunEvent, EndMessage]]:
        """The messages that fail in an activation and have no caller to receive the error."""
        failed: list[tuple[RunEvent, EndMessage]] = []
        current = self.active[run.run_id].current
        if self._live.level < FAILED_MESSAGES:
            return failed
        for end in advance.commands:
            if isinstance(end, EndMessage) and end.failure is not None:
                event = self._live.inbox.event(run, end.number) if end.number in run.inbox else None
                # A message that began in an earlier activation has already left the inbox.
                if current is not None and current.number == end.number:
                    event = current.event
                if event is not None:  # otherwise the activation is stale, and will be refused
                    failed.append((event, with_checkpoints(self._live, run, end)))
        return failed

    def advanced(self, advance: Advance, row: int) -> None:
        """Store the changes made by the messages of the activation in history row ``row``."""
        run = self._live.open[advance.run_id]
        state = self.active[advance.run_id]
        ends = [command for command in advance.commands if isinstance(command, EndMessage)]
        for end in ends:
            self._change(run, end)
        if ends:
            self.on_change(run.run_id)
            state = evolve(state, current=None, current_row=0, idle_ns=ends[-1].idle_ns)
            state = self._trim(run, self._note_answers(advance, state), row)
        for before, command in pairwise((None, *advance.commands)):
            if isinstance(command, BeginMessage):
                state = evolve(state, current=command, current_row=row)
                inherit_checkpoints(self._live, run, command)
            elif isinstance(command, EndMessage):
                # The error of an update is in its answer, which directly precedes its end.
                failure = (before if isinstance(before, AnswerUpdate) else command).failure
                outcome = "completed" if failure is None else "failed"
                self._live.notices.append(ActorHandled(run.workflow_type, outcome))
        if state.current is not None:
            run.closed_ns = 0  # an actor with a message in progress does not count as deleted
        # ``current_row`` is where that message began, or 0. An activation that only continues an
        # earlier message leaves the state as it is.
        if ends or state.current_row in (0, row):
            self._put(run, state, rests=state.current is None)

    def _change(self, run: RunState, end: EndMessage) -> None:
        """Apply the changes of one message to the actor's rows. Clearing the empty prefix deletes
        the whole actor.
        """
        if end.writes:
            run.closed_ns = 0
        for prefix in end.cleared:
            if self._live.level >= LONG_LIVES:
                self.rows.clear_large(run.run_id, prefix, self._live.batch_rows)
                if not prefix and run.workflow_type not in BUILT_IN_TYPES:
                    run.closed_ns = self._live.clock_ns
                    if self._live.level >= SEARCHABLE_CONTEXTS:
                        self._live.retention.remove(run.slot, run.run_id, self._live.level)
            # Delete the rows that ``clear_large`` has not hidden.
            for key in [key for key, _ in self.rows.between(run.run_id, prefix, prefix + PAST_ALL)]:
                self._write(run, key, b"")
        for key, value in end.writes:
            self._write(run, key, value)
        if end.attributes and not run.closed_ns:
            known = dict((self._live.retention.filing_of(run.run_id) or Filing()).attributes)
            new = tuple((name, value) for name, value in end.attributes if name not in known)
            if new:
                self._live.retention.set_attributes(run, new)

    def _write(self, run: RunState, key: bytes, value: bytes) -> None:
        """Write one row, or delete it if ``value`` is empty. Keep the index of reminders and the
        statistics of built-in actors current.
        """
        if key.startswith(REMINDER):
            self._index_reminder(run, key, value)
        elif key == SCHEDULE_COUNTS and run.workflow_type == SCHEDULE_TYPE:
            _, name = actor_of(run.workflow_id)
            for what, count in new_outcomes(self.rows.get(run.run_id, key), value):
                self._live.records.tally["schedule_times", name, what] += count
                if count and what in ("refused", "skipped"):
                    self.watch.started_no_run(run.run_id, name)
        elif key == SCHEDULE_PROBLEM and run.workflow_type == SCHEDULE_TYPE:
            self.watch.started_no_run(run.run_id, actor_of(run.workflow_id)[1])
        elif run.workflow_type == QUEUE_TYPE and value and key.startswith(ADMITTED):
            self.watch.admitted(run.run_id, self._live.clock_ns)
        self.rows.put(run.run_id, key, value)

    def _index_reminder(self, run: RunState | RunSummary, key: bytes, value: bytes) -> None:
        """Update the index of reminders, before the row ``key`` gets this value."""
        slot = slot_of(run.workflow_id)
        if before := self.rows.get(run.run_id, key):
            self.reminders.discard(slot, records.decode(before).due_ns, run.run_id, key)
        if value:
            self.reminders.add(slot, records.decode(value).due_ns, run.run_id, key)

    def _note_answers(self, advance: Advance, state: ActorState) -> ActorState:
        """Record when this activation answered its updates, so that ``_trim`` can forget them."""
        ids = tuple(each.id for each in advance.commands if isinstance(each, AnswerUpdate))
        if not ids:
            return state
        answers = KeptAnswers(self._live.clock_ns, ids)
        self._answers.put(advance.run_id, str(state.next_answer), answers)
        live = self._live
        if live.level >= EXPIRING_UPDATE_IDS:
            for update_id in ids:
                # Only an id that the caller has chosen can expire. A generated id is never reused,
                # and a fork may repeat it at any time.
                if live.signal_ids.is_chosen(live.open[advance.run_id], update_id, live.level):
                    self._answers.put(advance.run_id, _BY_ID + update_id, evolve(answers, ids=()))
        return evolve(state, next_answer=state.next_answer + 1)

    def has_expired(self, run: RunState | RunSummary, update_id: str, now_ns: int) -> bool:
        """True if the run is an actor that has answered this update too long ago to remember it."""
        if run.version != ACTOR_VERSION or update_id in self._live.updates.pending(run.run_id):
            return False
        latest = self._answers.get(run.run_id, _BY_ID + update_id)
        return latest is not None and latest.answered_ns <= now_ns - self._answer_ns(run)

    def _answer_ns(self, run: RunState | RunSummary) -> int:
        return id_span_ns(self._live.level, run.workflow_type)

    def forget_answer(self, run_id: RunId, update_id: str) -> None:
        """Delete the answer of an update, so that its id counts as new."""
        self._live.updates.forget(run_id, update_id)
        if self._live.level >= EXPIRING_UPDATE_IDS:
            self._answers.delete(run_id, _BY_ID + update_id)

    def _trim(self, run: RunState, state: ActorState, row: int) -> ActorState:
        """Periodically delete old history rows and answers, faster than new ones are added."""
        old_rows = range(state.first_row, row - ACTOR_HISTORY_ROWS)
        if self._live.level >= DELTAS:  # rows refer to earlier rows of their block
            old_rows = range(old_rows.start, block_start(old_rows.stop))
        rows_min = 1 if self._live.level >= DELTAS else ACTOR_HISTORY_ROWS
        if len(old_rows) < rows_min:
            return state
        self._live.history.forget(run.run_id, old_rows)
        first_answer = state.first_answer
        cutoff_ns = self._live.clock_ns - self._answer_ns(run)
        while first_answer < min(state.next_answer, state.first_answer + ACTOR_HISTORY_ROWS):
            answers = self._answers.require(run.run_id, str(first_answer))
            if answers.answered_ns > cutoff_ns:
                break
            for update_id in answers.ids:
                latest = self._answers.get(run.run_id, _BY_ID + update_id)
                if latest is None or latest.answered_ns <= cutoff_ns:  # the id may be in use again
                    self.forget_answer(run.run_id, update_id)
            self._answers.delete(run.run_id, str(first_answer))
            first_answer += 1
        return evolve(state, first_row=old_rows.stop, first_answer=first_answer)

    def skip(self, run: RunState, reason: str) -> bool:
        """Fail the current message without running its code. If a parked actor has no current
        message, fail the next message. Return False if there is no such message.
        """
        state = self.active[run.run_id]
        message = state.current
        if message is None and run.status is RunStatus.PARKED:
            for number, event in sorted(run.inbox.items()):
                if is_actor_message(event):
                    message = BeginMessage(number, self._live.inbox.event(run, number))
                    break
        if message is None:
            return False
        consumed = () if state.current else (InboxRef(message.number),)
        commands: tuple[Command, ...] = (
            *(CancelStep(key) for key in sorted(run.steps)),
            *(CancelTimer(key) for key in sorted(run.timers)),
            *self._skipping(run, message, reason),
        )
        advance = Advance(run.run_id, run.epoch, run.position, run.now_ns, consumed, commands)
        self.advanced(advance, commit_advance(self._live, run, advance, kept=None))
        self._ownership.resume(run)
        return True

    def _skipping(self, run: RunState, message: BeginMessage, reason: str) -> tuple[Command, ...]:
        """The commands that end a skipped message, as if its handler had failed."""
        event = message.event
        name = handler_name(message.event)
        text = "an operator skipped the message" + (f": {reason}" if reason else "")
        failure = Failure(SKIPPED, text, retryable=False)
        end = EndMessage(message.number, name, self.active[run.run_id].idle_ns, failure=failure)
        if isinstance(event, UpdateReceived):
            return (AnswerUpdate(event.id, failure=failure, name=name), end)
        if isinstance(event, Reminder):
            key = reminder_key(name, event.key)
            # Delete the reminder's row, unless the actor has set a new reminder under its key.
            if self.rows.get(run.run_id, key) == records.encode(event):
                end = evolve(end, writes=((key, b""),))
        return (end,)
