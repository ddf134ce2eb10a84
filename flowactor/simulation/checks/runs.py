"""Checks what the applied log says about owners, steps, timers and ends, on every node.

Each entry is checked when the first node applies it, and compared when the others do.

From the notices of each entry, the checker builds its own model of each run, a ``RunBook``, and
checks each new notice against that model. For example, an ``ArmTimer`` command adds a timer to the
book. A later ``TimerFired`` event must name that timer, and must not be early.

A change must allow for the following (``tests/simulation/checks/runs_story.py`` drives the tests):

- ``machine`` is the group's state after the whole entry, whereas the books advance notice by
  notice. So a run that a notice names may already have ended, or have another owner.
- ``machine.runs`` lacks closed and dormant runs. ``machine.find("", run_id)`` finds those too. The
  owner 0 means that a run has no owner.
- A held run may leave its work undone.
"""

from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import closing
from typing import Final, assert_never

from attrs import Factory, define, evolve, frozen

from flowactor.codec.records import decode
from flowactor.errors import DeterminismViolation
from flowactor.identity import (
    DEBOUNCE_TYPE,
    NodeId,
    RunId,
    SessionId,
    StepKey,
    TimerKey,
    describe_key,
    slot_of,
)
from flowactor.levels import FAILED_MESSAGES, PATIENT_HANDOVERS
from flowactor.machine import Applied, Machine, notices
from flowactor.machine.actors.rows import PAST_ALL
from flowactor.machine.commands import (
    ArmTimer,
    CancelStep,
    CancelTimer,
    ContinueAsNew,
    EndMessage,
    ScheduleStep,
)
from flowactor.machine.entries import decode_batch
from flowactor.machine.events import Reminder, StepCompleted, StepEnded, TimerFired
from flowactor.machine.execution.advance import ENDS_TOO_EARLY
from flowactor.machine.forks.plan_values import unpacked
from flowactor.machine.interaction.id_spans import DAY_NS
from flowactor.machine.migration.operations import FreezeSlots, ReleaseMove
from flowactor.machine.operations import Advance, FinishSteps, InboxRef, ReleaseRun
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import Filing, Keep
from flowactor.machine.state import RunState, RunSummary
from flowactor.raft import Configuration, Entry, EntryKind
from flowactor.simulation.checks.clients import RepliedOnce
from flowactor.simulation.checks.features.actors import (
    ActorBook,
    check_activation,
    check_removal,
    check_state,
)
from flowactor.simulation.checks.features.admissions import AdmissionsChecker
from flowactor.simulation.checks.features.balance import (
    check_balance,
    check_move,
    check_no_body_is_left,
)
from flowactor.simulation.checks.features.direct_decisions import check_decision
from flowactor.simulation.checks.features.dormancy import check_dormant_runs, contents_of
from flowactor.simulation.checks.features.messages import MessagesChecker
from flowactor.simulation.checks.features.queues import check_idle_slots
from flowactor.simulation.checks.features.repairs import RepairsChecker, check_succession, fires_all
from flowactor.simulation.checks.features.schedules import SchedulesChecker
from flowactor.simulation.checks.features.task_patterns import (
    check_task_history,
    count_begun_by_pattern,
)
from flowactor.simulation.checks.steps import UNKNOWN, StepsChecker
from flowactor.simulation.coverage import OUTCOME_UNKNOWN, Coverage
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.sealing import ClusterKeys
from flowactor.workflow import Activated, App, RunInfo, replay
from flowactor.workflow.keyed.definition import ActorDefinition

DIGEST_ENTRIES: Final = 64
"""The whole state is compared at every multiple of this index; results of entries are always
compared.
"""

_OF_DORMANCY: Final = (notices.RunUnloaded, notices.RunWoke, notices.MoveWentOn)

TraceEvent = Callable[[int, str, tuple[int | str, ...]], None]


@define(eq=False)
class RunBook:
    """The checker's record of a run.

    Attributes:
        info: id, type and start time.
        epoch, owner, position: as of the last entry.
        inbox: number of the last inbox item consumed.
        steps: steps that its code has requested, and that have neither ended nor been cancelled.
        timers: timer -> due time, for active timers.
        taken_back: timer -> due time, for cancelled timers.
        past: its activations, for replay.
        status: as of the last entry.
        away: True while it moves between groups.
        left_ns: latest log time at which it left a group. Timers due by then have fired there.
        level: level of its group when it ended.
        keep: its retention, as of its start.
        closed_ns: when it ended, or 0 while it is open.
        idle_ns: for a keyed actor, when it last became idle.
        end: how it ended. The machine forgets that when it deletes the run.
        actor: set for a keyed actor.
        dormant: what it waits for, if it is dormant (``contents_of``).
        rounds: how often it was reminded, or has continued as new.
    """

    info: RunInfo
    epoch: int
    owner: int
    position: int = 0
    inbox: int = 0
    steps: set[StepKey] = Factory(set)
    timers: dict[TimerKey, int] = Factory(dict)
    taken_back: dict[TimerKey, int] = Factory(dict)
    past: list[Activated] = Factory(list)
    status: RunStatus = RunStatus.RUNNING
    away: bool = False
    left_ns: int = 0
    level: int = 0
    keep: Keep | None = None
    closed_ns: int = 0
    idle_ns: int = 0
    end: RunSummary | None = None
    is_deleted: bool = False
    dormant: object = None
    actor: ActorBook | None = None
    rounds: int = 0

    @property
    def expires_ns(self) -> int:
        """The time at which its retention ends; 0 if that is never, or not known yet."""
        keep = self.keep or Keep()
        span_ns = keep.completed_ns if self.status is RunStatus.COMPLETED else keep.failed_ns
        return self.closed_ns + span_ns if span_ns and self.closed_ns else 0

    def note_end(self, machine: Machine) -> None:
        """Keep when and how the run has just ended."""
        self.closed_ns, self.end = machine.clock_ns, machine.find("", self.info.run_id)


@frozen
class RunBooks:
    """Records of all runs, whichever group they are in.

    Attributes:
        runs: every run ever started.
        workflows: workflow id -> run.
        steps: checker of their steps.
        replied: applied client commands, as (session, sequence).
        once: checks that each was applied once.
        messages: checker of what they send to each other.
        admissions, schedules: checkers of the runs that queues and schedules let begin.
        repairs: checker of pauses, delays and forks.
        keys: decrypt and decompress stored values. All records here have plain values.
    """

    runs: dict[RunId, RunBook] = Factory(dict)
    workflows: dict[str, RunId] = Factory(dict)
    steps: StepsChecker = Factory(StepsChecker)
    replied: set[tuple[SessionId, int]] = Factory(set)
    repairs: RepairsChecker = Factory(RepairsChecker)
    once: RepliedOnce = Factory(RepliedOnce)
    messages: MessagesChecker = Factory(MessagesChecker)
    admissions: AdmissionsChecker = Factory(AdmissionsChecker)
    schedules: SchedulesChecker = Factory(SchedulesChecker)
    keys: ClusterKeys = Factory(ClusterKeys)

    @property
    def rounds(self) -> int:
        """The highest ``rounds`` of a run."""
        return max((book.rounds for book in self.runs.values()), default=0)


class RunsChecker:
    """Checks the execution state machine of one group, on all nodes.

    Args:
        app: the workflows; runs are replayed when they end (I24).
        coverage: counts rare states.
        trace_event: receives trace lines about runs: (node, kind, details).
        given_away: called with (term, owner) when an owner lost a run without restarting.
        books: shared by all groups, because runs move between them.
    """

    def __init__(
        self,
        app: App,
        coverage: Coverage,
        trace_event: TraceEvent,
        given_away: Callable[[int, int], None],
        books: RunBooks | None = None,
    ) -> None:
        self.books: Final = books or RunBooks()
        self._app: Final = app
        self._coverage: Final = coverage
        self._level_ns = 0  # the log time at which the group reached ``_level``
        self._level = 1  # the group's level before the entry that is being checked
        self._trace_event: Final = trace_event
        self._given_away: Final = given_away
        self._outcomes: Final[list[Applied | None]] = []  # by index - 1; None for empty entries
        self._digests: Final[dict[int, bytes]] = {}  # index -> the first state digest reported

    @property
    def runs(self) -> Mapping[RunId, RunBook]:
        """Records of the runs in all groups."""
        return self.books.runs

    @property
    def replied(self) -> Container[tuple[SessionId, int]]:
        """See ``RunBooks``."""
        return self.books.replied

    # -- entries ----------------------------------------------------------------------------------

    def applied(self, node: int, entry: Entry, outcome: Applied, machine: Machine) -> None:
        """A node has applied a committed entry."""
        outcomes = self._outcomes
        index = entry.index
        if index <= len(outcomes) and (first := outcomes[index - 1]) is not None:
            if first is not outcome and first != outcome:
                raise CheckFailed("I9", f"node {node} applied entry {index} with another result")
        else:
            outcomes.extend([None] * (index - len(outcomes) - 1))  # empty entries have no result
            outcomes[index - 1 :] = [outcome]
            self._first(node, entry, outcome, machine)
        if index % DIGEST_ENTRIES == 0:
            self.compare_state(node, index, machine)

    def compare_state(self, node: int, index: int, machine: Machine) -> None:
        """I9: replicas with an equal applied index have equal states."""
        digest = machine.digest()
        if self._digests.setdefault(index, digest) != digest:
            raise CheckFailed("I9", f"node {node} has a different state at index {index}")

    def _first(self, node: int, entry: Entry, outcome: Applied, machine: Machine) -> None:
        """Run all checks for an entry that no node has applied before."""
        index = entry.index
        for session, sequence, _ in outcome.replies:
            self._coverage["duplicate answered"] += (session, sequence) in self.books.replied
            self.books.replied.add((session, sequence))
        self.books.once.applied(node, index, outcome.replies)
        opened: set[RunId] = set()
        # A node announces itself when it starts, and may then lose runs without being given up.
        restarted = any(isinstance(notice, notices.NodeAnnounced) for notice in outcome.notices)
        for notice in map(self._with_plain_values, outcome.notices):
            match notice:
                case notices.RunOpened(run_id=run_id):
                    opened.add(run_id)  # if it moves at once, its first owner is never reported
                case notices.MessageSent():
                    self.books.admissions.sent(notice, min(self._level, machine.level))
                case notices.OwnerBalanced(run_id=run_id):
                    if run_id in machine.runs:  # a run may wake only to be terminated
                        self._check_balancing(machine.runs[run_id], outcome, machine)
                case notices.OwnerChanged(run_id=run_id) if not (restarted or run_id in opened):
                    self._lost(entry, self.runs[run_id].owner, machine)
                case _:
                    pass
            # The cases above must come first, because ``_look`` overwrites the former owner.
            self.books.repairs.look(notice)
            self._look(node, index, notice, machine)
            self.books.messages.look(notice)
        self.books.repairs.check_delays(entry, outcome, machine)
        self._check_timers(entry, machine)
        if machine.outbox.unanswered:
            self._coverage["message waited in an outbox"] += 1
        if machine.level > self._level:  # the new level applies from the next entry
            self._level, self._level_ns = machine.level, machine.clock_ns
            self._coverage["level raised under open runs"] += bool(machine.runs)
        if entry.kind is EntryKind.CONFIGURATION:
            self._check_voters(entry, machine)
        self._check_owners(outcome, machine)
        check_balance(entry, outcome, machine)
        self._coverage["task began by a pattern"] += count_begun_by_pattern(outcome)
        if any(isinstance(notice, _OF_DORMANCY) for notice in outcome.notices):
            self._check_dormant(machine)
        touched = {getattr(notice, "run_id", RunId("")) for notice in outcome.notices}
        # A failed attempt has no notice.
        failing = {run_id for steps in machine.failing.by_error.values() for run_id, _ in steps}
        check_idle_slots(machine, sorted(touched | failing))
        for run_id in sorted(touched & self.runs.keys()):
            if (actor := self.runs[run_id].actor) and run_id in machine.runs:
                check_state(actor, machine, self.books.keys)

    def _with_plain_values(self, notice: notices.Notice) -> notices.Notice:
        """Return the notice with its values decrypted and decompressed, for comparison."""
        opened = self.books.keys.opened
        match notice:
            case notices.Advanced(run_id, position, advance, events, row):
                return notices.Advanced(run_id, position, opened(advance), opened(events), row)
            case notices.RunForked():
                return evolve(notice, plan=opened(unpacked(notice.plan)))
            case notices.ProgressRecorded(run_id, values, checkpoints):
                return notices.ProgressRecorded(run_id, values, opened(checkpoints))
            case _:
                return notice

    def _check_balancing(self, run: RunState, outcome: Applied, machine: Machine) -> None:
        check_move(run, outcome)
        if self._level >= PATIENT_HANDOVERS and (book := self.runs.get(run.run_id)):
            check_no_body_is_left(run, machine, NodeId(book.owner), self._level_ns)

    def _lost(self, entry: Entry, owner: int, machine: Machine) -> None:
        """Check why a run changed its owner. A parked or moving run has none.

        A node may drain, or release a run. A node that lost its vote loses its runs in the very
        entry that commits this. In all other cases the leader must have given the owner up.
        """
        leaves = entry.kind is EntryKind.CONFIGURATION and owner not in machine.voters
        self._coverage["owner lost its vote"] += leaves
        known = machine.nodes.get(NodeId(owner))
        if known and not (leaves or known.draining or _hands_over(entry)):
            self._given_away(entry.term, owner)

    def _check_voters(self, entry: Entry, machine: Machine) -> None:
        """I21: only voters of the newest committed configuration may own runs."""
        members: Configuration = decode(entry.data)
        voters = {*members.voters, *members.outgoing}
        if voters != set(machine.voters):
            raise CheckFailed("I21", f"entry {entry.index} sets voters {sorted(voters)}, not here")
        for run_id, run in machine.runs.items():
            if run.owner and run.owner not in voters:
                raise CheckFailed("I21", f"run {run_id} is owned by {run.owner}, not a voter")

    def _check_owners(self, outcome: Applied, machine: Machine) -> None:
        """I21: the owner of each reassigned run after the entry is alive and a voter."""
        for notice in outcome.notices:
            if isinstance(notice, notices.OwnerChanged):
                owner = self.runs[notice.run_id].owner
                able = owner in machine.voters and machine.nodes[NodeId(owner)].alive
                if owner and not able:
                    raise CheckFailed("I21", f"run {notice.run_id} is given to unfit node {owner}")

    def _look(self, node: int, index: int, notice: notices.Notice, machine: Machine) -> None:
        # Pass a notice to the code that checks it and updates the run's book.
        match notice:
            case notices.Advanced():
                self._advanced(node, index, notice, machine)
            case notices.QueueDecided():
                self._queue_decided(notice, machine)
            case notices.RunOpened(run_id=run_id):
                self._opened(node, index, run_id, machine)
            case notices.OwnerChanged(run_id=run_id, owner=owner, epoch=epoch):
                self._owner_changed(notice)
                self._trace_event(node, "owner", (run_id, owner, epoch, index))
            case notices.RunLeft(run_id=run_id, epoch=epoch):
                self._left(run_id, epoch, machine)
            case notices.RunArrived(run_id=run_id, epoch=epoch):
                self._arrived(run_id, epoch, machine)
            case notices.RunClosed(run_id=run_id, status=status):
                self._closed(node, index, run_id, status)
                self.runs[run_id].note_end(machine)
            case notices.RunDeleted():
                self._deleted(notice, machine)
            case notices.RunImported():
                self._imported(notice)
            case notices.OperationRefused(stale=stale, operation=operation, reason=reason):
                self._coverage["stale epoch refused"] += operation == "Advance" and stale
                self._coverage["end refused for a signal"] += reason == ENDS_TOO_EARLY
                # ``stale`` means that the state has changed since the proposal, which is normal.
                # An announcement is rightly refused if its node has come back with another disk.
                if not stale and operation != "AnnounceNode":
                    raise CheckFailed("I22", f"{operation} could never have been applied: {reason}")
            case notices.RunParked(run_id=run_id):
                self.runs[run_id].status, self.runs[run_id].owner = RunStatus.PARKED, 0
            case notices.ActorIdled(run_id=run_id, epoch=epoch):
                self._idled(self.runs[run_id], epoch, machine)
            case notices.RunUnloaded():
                self._unloaded(notice, machine)
            case notices.ActorWoke(run_id, owner) | notices.RunWoke(run_id, owner):
                self.runs[run_id].owner, self.runs[run_id].dormant = NodeId(owner), None
            case notices.HoldChanged():
                self._hold_changed(notice, machine)
            case notices.RunForked():
                self._forked(notice)
            case notices.MessageRedelivered() | notices.MessagesDiscarded():
                check_removal(self.runs[notice.run_id].actor, notice)
            case notices.RunResumed(run_id=run_id):
                self.runs[run_id].status = RunStatus.RUNNING
            case notices.StepsDue(run_id=run_id, steps=steps):
                self._steps_due(run_id, steps, machine)
            case notices.ProgressRecorded():
                self.books.steps.progressed(notice)
            case (
                notices.InboxGrew()
                | notices.VariableChanged()
                | notices.SlotKept()
                | notices.SlotsLeft()
                | notices.MoveWentOn()
                | notices.ActorHandled()
                | notices.MessageSent()
                | notices.MessageHandled()
                | notices.NodeAnnounced()
            ):
                pass
            case _:
                assert_never(notice)

    def _queue_decided(self, decided: notices.QueueDecided, machine: Machine) -> None:
        actor = self.runs[decided.run_id].actor
        assert actor is not None, "a queue is an actor"
        messages = check_decision(actor, decided, machine.level)
        self.books.admissions.decided(actor, decided.now_ns, messages, decided.admissions)
        self._coverage["queue decided without its actor"] += 1

    def _steps_due(self, run_id: RunId, steps: Iterable[StepKey], machine: Machine) -> None:
        pending = machine.runs[run_id].steps if run_id in machine.runs else {}
        for key in steps:
            failure = pending[key].last_failure if key in pending else None
            self.books.steps.due(run_id, key, failure)

    def _opened(self, node: int, index: int, run_id: RunId, machine: Machine) -> None:
        """Begin the book of a new run, and check that its run id and workflow id were free."""
        run = machine.find("", run_id)
        assert run is not None, "an opened run exists"
        if run_id in self.runs:
            raise CheckFailed("I19", f"run {run_id} was opened twice")
        if earlier := self.books.workflows.get(run.workflow_id):
            check_succession(machine, run.workflow_id, earlier, run_id)
        self.books.workflows[run.workflow_id] = run_id
        info = RunInfo(run.workflow_id, run_id, run.workflow_type, run.version, run.started_ns)
        # More notices about it may follow in this entry.
        definition = self._app.find(run.workflow_type, run.version)
        actor = ActorBook(info, definition) if isinstance(definition, ActorDefinition) else None
        self.books.runs[run_id] = RunBook(info, epoch=1, owner=run.owner, actor=actor)
        self.runs[run_id].keep = (machine.retention.filing_of(run_id) or Filing()).keep
        self.books.schedules.opened(run_id, run.workflow_id)
        self._trace_event(
            node, "opened", (run_id, run.workflow_id, run.workflow_type, run.owner, index)
        )

    def _owner_changed(self, notice: notices.OwnerChanged) -> None:
        book = self.runs[notice.run_id]
        epoch = notice.epoch
        if epoch != book.epoch + 1:
            raise CheckFailed("I21", f"run {notice.run_id}: epoch {epoch} after {book.epoch}")
        book.epoch, book.owner = epoch, notice.owner

    def _idled(self, book: RunBook, epoch: int, machine: Machine) -> None:
        """Record that a keyed actor has become idle, and so has no owner.

        I80: a debounce loses its state at that moment, but only if all its runs have ended.
        """
        run_id = book.info.run_id
        if book.actor and book.info.workflow_type == DEBOUNCE_TYPE and book.actor.rows:
            is_cleared = not any(machine.actors.rows.between(run_id, b"", PAST_ALL))
            key = (slot_of(book.info.workflow_id), run_id)
            if is_cleared and machine.outbox.relations.children(key):
                raise CheckFailed("I80", f"debounce {run_id} is deleted before its run has ended")
            if is_cleared:
                book.actor.states.append({})
        book.epoch = epoch
        book.owner = 0
        book.status, book.idle_ns = RunStatus.RUNNING, machine.clock_ns

    def _unloaded(self, notice: notices.RunUnloaded, machine: Machine) -> None:
        """I104: a run becomes dormant under a new epoch, and only if its code has nothing to do."""
        run_id = notice.run_id
        book = self.runs[run_id]
        if notice.epoch != book.epoch + 1:
            raise CheckFailed("I21", f"run {run_id}: epoch {notice.epoch} after {book.epoch}")
        book.epoch = notice.epoch
        book.owner = 0
        book.dormant = contents_of(machine, run_id)
        self._coverage["run became dormant"] += 1

        definition = self._app.find(book.info.workflow_type, book.info.version)
        with machine.inspect(run_id) as run:
            # The same entry may have loaded the run again, and a held run may have work left.
            if not (run and definition) or run_id in machine.runs or machine.hold_of(run_id):
                return
            self.check_awaited(run)
        try:
            interpreter = replay(definition, book.info, book.past, strict=True)
        except DeterminismViolation as violation:
            raise CheckFailed("I24", str(violation)) from violation
        with closing(interpreter):
            if interpreter.unfinished:
                raise CheckFailed("I104", f"run {run_id} is dormant in the middle of its work")

    def _check_dormant(self, machine: Machine) -> None:
        """I104: a dormant run stays as it is, in whichever group serves its hash slot."""
        check_dormant_runs(machine)
        for run_id, book in self.runs.items():
            is_here = book.dormant and not machine.elsewhere(book.info.workflow_id)
            if is_here and contents_of(machine, run_id) != book.dormant:
                raise CheckFailed("I104", f"run {run_id} was lost or changed while it was dormant")

    def _deleted(self, notice: notices.RunDeleted, machine: Machine) -> None:
        """I80: a run is deleted only once, after its end, and never expires before its time."""
        book = self.runs[notice.run_id]
        name = f"run {notice.run_id}"
        if book.actor and not book.is_deleted:
            # An actor never ends. It is deleted when it has no state or failed messages, and has
            # been idle for as long as answers are kept.
            in_use = book.actor.rows or book.actor.failed or book.owner
            if in_use or machine.clock_ns < book.idle_ns + DAY_NS:
                raise CheckFailed("I80", f"{name} is an actor that is deleted while it is in use")
            book.status = RunStatus.COMPLETED
        elif book.status.is_open or book.is_deleted:
            raise CheckFailed("I80", f"{name} is deleted twice, or while it is open")
        elif notice.expired and not 0 < book.expires_ns <= machine.clock_ns:
            raise CheckFailed("I80", f"{name} is deleted before its retention ends")
        book.is_deleted = True
        if self.books.workflows.get(notice.workflow_id) == notice.run_id:
            del self.books.workflows[notice.workflow_id]
        self._coverage["run deleted"] += 1

    def _imported(self, notice: notices.RunImported) -> None:
        """I93: an imported run was deleted before, has its original outcome, and does not take
        over a workflow id that another run is using.
        """
        run = notice.run
        book = self.runs[notice.run.run_id]
        if not book.is_deleted or book.end not in (None, run):
            raise CheckFailed("I93", f"run {run.run_id} is imported twice, or has another end")
        if notice.is_current:
            if run.workflow_id in self.books.workflows:
                raise CheckFailed("I93", f"run {run.run_id} takes its id from another run")
            self.books.workflows[run.workflow_id] = run.run_id
        book.is_deleted = False
        self._coverage["run imported"] += 1

    def _hold_changed(self, notice: notices.HoldChanged, machine: Machine) -> None:
        hold = machine.hold_of(notice.run_id)
        self._coverage["run paused or delayed"] += notice.is_held
        self._coverage["run stepped aside"] += bool(hold and hold.is_aside)
        self.runs[notice.run_id].timers.update(notice.timers)
        self.books.admissions.held(notice.run_id, machine)

    def _forked(self, fork: notices.RunForked) -> None:
        """Begin the record of a fork with what it has kept."""
        book = self.runs[fork.run_id]
        plan = fork.plan
        self._coverage["run forked"] += 1
        # ``plan.kept`` has the copied activations. ``_asked_for`` reads only their commands, so the
        # zeros are placeholders.
        for kept in plan.kept:
            book.past.append(Activated(kept.now_ns, kept.events, kept.commands, kept.last_turn))
            self._asked_for(
                fork.run_id,
                Advance(
                    run_id=fork.run_id,
                    epoch=0,
                    position=0,
                    now_ns=0,
                    consumed=(),
                    commands=kept.commands,
                ),
                book,
            )
        book.position = plan.position + len(plan.kept)
        book.timers = dict(fork.timers)
        for checkpoint in plan.checkpoints:
            self.books.steps.inherited(fork.run_id, checkpoint)
        for event in plan.events:
            if isinstance(event, StepCompleted | StepEnded):
                book.steps.discard(event.step)
                self.books.steps.kept(fork.run_id, event)
            elif isinstance(event, TimerFired):
                book.taken_back[event.timer] = event.due_ns

    def _left(self, run_id: RunId, epoch: int, machine: Machine) -> None:
        """The run's slot was frozen. It has no owner until it arrives in some group."""
        book = self.runs[run_id]
        if book.away:
            raise CheckFailed("I21", f"run {run_id} leaves a group, but is in none")
        if epoch != book.epoch + 1:
            raise CheckFailed("I21", f"run {run_id}: epoch {epoch} after {book.epoch}")
        book.epoch = epoch
        book.owner = 0
        book.away = True
        book.left_ns = max(book.left_ns, machine.clock_ns)

    def _arrived(self, run_id: RunId, epoch: int, machine: Machine) -> None:
        """The run continues where it was. Nothing was lost, and no other group has it."""
        book = self.runs[run_id]
        run = machine.runs.get(run_id)
        if not book.away:
            raise CheckFailed("I21", f"run {run_id} arrives, but never left its group")
        if epoch != book.epoch:
            raise CheckFailed(
                "I21", f"run {run_id} left with epoch {book.epoch}, arrives with {epoch}"
            )
        if run is not None and run.position != book.position:
            raise CheckFailed(
                "I21", f"run {run_id} left at {book.position}, arrives at {run.position}"
            )
        book.away = False
        self._coverage["run moved to another group"] += 1
        if any(lane.run_id == run_id for lane, *_ in machine.outbox.undelivered()):
            self._coverage["message moved with its sender"] += 1

    def _advanced(self, node: int, index: int, fact: notices.Advanced, machine: Machine) -> None:
        """Check that an activation has the run's current epoch and position, and record it."""
        advance = fact.advance
        book = self.runs[fact.run_id]
        if not book.status.is_open:
            raise CheckFailed("I25", f"run {fact.run_id} advanced after its end")
        if (advance.epoch, advance.position) != (book.epoch, book.position):
            raise CheckFailed(
                "I22",
                f"run {fact.run_id}: advance of epoch {advance.epoch} at {advance.position},"
                f" but the run is at {book.epoch} and {book.position}",
            )
        book.position += 1
        book.past.append(
            Activated(advance.now_ns, fact.events, advance.commands, advance.last_turn)
        )
        if book.actor is not None:
            # If this entry raises the level, the activation may have come before or after that.
            is_on = self._level >= FAILED_MESSAGES
            has = machine.actors.failed.has
            check_activation(book.actor, fact, lambda number: is_on or has(fact.run_id, number))
            book.past.clear()
        self.books.admissions.advanced(fact, book.actor)
        self.books.schedules.advanced(fact, book.actor)
        self._consumed(fact, book, machine)
        self._asked_for(fact.run_id, advance, book)
        # If the run waits for the cleanup of a cancelled step, no further attempt may begin.
        for cancel in advance.commands:
            run = machine.runs.get(fact.run_id)
            if isinstance(cancel, CancelStep) and cancel.waits and run and cancel.step in run.steps:
                self.books.steps.awaited(fact.run_id, cancel.step, run.steps[cancel.step].attempt)
        if advance.commands and isinstance(last := advance.commands[-1], ContinueAsNew):
            book.rounds += 1
            self._replay(book)
            book.info = evolve(book.info, version=last.version or book.info.version)
        self._trace_event(
            node, "advanced", (fact.run_id, book.position, len(advance.commands), index)
        )

    def _check_timers(self, entry: Entry, machine: Machine) -> None:
        """I26: no timer is overdue after an entry that contains operations."""
        for run in machine.runs.values():
            if run.timers and min(run.timers.values()) <= machine.clock_ns:
                # This decodes the entry, and is the same for all runs, so it is asked only once.
                if fires_all(entry):
                    raise CheckFailed("I26", f"run {run.run_id}: an operation overtook a timer")
                return

    def _consumed(self, fact: notices.Advanced, book: RunBook, machine: Machine) -> None:
        """Check the events of an activation: their inbox order, step outcomes and timers."""
        for item in fact.advance.consumed:
            # An actor's messages wait while its current handler consumes later items. So
            # ``check_activation`` checks their order instead.
            if isinstance(item, InboxRef) and book.actor is None:
                if item.number <= book.inbox:
                    raise CheckFailed("I27", f"run {fact.run_id} consumes item {item.number} late")
                book.inbox = item.number
        for event in fact.events:
            match event:
                case StepCompleted() | StepEnded():
                    self.books.steps.recorded(fact.run_id, event)
                    if isinstance(event, StepEnded) and event.failure.error_type == UNKNOWN:
                        self._coverage[OUTCOME_UNKNOWN] += 1
                    book.steps.discard(event.step)
                case Reminder():
                    book.rounds += 1
                case TimerFired(timer=timer, due_ns=due_ns):
                    # It may have fired after the code had decided to cancel it.
                    active_due_ns = book.timers.pop(timer, 0)
                    cancelled_due_ns = book.taken_back.pop(timer, 0)
                    if due_ns not in (active_due_ns, cancelled_due_ns):
                        raise CheckFailed("I26", f"run {fact.run_id}: an unknown timer fired")
                    if max(machine.clock_ns, book.left_ns) < due_ns:
                        raise CheckFailed("I26", f"run {fact.run_id}: a timer fired early")
                case _:
                    pass

    def _asked_for(self, run_id: RunId, advance: Advance, book: RunBook) -> None:
        """Record the steps and timers that an activation's commands start or cancel."""
        for command in advance.commands:
            match command:
                case ScheduleStep():
                    self.books.steps.scheduled(run_id, command)
                    book.steps.add(command.step)
                case CancelStep(step=step):
                    book.steps.discard(step)
                case ArmTimer(timer=timer, due_ns=due_ns):
                    book.timers[timer] = due_ns
                case EndMessage() | ContinueAsNew():
                    book.taken_back |= book.timers
                    book.timers, book.steps = {}, set()
                case CancelTimer(timer=timer):
                    book.taken_back[timer] = book.timers.pop(timer, 0)
                case _:
                    pass

    def _closed(self, node: int, index: int, run_id: RunId, status: RunStatus) -> None:
        book = self.runs[run_id]
        if not book.status.is_open:
            raise CheckFailed("I25", f"run {run_id} ended twice: {book.status}, then {status}")
        book.status, book.level = status, self._level
        self.books.schedules.closed(run_id)
        self._trace_event(node, "closed", (run_id, status.value, index))
        self._replay(book)

    def _replay(self, book: RunBook) -> None:
        """I24: a fresh interpreter issues the same commands from the same history. This clears
        ``book.past``, so call it only when the run ends or continues as new.
        """
        definition = self._app.find(book.info.workflow_type, book.info.version)
        if definition is None:
            return
        try:
            replay(definition, book.info, book.past, strict=True).close()
        except DeterminismViolation as violation:
            raise CheckFailed("I24", str(violation)) from violation
        check_task_history(definition, book.info, book.past)
        book.past.clear()

    def check_awaited(self, run: RunState) -> None:
        """I36: everything the code of an open run waits for can still happen. Its steps are in
        progress and its timers are active. ``run`` must have handled its inbox.

        Raises:
            CheckFailed: names the step or timer that can never end.
        """
        book = self.runs[run.run_id]
        where = f"run {run.workflow_id!r} ({run.run_id}) waits for"
        for step in sorted(book.steps - run.steps.keys()):
            description = self.books.steps.describe(run.run_id, step)
            raise CheckFailed(
                "I36", f"{where} {description}, and never gets its outcome", [run.run_id]
            )
        for timer in sorted(book.timers.keys() - run.timers.keys()):
            description = f"timer {describe_key(timer)}, which is no longer active and never fired"
            raise CheckFailed("I36", f"{where} {description}", [run.run_id])

    def wait_location(self, run_id: RunId) -> str:
        """The line at which the run's code waits, as ``file:line``. Empty if it has ended or does
        not match its history.
        """
        book = self.runs[run_id]
        definition = self._app.find(book.info.workflow_type, book.info.version)
        if definition is None:
            return ""
        try:
            interpreter = replay(definition, book.info, book.past, strict=True)
        except DeterminismViolation:
            return ""
        locations = dict.fromkeys(interpreter.wait_locations)
        interpreter.close()
        return ", ".join(locations)

    # -- step bodies ------------------------------------------------------------------------------

    def step_started(self, run_id: RunId, step: str, attempt: int) -> None:
        """A step body begins."""
        call = self.books.steps.started(run_id, step, attempt)
        if call.place is not None:
            self.books.admissions.attempt_began(run_id, call.step, attempt)

    def step_finished(self, run_id: RunId, step: str, attempt: int, outcome: str) -> None:
        """A step body has ended with this outcome."""
        self.books.steps.finished(run_id, step, attempt, outcome)

    @property
    def open(self) -> Mapping[RunId, RunBook]:
        """Runs that have not ended."""
        return {run_id: book for run_id, book in self.runs.items() if book.status.is_open}


def _hands_over(entry: Entry) -> bool:
    """True if the entry can give a new owner to runs that their owner has given up."""
    if entry.kind is EntryKind.CONFIGURATION or not entry.data:
        return False
    operations = decode_batch(entry.data).operations
    return any(
        isinstance(each, ReleaseRun | ReleaseMove | FreezeSlots)
        or (isinstance(each, FinishSteps) and each.hands_over)
        for each in operations
    )
