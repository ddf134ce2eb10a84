"""Runs a worker's step bodies, and keeps their results until an owner has them.

In a node's ``Begin`` message, ``attempt`` counts the tries of the step, and ``number`` identifies
the request on its connection.

A body belongs to a step, not to a connection. Each owner that has a claim on it gets its outcome.
Usually there is one claim. There is none while the run changes its owner, and there are two while
the old owner has not noticed the change. A body without a claim is cancelled after a lease.

Two kinds of body are kept for ten minutes instead, unless a node refuses them first. A body in a
thread cannot be stopped, so giving it up would only start a second one beside it. And if a node has
stopped in an orderly way, it is expected back, and nobody else is executing its steps.

When an owner stops waiting, it sends ``Stop``. That cancels the body if the step has ended or the
attempt has timed out. After a change of owner, a move to another group or a lost connection, the
body only loses the claim. An outdated owner cannot cancel a body that a later attempt has claimed.

**Adoption.** Beats list the keys of the bodies and results that the worker holds, and a repeated
attempt goes straight to the holder. If that information was outdated, the worker answers
``Unknown``, and the attempt is offered as usual. ``results`` says how long results are held. A
first attempt never adopts anything, because a held key then belongs to an earlier use of the same
run id.

``is_adoptable`` decides what can be adopted. It excludes bodies that have failed, were cancelled,
or have sent to a stream. Checkpoints need no such rule: the body waits until each one is committed,
and the worker sends unanswered requests again to the next owner.

Adoption saves work, but correctness does not depend on it. If a new owner has not yet heard of a
body, it starts the step again. ``tests/features/workers/test_adoption.py`` checks these rules.
"""

import math
from collections.abc import Callable, Mapping
from functools import partial
from itertools import chain, islice
from typing import Final, Protocol

import trio

from flowactor.concurrency.bridge.crossing import Crossing
from flowactor.errors import MalformedDataError, WorkerLost
from flowactor.identity import RunId
from flowactor.levels import ATTEMPT_REASONS
from flowactor.limits import WORKER_KEEP_SECONDS, WORKER_UNCLAIMED_MAX
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.execution.traces import TraceContext
from flowactor.machine.failures import Failure
from flowactor.machine.start_policy import QueuePlace
from flowactor.observability.events import Observer, StepAbandoned, StepFinished, StepStarted
from flowactor.observability.tracing import below
from flowactor.protocol.workers import (
    AtGate,
    Begin,
    BodyEnded,
    Ended,
    OutOfTime,
    TasksEnding,
    Unclaimed,
    Unknown,
)
from flowactor.steps import StepExecutor, TakenSlots
from flowactor.steps.attempts.endings import ended_by, stopped
from flowactor.steps.attempts.gate import StartGate
from flowactor.steps.attempts.old_reports import without_reason
from flowactor.steps.leftovers import has_leftovers, wait_for_leftovers
from flowactor.worker.reports import BodyReports
from flowactor.worker.results import KeptResults
from flowactor.workflow import StepCall, StepInfo
from flowactor.workflow.steps.attempt_tasks import AttemptTasks
from flowactor.workflow.steps.calls import StopNote
from flowactor.workflow.steps.checkpoints import Checkpoints
from flowactor.workflow.steps.transactional import is_transactional

_RESULT_WAIT_SECONDS: Final = 60.0
"""How long a draining worker waits to deliver a result that gets the long wait. The node may have
been shut down together with this worker, and never collect it.
"""

MakeCall = Callable[[Begin], StepCall]


class Claimant(Protocol):
    """The connection to a node.

    Attributes:
        claims: the bodies for which the node waits, by ``Begin.number``.
        confirmed_at: when the worker sent the last beat that the node has answered.
    """

    claims: "dict[int, WorkerBody]"
    confirmed_at: float

    @property
    def unsent_bytes(self) -> int:
        """The size of the messages that wait to be sent."""

    def send(self, message: object) -> None:
        """Queue a message."""


class WorkerBody:
    """One execution of a step, and afterwards its result.

    Attributes:
        claims: for each connection and number, the attempt that the owner is at.
        watchers: the connections and numbers that are told when the function has really ended.
        patient_claims: the claims whose owners wait for the body's asyncio tasks after a timeout.
        scope: cancels the body. It has a deadline while there is no claim.
        outcome: None while the body runs.
        claimed_until: the latest end of a lease among the claims that have ended.
        is_delivered: an owner was sent the outcome.
        is_awaited: owners want the outcome even after they have cancelled the body.
        identity: what a node needs to look the step up.
        awaited_name: names a task, or a step that cannot be repeated. Empty for any other step.
        is_in_thread: the function runs in a thread of this process.
        released_by: the connection whose node has let go of the body on purpose.
        ended_at: when the body got its outcome.
        is_stopped: the worker has cancelled the body, because it is stopping.
        is_out_of_time: an owner has cancelled the body, because it has exceeded a time limit.
        stop: tells the body why it is cancelled.
    """

    def __init__(self, begin: Begin, reports: "Callable[[WorkerBody], BodyReports]") -> None:
        self.key: Final = begin.key
        self.identity: Final = Unclaimed(
            begin.key, begin.run_id, begin.scope, begin.step, begin.occurrence
        )
        self.claims: Final[dict[tuple[Claimant, int], int]] = {}
        self.watchers: Final[list[tuple[Claimant, int]]] = []
        self.patient_claims: Final[list[tuple[Claimant, int]]] = []
        self.scope: Final = trio.CancelScope()
        self.stop: Final = StopNote(self._why_stopped)
        self.reports: Final = reports(self)
        self.outcome: bytes | Failure | OutOfTime | None = None
        self.is_delivered = self.is_awaited = self.is_stopped = self.is_out_of_time = False
        self.awaited_name = ""
        self.is_in_thread = False
        self.released_by: Claimant | None = None
        self.claimed_until = self.ended_at = -math.inf

    def _why_stopped(self) -> Reason:
        """An owner that cancels the body notes its own reason."""
        if self.is_out_of_time:
            return Reason.TIMED_OUT
        # The end of the whole worker cancels the body through an outer scope.
        return Reason.OWNER_LOST if self.is_cancelled and not self.is_stopped else Reason.STOPPED

    @property
    def is_cancelled(self) -> bool:
        """True if an owner has cancelled the body, or its lease has ended."""
        return self.scope.cancel_called

    @property
    def has_streamed(self) -> bool:
        """True if the body has sent a value to a stream."""
        return self.reports.has_streamed

    @property
    def has_failed(self) -> bool:
        """True if the body has ended without a result."""
        return self.outcome is not None and not isinstance(self.outcome, bytes)


def is_adoptable(body: WorkerBody) -> bool:
    """True if another attempt may adopt the body or its result.

    The stream values of a body may have died with its owner. An attempt that adopted it would then
    succeed with a gap in the stream. A body that waits at its gate has nothing to hand over.
    """
    is_at_gate = body.reports.gate is not None and not body.reports.gate.opened.done
    return not (is_at_gate or body.has_failed or body.is_cancelled or body.has_streamed)


def lease_end(claimant: Claimant, lease: float) -> float:
    """Until when a claim that has just ended keeps a body alive. This counts from the sending of a
    beat, so the worker gives up a body no later than a node gives up a silent worker.
    """
    return claimant.confirmed_at + lease


class BodyProbe:
    """Lets the simulator's checkers watch the bodies of a worker. These methods do nothing."""

    def began(self, body: WorkerBody, begin: Begin, taken: TakenSlots) -> None:
        """An attempt starts a body in these slots."""

    def assigned(self, begin: Begin) -> None:
        """A node has sent an attempt."""

    def adopted(self, body: WorkerBody, begin: Begin) -> None:
        """An attempt takes over a body or its result."""

    def finished(self, body: WorkerBody, begin: Begin) -> None:
        """A body has its outcome. ``begin`` is the attempt that started it."""


class Bodies:
    """All bodies of one worker. Everything is called in the worker's event loop.

    Args:
        tasks: runs a task for each body.
        executor: runs the bodies, and has the worker's slots.
        calls: for the name of each step, a function that makes its call.
        lease: in seconds.
        client: returns the client that bodies may use.
        observer: told when bodies start and finish.

    Attributes:
        on_unclaimed: called when a body has lost its last claim and waits to be adopted.
        probe: replaced in simulations.
    """

    def __init__(
        self,
        tasks: trio.Nursery,
        executor: StepExecutor,
        calls: Mapping[str, MakeCall],
        lease: float,
        client: Callable[[], object],
        observer: Observer,
    ) -> None:
        self.slots: Final = executor.slots
        self.on_unclaimed: Callable[[], None] = lambda: None
        self.probe = BodyProbe()
        self._tasks: Final = tasks
        self._executor: Final = executor
        self._calls: Final = calls
        self._lease: Final = lease
        self._client: Final = client
        self._observer: Final = observer
        self._to_loop: Final = Crossing()
        self._to_loop.open(trio.lowlevel.current_trio_token().run_sync_soon)
        self._bodies: Final[dict[str, WorkerBody]] = {}  # the newest running body of each key
        # An ordered set of all running bodies, including any that a newer body has replaced.
        self._running: Final[dict[WorkerBody, None]] = {}
        self._results: Final = KeptResults[WorkerBody](lease)

    def running(self, key: str) -> WorkerBody | None:
        """Return the newest running body of a step. Any thread may call this."""
        return self._bodies.get(key)

    def adoptable_keys(self) -> tuple[str, ...]:
        """Return the keys of the bodies and results that can be adopted, which each beat lists."""
        running = (key for key, body in self._bodies.items() if is_adoptable(body))
        return (*running, *self._results.all_keys())

    def unclaimed(self) -> tuple[Unclaimed, ...]:
        """Return the bodies and results without an owner, which a node may refuse."""
        running = (
            body
            for body in self._bodies.values()
            if not body.claims and is_adoptable(body) and body.scope.deadline > body.claimed_until
        )
        bodies = islice(chain(running, self._results.unclaimed()), WORKER_UNCLAIMED_MAX)
        return tuple(body.identity for body in bodies)

    @property
    def is_busy(self) -> bool:
        """True while a body runs, or a recent result waits for an owner."""
        return bool(self._running or self._undelivered())

    def awaited_names(self) -> list[str]:
        """Name the attempts that get the long wait of a drain (``machine.owners.waits``)."""
        bodies = (*(body for body in self._running if not body.is_cancelled), *self._undelivered())
        return [body.awaited_name for body in bodies if body.awaited_name]

    def _undelivered(self) -> list[WorkerBody]:
        since = trio.current_time() - _RESULT_WAIT_SECONDS
        unclaimed = self._results.unclaimed()
        return [body for body in unclaimed if not body.is_delivered and body.ended_at > since]

    def cut_off_steps(self) -> int:
        """Cancel the bodies of ordinary steps, so that they run elsewhere. Return their number."""
        steps = [body for body in self._running if not (body.awaited_name or body.is_cancelled)]
        for body in steps:
            body.is_stopped = True
            body.scope.cancel()
        return len(steps)

    # -- what nodes say ---------------------------------------------------------------------------

    def begin(self, claimant: Claimant, begin: Begin, taken: TakenSlots | None) -> None:
        """Attach an attempt to the body that is held for its step. Otherwise start a body in the
        ``taken`` slots, or answer ``Unknown`` if there are none.

        A first attempt has nothing to adopt. If its key is held, the run id is being used again,
        for example after a restore, and the held body may have had other arguments.

        Raises:
            MalformedDataError: the worker has not asked for this.
        """
        if begin.step not in self._calls or not isinstance(begin.arguments, bytes):
            raise MalformedDataError("the node sent a step that this worker cannot execute")
        self.probe.assigned(begin)
        body = self._bodies.get(begin.key) or self._results.get(begin.key)
        if body is not None and begin.attempt > 1 and is_adoptable(body):
            if taken is not None:
                taken.release()
            self.probe.adopted(body, begin)
            self._claim(body, claimant, begin)
        elif taken is None:
            claimant.send(Unknown(begin.number))
        else:
            self._results.drop(begin.key)
            body = self._bodies[begin.key] = WorkerBody(begin, partial(self._reports, begin))
            self._running[body] = None
            self.probe.began(body, begin, taken)
            self._claim(body, claimant, begin)
            self._tasks.start_soon(self._run, body, begin, taken, name=f"step {begin.step}")

    def stop(self, claimant: Claimant, number: int, *, cancel: bool) -> None:
        """End a claim. An outdated owner cannot cancel a body that a later attempt has adopted."""
        body = claimant.claims.get(number)
        if body is None:
            return
        attempt = body.claims[claimant, number]
        # An owner that waits for a cancelled body keeps its claim, so that it gets ``Ended``.
        if not (cancel and body.is_awaited):
            del claimant.claims[number], body.claims[claimant, number]
        body.claimed_until = max(body.claimed_until, lease_end(claimant, self._lease))
        if cancel and all(other <= attempt for other in body.claims.values()):
            body.stop.note(Reason.CANCELLED)
            body.scope.cancel()
        elif not body.claims and is_adoptable(body):
            # Keep it running, so that another owner can adopt it.
            body.scope.deadline = _kept_until(body) if body.is_in_thread else body.claimed_until
            self.on_unclaimed()
        elif not body.claims:
            body.scope.cancel()

    def lose(self, claimant: Claimant) -> None:
        """End the claims of a connection that has ended. If its node had just let go of bodies, it
        has stopped in an orderly way.
        """
        for number in list(claimant.claims):
            self.stop(claimant, number, cancel=False)
        for body in self._running:
            if body.released_by is claimant and not body.claims and is_adoptable(body):
                body.scope.deadline = _kept_until(body)
        self._results.doubt_all()

    def refuse(self, key: str) -> None:
        """Give up an unclaimed body or result that no owner will want. A body keeps its lease."""
        body = self._bodies.get(key)
        if body is not None and not body.claims:
            body.scope.deadline = body.claimed_until
        self._results.refuse(key)

    def note_timeout(self, claimant: Claimant, number: int) -> None:
        """The ``stop`` that follows is due to a time limit."""
        body = claimant.claims.get(number)
        if body is not None and body.claims[claimant, number] == max(body.claims.values()):
            body.stop.note(Reason.TIMED_OUT)

    def time_out(self, claimant: Claimant, number: int) -> None:
        """Cancel a body, but keep the claim. An outdated owner is ignored, as in ``stop``."""
        body = claimant.claims.get(number)
        if body is not None and body.claims[claimant, number] == max(body.claims.values()):
            body.is_out_of_time = True
            body.scope.cancel()

    def _claim(self, body: WorkerBody, claimant: Claimant, begin: Begin) -> None:
        """Make an owner wait for the body, or send it the outcome if the body has finished."""
        if body.outcome is not None:
            body.is_delivered = True
            self._keep(body)
            claimant.send(Ended(begin.number, body.outcome))
            return
        body.claims[claimant, begin.number] = begin.attempt
        claimant.claims[begin.number] = body
        # ``cleanup_ms`` is how long a cancelled body gets to end, with ``on_cancel="wait"``.
        body.is_awaited |= begin.cleanup_ms > 0
        if begin.reports_end:
            body.watchers.append((claimant, begin.number))
        if begin.cancel_timeout_ms:
            body.patient_claims.append((claimant, begin.number))
        body.scope.deadline = math.inf
        body.released_by = None
        body.reports.repeat()

    # -- running ----------------------------------------------------------------------------------

    def _reports(self, begin: Begin, body: WorkerBody) -> BodyReports:
        def unsent_bytes() -> int:
            return max((claimant.unsent_bytes for claimant, _ in list(body.claims)), default=0)

        on_news = partial(self._report, body)
        return BodyReports(begin, self._tasks, on_news, unsent_bytes, self._to_loop)

    def _report(self, body: WorkerBody) -> None:
        """Send the body's pending reports to its newest owner.

        Without an owner they stay buffered, and a body that can no longer be adopted is cancelled.
        """
        if body.claims:
            newest = max(body.claims.values())  # other owners could not record anything
            for message in body.reports.take():
                for (claimant, number), attempt in body.claims.items():
                    if attempt == newest:
                        claimant.send(message(number))
        elif not is_adoptable(body):
            body.scope.cancel()

    async def _run(self, body: WorkerBody, begin: Begin, taken: TakenSlots) -> None:
        """Execute a body in the ``taken`` slots, and deliver its outcome."""
        run_id = RunId(begin.run_id)
        reports = body.reports
        outcome: bytes | Failure | OutOfTime | None = None
        call = self._calls[begin.step](begin)
        info = self._info(begin, call, body)
        body.is_in_thread = call.is_plain and not call.in_process
        if begin.task or info.is_at_most_once:
            body.awaited_name = f"{begin.task or begin.step} ({begin.workflow_id})"
        body.stop.has_deadline_first = begin.has_deadline_first
        reports.prepare(is_plain=call.is_plain, is_slow=call.in_process)
        self._observer(StepStarted(run_id, info.name, begin.attempt))
        has_ended = trio.Event()

        def ended() -> None:
            taken.release()
            has_ended.set()
            for claimant, number in body.watchers:
                claimant.send(BodyEnded(number))

        try:
            with body.scope:
                if reports.gate is not None:
                    await self._pass_gate(body, reports.gate, call, ended)
                seconds = begin.timeout_ms / 1000 or None  # 0 means no timeout
                outcome = await self._executor.run(call, info, seconds, ended)
                # The executor returns None for a timeout. So ``outcome`` stays None only if the
                # scope is cancelled.
                outcome = OutOfTime(tuple(info.stopped_at)) if outcome is None else outcome
            if outcome is None and body.is_out_of_time:
                outcome = OutOfTime(tuple(info.stopped_at))
            if isinstance(outcome, OutOfTime) and has_leftovers(info):
                for claimant, number in body.patient_claims:
                    claimant.send(TasksEnding(number))
                await wait_for_leftovers(info)
        finally:
            reports.close()
            self._observer(StepFinished(run_id, info.name, begin.attempt, _NAMES[type(outcome)]))
            if not taken.is_returned:
                # The function is still running, as in a thread. It keeps its slots until it ends.
                taken.abandon()
                if not begin.cleanup_ms:
                    self._observer(StepAbandoned(run_id, info.name, begin.attempt, begin.task))
        if begin.cleanup_ms and not has_ended.is_set():
            with trio.move_on_after(begin.cleanup_ms / 1000):
                await has_ended.wait()
        if outcome is None and body.is_stopped:
            outcome = stopped(info)
        elif outcome is None:
            lost = WorkerLost(f"another owner has cancelled step {info.name}")
            outcome = ended_by(Reason.HOST_LOST, lost)
        if isinstance(outcome, Failure) and begin.level < ATTEMPT_REASONS:
            outcome = without_reason(outcome)
        self._finish(body, outcome)
        self.probe.finished(body, begin)

    async def _pass_gate(
        self, body: WorkerBody, gate: StartGate, call: StepCall, ended: Callable[[], None]
    ) -> None:
        """Tell the owner when the body is at its gate. Wait there, unless its runner will."""

        def tell_owner() -> None:
            for claimant, number in body.claims:
                claimant.send(AtGate(number))

        if self._executor.asks_at_gate(call):
            gate.asked.then(tell_owner)
            return
        tell_owner()
        try:
            await gate.opened.wait()
        except trio.Cancelled:
            ended()
            raise

    def _info(self, begin: Begin, call: StepCall, body: WorkerBody) -> StepInfo:
        trace = TraceContext.parse(begin.trace) if begin.trace else None
        has_reasons = begin.level >= ATTEMPT_REASONS
        knows_rule = has_reasons or call.in_process
        return StepInfo(
            workflow_id=begin.workflow_id,
            run_id=RunId(begin.run_id),
            step=(begin.scope, begin.step, begin.occurrence),
            attempt=begin.attempt,
            idempotency_key=begin.key,
            non_retryable=begin.non_retryable,
            level=begin.level,
            workflow_type=begin.workflow_type,
            original_run_id=RunId(begin.original_run_id),
            reporter=body.reports,
            stop=body.stop,
            is_last_attempt=begin.is_last_attempt,
            task=begin.task,
            row_keys=begin.row_keys,
            place=QueuePlace(begin.queue, priority=begin.priority) if begin.queue else None,
            is_at_most_once=not begin.is_repeatable if knows_rule else call.at_most_once,
            is_transactional=is_transactional(call.function),
            lost_commits=begin.lost_commits if has_reasons else begin.attempt - 1,
            around=None if trace is None else partial(below, trace),
            client=None if call.in_process else self._client,
            is_plain=call.is_plain,
            run_level=call.run_level,
            checkpoints=None if call.is_plain else Checkpoints(call.run_level),
            tasks=AttemptTasks(begin.cancel_timeout_ms / 1000 or call.cancel_timeout),
        )

    def _finish(self, body: WorkerBody, outcome: bytes | Failure | OutOfTime) -> None:
        """Send the outcome to every waiting owner, and keep it if a later attempt may adopt it."""
        self._report(body)  # the last reports must reach the owner before ``Ended``
        body.outcome = outcome
        body.ended_at = trio.current_time()
        body.is_delivered = bool(body.claims)
        for claimant, number in body.claims:
            del claimant.claims[number]
            claimant.send(Ended(number, outcome))
        body.claims.clear()
        del self._running[body]
        if self._bodies.get(body.key) is body:
            del self._bodies[body.key]
            if is_adoptable(body):
                # Clear the deadline. Once it had passed, the scope would count as cancelled, and
                # the result could no longer be adopted.
                body.scope.deadline = math.inf
                self._keep(body)

    def _keep(self, body: WorkerBody) -> None:
        assert isinstance(body.outcome, bytes), "only results can be adopted"
        self._results.keep(body.key, body, body.outcome, is_sent=body.is_delivered)


_NAMES: Final[dict[type, str]] = {
    bytes: "completed",
    Failure: "failed",
    OutOfTime: "timed out",
    type(None): "cancelled",
}


def _kept_until(body: WorkerBody) -> float:
    """The end of the time for which a body outlives its lease."""
    return max(body.claimed_until, trio.current_time() + WORKER_KEEP_SECONDS)
