"""Hands an attempt of a step to the code that runs it, and enforces its time limit.

A job normally passes through three stages:

1. In the node's event loop, ``attend`` passes the job to ``runner.begin``.
2. A thread or an event loop calls ``job.take``, which makes it the *taker*, and runs the body.
3. Back in the node's event loop, ``job.settle`` delivers the outcome.

After a timeout or a cancellation, the node calls ``give_up``, which can race with ``take``. No lock
is needed: both append to the list ``_takers``, which is atomic, and the first entry wins. The
node's entry is None, so the body never begins if None comes first.
"""

import math
from collections.abc import Callable
from typing import Any, Protocol

import trio
from attrs import define, field

from flowactor.concurrency import Promise
from flowactor.limits import LOOK_SECONDS, STEP_GRACE_SECONDS
from flowactor.machine.attempts.reasons import Phase, Reason
from flowactor.steps.attempts.endings import ended_by
from flowactor.steps.attempts.gate import StartGate
from flowactor.steps.attempts.stop_evidence import StopEvidence
from flowactor.steps.outcomes import Outcome
from flowactor.workflow import StepCall, StepInfo


@define(eq=False)
class Job:
    """One attempt of a step. It may be offered to several event loops, but runs at most once.

    Attributes:
        seconds: the time limit, or None.
        ended: called once the body has really ended or can no longer begin, to return its slots.
        evidence: tells whether a stop may have made the body fail. None in simulations.
        begun: when the body began, by the clock of the node's event loop; infinite until then.
        waited: the seconds for which the body has been held back since it began. They do not
            count toward its time limit.
        outcome: settled in the node's event loop, with None if the body was cancelled.
        running: what the runner needs to cancel the body. Only the runner uses it. Set it after
            ``take`` without an ``await`` in between, because the job may be cancelled as soon as it
            is taken.
        grace_seconds: how long the node waits for the body after it has cancelled it.
    """

    call: StepCall
    info: StepInfo
    seconds: float | None
    ended: Callable[[], None]
    evidence: StopEvidence | None = None
    outcome: Promise[Outcome | None] = field(factory=Promise)
    running: Any = None
    begun: float = math.inf
    waited: float = 0.0
    grace_seconds: float = STEP_GRACE_SECONDS
    # When the body's current wait began (see ``set_waiting``). None while it is not held back.
    _waiting_since: float | None = None
    _takers: list[object] = field(factory=list)
    _now: Callable[[], float] = field(factory=lambda: trio.lowlevel.current_clock().current_time)

    @property
    def gate(self) -> StartGate | None:
        """If there is one, the runner must ask at it right before it calls the body."""
        return getattr(self.info.reporter, "gate", None)

    @property
    def phase(self) -> Phase:
        """How far the attempt has come, as far as the node knows."""
        if self.outcome.done:
            return Phase.ENDED
        return Phase.WAITING if self.begun == math.inf else Phase.MAY_HAVE_BEGUN

    @property
    def is_taken(self) -> bool:
        """True once the body begins, or the job is given up."""
        return bool(self._takers)

    @property
    def taker(self) -> object | None:
        """Who runs the body, or None if nobody does."""
        return self._takers[0] if self._takers else None

    @property
    def is_given_up(self) -> bool:
        """True once the node no longer waits for the outcome."""
        return None in self._takers

    @property
    def has_outcome(self) -> bool:
        """See ``ConnectionUser``."""
        return self.outcome.done

    @property
    def is_plain(self) -> bool:
        """See ``ConnectionUser``."""
        return self.call.is_plain

    @property
    def has_own_process(self) -> bool:
        """See ``ConnectionUser``. A job stays in its node, even if the body runs elsewhere."""
        return False

    def is_over(self) -> bool:
        """True once the node has the outcome, or no longer waits for it."""
        return self.outcome.done or self.is_given_up

    def take(self, taker: object) -> bool:
        """Return True if ``taker`` must run the body. For any thread."""
        if self._takers:
            return False
        # Set this first, so that no thread sees a running body without its start time.
        self.begun = self._now()
        self._takers.append(taker)
        return self._takers[0] is taker

    def set_waiting(self, is_waiting: bool) -> None:
        """Stop the clock of the time limit while the body waits for CPU time or a database
        connection, or restart it. Any thread may call this.
        """
        since = self._waiting_since
        was_waiting = since is not None
        if is_waiting == was_waiting:
            return
        now = self._now()
        if since is not None and self.is_taken:
            self.waited += now - since
        self._waiting_since = now if is_waiting else None
        if self.info.reporter is not None:
            self.info.reporter.set_waiting(is_waiting)

    def add_wait(self, seconds: float) -> None:
        """Extend the time limit by the time that the body has lost to CPU-bound bodies. Call this
        in the node's event loop.
        """
        self.waited += seconds
        if self.info.reporter is not None:
            self.info.reporter.add_wait(seconds)

    def deadline(self, now: float) -> float:
        """The earliest time at which the body can exceed its time limit."""
        assert self.seconds is not None, "only for a job with a time limit"
        since = self._waiting_since
        # A body that has not begun yet is treated as if it began now.
        deadline = min(now, self.begun) + self.seconds + self.waited
        if since is None or since >= deadline:
            return deadline
        # The body is held back, so its clock is stopped. Check again after its remaining time.
        return now + max(LOOK_SECONDS, min(self.seconds, deadline - since))

    def give_up(self) -> Any:
        """Prevent the body from beginning. Return who runs it, or None if nobody does."""
        self._takers.append(None)
        return self._takers[0]

    def withdraw(self) -> None:
        """Return the slots of a job that will not begin, because its node is stopping. It gets no
        outcome, and runs under the next owner. In the node's event loop.
        """
        if not self.is_taken:
            ended = self.ended
            # ``_wait_for_cleanup`` will call it again, but the slots must be returned only once.
            self.ended = lambda: None
            ended()

    def settle(self, outcome: Outcome | None) -> None:
        """The body has ended. In the node's event loop."""
        self.ended()
        self.outcome.set(outcome)

    def fail(self, stop: BaseException) -> None:
        """Like ``settle``, with an error that ends the node."""
        self.ended()
        self.outcome.fail(stop)


class BodyRunner(Protocol):
    """Runs bodies, for example in threads. All methods are called in the node's event loop and
    never block.
    """

    cancels: bool
    """Whether a body can be told to end."""

    def begin(self, job: Job) -> None:
        """Run the body soon, if ``job.take`` allows it. When it has ended, ``job.settle`` is called
        in the node's event loop.
        """

    def cancel(self, job: Job, taker: Any) -> None:
        """Cancel the body, which ``taker`` runs."""


class BegunJob:
    """Begins a job without a time limit, and is its ``Body``."""

    __slots__ = ("_job", "_runner", "outcome")

    def __init__(self, job: Job, runner: BodyRunner) -> None:
        self._job = job
        self._runner = runner
        self.outcome = job.outcome
        _begin(job, runner)

    def result(self) -> Outcome | None:
        """See ``Body``."""
        return self.outcome.result()

    def cancel(self) -> None:
        """See ``Body``."""
        _cancel(self._job, self._runner)

    async def wait_for_cleanup(self) -> None:
        """See ``Body``."""
        await _wait_for_cleanup(self._job, self._runner)


async def attend(job: Job, runner: BodyRunner) -> Outcome | None:
    """Run the job with ``runner`` and wait for its outcome. Return None after a timeout.

    The time limit counts from the beginning of the body, which may be late on a busy node, and
    stops while the body is held back. A cancelled body has its ``grace_seconds`` to clean up. Then
    it is abandoned.
    """
    _begin(job, runner)
    try:
        if job.seconds is None:
            return await job.outcome.wait()
        while (now := trio.current_time()) < (deadline := job.deadline(now)):
            with trio.move_on_at(deadline):
                return await job.outcome.wait()
    except trio.Cancelled:
        await _end(job, runner)
        raise
    job.info.stop.note(Reason.TIMED_OUT)
    return await _end(job, runner)


def _begin(job: Job, runner: BodyRunner) -> None:
    try:
        runner.begin(job)
    except RuntimeError as error:  # the system has no more threads
        job.give_up()
        job.settle(ended_by(Reason.NOT_BEGUN, error))


async def _end(job: Job, runner: BodyRunner) -> Outcome | None:
    """Cancel the job. If the body still produces an outcome in time, return that outcome."""
    _cancel(job, runner)
    return await _wait_for_cleanup(job, runner)


def _cancel(job: Job, runner: BodyRunner) -> None:
    """Prevent the body from beginning, or tell it to end."""
    if job.outcome.done:
        return
    job.info.stop.note_cancellation()
    taker = job.give_up()
    if taker is not None and runner.cancels:
        runner.cancel(job, taker)
    elif taker is not None and job.info.tasks is not None:
        job.info.tasks.stop()  # the thread of an async task only waits for its coroutine


async def _wait_for_cleanup(job: Job, runner: BodyRunner) -> Outcome | None:
    """After ``_cancel``: return the body's outcome, if it produces one in time."""
    if job.outcome.done:
        return job.outcome.result()
    if job.taker is None:  # the body never began, so no runner will call ``settle``
        job.ended()
    elif runner.cancels or (job.info.tasks is not None and job.info.tasks.is_running):
        with trio.move_on_after(job.grace_seconds, shield=True):
            return await job.outcome.wait()
    return None
