"""Starts an app's failure handler when a run fails, times out or is parked. Since level 8.

A run that fails or times out sends ``StartAlert`` in the log entry that closes it, so there is
exactly one alert, whatever happens to the nodes or to the run. A parked run sends the message once
for each position at which it is parked. The target's group chooses the handler, and starts it in
the queue ``ALERT_QUEUE``, which sets the pace. Alerts and their descendants start no alerts.
``runs.failing_steps`` decides when a step that keeps failing is reported.

One entry can park thousands of runs, so parked runs are reported in batches by the following
entries. They are not reported while no node could run the handler, as in a restart of the cluster.
A task that waits for its code is normal during a deploy, so it has a grace period.

**Why.** A hook on the owner would be lost in a crash, and a run that is parked or times out may not
have an owner.

**Costs.** The state machine cannot take the context out of a sealed input, so the alert stores a
copy of that whole input. The interpreter builds the handler's argument from the ``Alert``.
"""

from contextlib import suppress
from hashlib import blake2b
from heapq import nsmallest
from typing import TYPE_CHECKING, Any, Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.context_envelope import context_of, with_context
from flowactor.codec.record_layouts import record
from flowactor.codec.sealing import is_sealed, missing_key_of
from flowactor.errors import InvalidInput
from flowactor.identity import ALERT_QUEUE, BUILT_IN_TYPES, TASK_TYPE, NodeId, RunId
from flowactor.levels import (
    FAILING_STEPS,
    FAILURE_HANDLERS,
    QUIETER_REPORTS,
    RESTORED_MESSAGES,
    TASK_NAMES,
    VOTERS_DECIDE,
)
from flowactor.limits import (
    ALERT_BATCH_NS,
    ALERT_REPEAT_SECONDS,
    ALERTS_AT_ONCE_MAX,
    NANOSECONDS,
    QUEUE_KEY_BYTES_MAX,
    TASK_DEPLOY_SECONDS,
)
from flowactor.machine.actors.lifecycle import KeyedActors
from flowactor.machine.alerts.handlers import DeclareHandler, Handler
from flowactor.machine.commands import Send
from flowactor.machine.events import Alert
from flowactor.machine.execution.timers import DueItem, DueKind, DueQueue
from flowactor.machine.live_state import LiveState
from flowactor.machine.messages.kinds import StartAlert, StartChild, Wanted, id_of_message
from flowactor.machine.messages.operations import Lane
from flowactor.machine.notices import (
    ActorIdled,
    RunArrived,
    RunClosed,
    RunLeft,
    RunParked,
    RunResumed,
)
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.replies import Rejected, Reply, RunStatus
from flowactor.machine.requests import StartRun
from flowactor.machine.retention.attributes import Filing
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.run_records import StoredTable
from flowactor.machine.rows.schema import declare_table
from flowactor.machine.start_policy import QueuePlace, StartPolicy
from flowactor.machine.state import PendingStep, RunState, RunSummary

if TYPE_CHECKING:
    from flowactor.machine.requests.state import MachineState

_NO_ARGUMENTS: Final = records.encode_plain(())
_Change = RunParked | RunResumed | RunClosed | RunArrived | RunLeft | ActorIdled
"""The notices with which a run joins or leaves the parked runs."""


@record(1987)
@frozen
class Reported:
    """The position at which a run was last reported as parked. None for a descendant of an alert,
    which is never reported.
    """

    position: int | None


@record(2102)
@frozen
class ReportedError:
    """When a run last started an alert for a step with this type of error. Since level 10."""

    reported_ns: int


REPORTED_ERRORS: Final = StoredTable[ReportedError]("reported_errors")
HANDLERS: Final = declare_table("failure_handlers", (("node", "INTEGER"),), (("handler", "BLOB"),))
REPORTED: Final = StoredTable[Reported]("reported_runs")
_NEVER: Final = Reported(None)


class Alerts:
    """Sends and receives the messages that start alerts.

    Attributes:
        declared: the handler of each node whose app has one. Read-only.
        handlers: the same, without the nodes whose apps do not count. Read-only.
        waiting: the parked runs that are due to be reported. Read-only.
        deferred: the ends of the grace periods of other parked runs. Read-only.
    """

    def __init__(
        self, rows: ChainedRows, live: LiveState, ownership: Ownership, actors: KeyedActors
    ) -> None:
        self._rows: Final = rows
        self._live: Final = live
        self._ownership: Final = ownership
        self._actors: Final = actors
        self._reported: Final = live.records.table(REPORTED)
        self._errors: Final = live.records.table(REPORTED_ERRORS)
        self.declared: Final[dict[NodeId, Handler]] = {
            node: records.decode(data) for node, data in rows.scan(HANDLERS.name)
        }
        self.handlers = self._counted_handlers()
        self.waiting: Final[set[RunId]] = set()
        self.deferred: Final = DueQueue()
        # Each run's item in ``deferred``, which is needed to remove it.
        self._grace_ends: Final[dict[RunId, DueItem]] = {}
        self._is_current = False  # whether ``waiting`` has followed all earlier entries
        live.on_failure = self.failed
        live.failing.alert_after_ns = self._failing_ns
        self.note_parked()

    def declare(self, operation: DeclareHandler) -> None:
        """Store or remove a node's handler. All parked runs are then reviewed again."""
        node = operation.node
        handler = operation.handler
        self.declared.pop(node, None)
        if handler is not None:
            self.declared[node] = handler
        row = None if handler is None else (records.encode(handler),)
        self._rows.put(HANDLERS.name, (node,), row)
        self.handlers = self._counted_handlers()
        self._forget_parked()

    def follow_voters(self) -> None:
        """Update ``handlers`` after the voters or the level have changed."""
        if (handlers := self._counted_handlers()) != self.handlers:
            self.handlers = handlers
            self._forget_parked()

    def _counted_handlers(self) -> dict[NodeId, Handler]:
        if self._live.level < VOTERS_DECIDE:
            return dict(self.declared)
        voters = self._ownership.voters
        return {node: handler for node, handler in self.declared.items() if node in voters}

    def _handler(self, *, must_be_up: bool = False) -> Handler | None:
        """Choose among the voters' handlers. Prefer a node that is up and not draining, then the
        highest version, and then the lowest node id.
        """
        candidates = []
        for voter in self._ownership.voters:
            handler = self.handlers.get(voter)
            if not handler:
                continue
            node = self._live.nodes.get(voter)
            if not node or not node.has(handler.workflow_type, handler.version):
                continue
            is_up = node.alive and not node.draining
            if is_up or not must_be_up:
                candidates.append((is_up, handler.version, -voter, handler))
        if not candidates:
            return None
        _, _, _, best = max(candidates)
        return best

    # -- which runs are reported ------------------------------------------------------------------

    def failed(self, run: RunState) -> None:
        """Report a run that has just failed or timed out."""
        if handler := self._handler_of(run) or self._handler_before_restore(run):
            self._send(run, handler, f"alert-{run.run_id}")

    def _handler_before_restore(self, run: RunState) -> Handler | None:
        """The old cluster's handler for this run, until the new node has announced its code.

        The timeouts that have passed since the backup fire before that. Their alerts wait in the
        outbox, and the new node's handler gets them.
        """
        if self._live.level < RESTORED_MESSAGES or not self._ownership.awaits_first_voter:
            return None
        handler_types = {each.workflow_type for each in self.declared.values()}
        if not handler_types or run.workflow_type in {*BUILT_IN_TYPES, *handler_types}:
            return None
        return None if self._is_of_alert(run) else self.declared[max(self.declared)]

    def _handler_of(self, run: RunState) -> Handler | None:
        """The handler to start for this run. None for built-in actors, alerts and their
        descendants.
        """
        handler = self._handler() if self.handlers else None
        is_reportable = handler and run.workflow_type not in BUILT_IN_TYPES
        return handler if is_reportable and not self._is_of_alert(run) else None

    def _failing_ns(self, run: RunState) -> int:
        """How long a step of this run must keep failing before it is reported, or 0 for never."""
        handler = self._handler_of(run)
        return handler.failing_ns if handler else 0

    def report_failing(self, run: RunState, step: PendingStep) -> None:
        """Report a step that has been failing for long enough, unless its run is parked or held.

        An alert covers all steps of the run that are already failing with the same type of error. A
        step that begins to fail later is reported only after ``ALERT_REPEAT_SECONDS``.
        """
        live = self._live
        handler = self._handler_of(run)
        hold = live.hold_of(run.run_id)
        # A task is held during each backoff to free its queue slot, but is still being retried.
        is_held = hold is not None and (hold.paused or not run.is_task_in_backoff)
        is_retried = run.status is RunStatus.RUNNING and not is_held
        error = step.last_failure.error_type if step.last_failure else ""
        earlier = self._errors.get(run.run_id, error)
        # Every path must ``settle`` the alert that fell due. If the step does not count as
        # reported, its next failure may plan another alert.
        if earlier and live.failing.of(run, step).since_ns <= earlier.reported_ns:
            live.failing.settle(run, step, is_reported=True)
            return
        repeat_ns = earlier.reported_ns + ALERT_REPEAT_SECONDS * NANOSECONDS if earlier else 0
        if handler and handler.failing_ns and is_retried and live.clock_ns >= repeat_ns:
            if live.level >= QUIETER_REPORTS:
                self._errors.put(run.run_id, error, ReportedError(live.clock_ns))
            call = records.encode_plain((step.command.step, step.scheduled_ns))
            suffix = blake2b(call, digest_size=8).hexdigest()
            self._send(run, handler, f"alert-{run.run_id}-step-{suffix}", step)
            live.failing.settle(run, step, is_reported=True)
        else:
            live.failing.settle(run, step, is_reported=False)

    def note_parked(self) -> None:
        """End a log entry: bring ``waiting`` up to date."""
        live = self._live
        if self._handler(must_be_up=True) is None:
            self._forget_parked()
            return
        noticed = (each.run_id for each in live.notices if isinstance(each, _Change))
        to_review = noticed if self._is_current else live.parked
        for run_id in to_review:
            self._review(run_id)
        while ended := self.deferred.pop(live.clock_ns):
            _, ended_run_id, _, _ = ended
            self._review(ended_run_id)
        self._is_current = True

    def _review(self, run_id: RunId) -> None:
        """Put a run into ``waiting``, into ``deferred`` or into neither, according to its state."""
        self.waiting.discard(run_id)
        if earlier := self._grace_ends.pop(run_id, None):
            self.deferred.discard(earlier)
        if not self._is_due(run_id):
            return
        end_ns = self._grace_end_ns(self._live.parked[run_id])
        if end_ns <= self._live.clock_ns:
            self.waiting.add(run_id)
        else:
            self._grace_ends[run_id] = (end_ns, run_id, DueKind.ALERT, ())
            self.deferred.add(self._grace_ends[run_id])

    def _grace_end_ns(self, run: RunState) -> int:
        """The time until which a task that lacks its code is not reported, or 0 for any other run.

        The period counts from ``aside_ns``, when the parked task gave up its queue slot. That is
        set only from level 10 on, so older groups have no grace period.
        """
        queued = self._live.queued.of(run)
        if run.workflow_type == TASK_TYPE and run.has_mismatch and queued and queued.aside_ns:
            return queued.aside_ns + TASK_DEPLOY_SECONDS * NANOSECONDS
        return 0

    def _forget_parked(self) -> None:
        """Empty ``waiting`` and ``deferred``, so that ``note_parked`` rebuilds them."""
        while self._grace_ends:
            _, grace_end = self._grace_ends.popitem()
            self.deferred.discard(grace_end)
        self.waiting.clear()
        self._is_current = False

    @property
    def next_due_ns(self) -> int | None:
        """The time at which the next log entry is needed."""
        period = self._live.clock_ns // ALERT_BATCH_NS
        return (period + 1) * ALERT_BATCH_NS if self.waiting else self.deferred.next_ns

    def report_parked(self, before_ns: int) -> None:
        """Report one batch in each period. ``before_ns`` is the time of the previous entry."""
        if self._live.clock_ns // ALERT_BATCH_NS == before_ns // ALERT_BATCH_NS:
            return
        for run_id in nsmallest(ALERTS_AT_ONCE_MAX, self.waiting):
            self.waiting.remove(run_id)
            if self._is_due(run_id) and (handler := self._handler(must_be_up=True)):
                run = self._live.parked[run_id]
                self._reported.put(run_id, "", Reported(run.position))
                self._send(run, handler, f"alert-{run_id}-{run.position}")

    def _is_due(self, run_id: RunId) -> bool:
        """True if the run is parked, and has not been reported at its current position."""
        run = self._live.parked.get(run_id)
        if run is None or run.workflow_type in BUILT_IN_TYPES or self._is_handler(run):
            return False
        return self._reported.get(run_id) not in (_NEVER, Reported(run.position))

    def _is_of_alert(self, run: RunState | RunSummary) -> bool:
        """True for an alert, a fork of an alert, and their descendants."""
        return self._is_handler(run) or self._reported.get(run.run_id) == _NEVER

    def _is_handler(self, run: RunState | RunSummary) -> bool:
        return any(run.workflow_type == each.workflow_type for each in self.handlers.values())

    def marked(self, lane: Lane, send: Send, start: StartChild) -> Send:
        """Mark the start of a child if it descends from an alert."""
        parent = self._live.find(lane.sender, lane.run_id)
        is_marked = parent is not None and self._is_of_alert(parent)
        return evolve(send, message=evolve(start, of_alert=True)) if is_marked else send

    def never_report(self, run_id: RunId) -> None:
        """Note that a new run is an alert, or descends from an alert."""
        self._reported.put(run_id, "", _NEVER)

    # -- the message ------------------------------------------------------------------------------

    def _send(
        self, run: RunState, handler: Handler, alert_id: str, step: PendingStep | None = None
    ) -> None:
        live = self._live
        alert = Alert(
            run.workflow_id,
            run.run_id,
            run.workflow_type,
            run.version,
            self._parent_id(run),
            run.status,
            run.reason,
            step.last_failure if step else run.failure,
            # An input whose encryption key is missing would park the handler too.
            b"" if missing_key_of(run.reason) else self._context_of(run),
            step.command.name if step else "",
            live.retention.task_of(run) if live.level >= TASK_NAMES else "",
        )
        filing = live.retention.filing_of(run.run_id) or Filing()
        inherited = tuple(
            (name, value) for name, value in filing.attributes if name in handler.searchable
        )
        key = ((), alert_id, 0)  # like a step's key: branch path, name and occurrence
        run_id = id_of_message(run.run_id, key)
        send = Send(key, alert_id, run_id, StartAlert(alert), Wanted.NONE, attributes=inherited)
        live.outbox.send(run, send)

    def _parent_id(self, run: RunState) -> str:
        """Empty if the run has no parent, or was started by a built-in actor such as a schedule."""
        parent = self._live.outbox.relations.of((run.slot, run.run_id)).parent
        parent_id: str = records.decode(parent).workflow_id if parent else ""
        return "" if parent_id.partition("/")[0] in BUILT_IN_TYPES else parent_id

    def _context_of(self, run: RunState) -> bytes:
        """Arguments with the context of a run, or of the message at which an actor is parked."""
        event: object = None
        if (actor := self._actors.active.get(run.run_id)) is None:
            event = self._live.history.started(run.run_id)
        elif actor.current is not None:
            event = actor.current.event
        elif run.inbox:
            event = self._live.inbox.event(run, min(run.inbox))
        arguments: bytes = getattr(event, "arguments", b"")
        if is_sealed(arguments):
            return arguments
        with suppress(InvalidInput):
            return with_context(_NO_ARGUMENTS, context_of(arguments))
        return b""

    def start(self, state: "MachineState", send: Send, alert: Alert) -> Reply:
        """Start the handler. Its stored input has only what needs no encryption."""
        level = self._live.level
        handler = self._handler()
        queue_key = alert.task or alert.workflow_type
        # A character takes at most four bytes in UTF-8.
        place = QueuePlace(ALERT_QUEUE, queue_key[: QUEUE_KEY_BYTES_MAX // 4], 0)
        needed = FAILING_STEPS if alert.step else FAILURE_HANDLERS
        if level < needed or handler is None or state.declarations.refusal(place):
            # ``Overloaded`` makes the message wait in the outbox for another delivery.
            return Rejected("Overloaded", "no node has declared a failure handler yet")
        names: tuple[str, ...] = ("workflow_id", "run_id", "workflow_type", "version", "parent_id")
        names += ("step",) if alert.step else ()
        names += ("task",) if alert.task else ()
        shown = {name: getattr(alert, name) for name in names} | {"status": alert.status.value}
        arguments = payloads.encode_payload([shown], Any, "alert", level=level, described=False)
        run_id = RunId(send.run_id)
        code = (handler.workflow_type, handler.version)
        # Node 0 means that no owner is preferred.
        start = StartRun(send.target, run_id, *code, arguments, NodeId(0))
        start = evolve(start, filing=Filing(send.attributes), policy=StartPolicy(place=place))
        reply = start.apply(state, alert=alert)
        if run_id in self._live.open:
            self.never_report(run_id)
        return reply
