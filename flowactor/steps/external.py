"""Runs step bodies on the executors of ``App(executors=)``, such as a pool or a Dask cluster.

An executor's methods may block, so each executor has a thread that creates it and calls them. As
with worker processes, the other side imports the step's function by name, and only bytes and
failures come back.

**Bodies that must not be repeated.** An executor does not say when it calls a body, so the start is
recorded before the body is submitted (``attempts.gate``). Such a body must therefore not wait in
the executor's queue. The standard library's pools work in order, so a pool first gets an empty
probe. When that has run, the pool has room. All later jobs wait here until then.

**Other executors** are not trusted as far. Dask runs a call again if its worker dies, so they get
no bodies that must not be repeated. It also cancels a future whose body is running, so such a body
counts as running for its whole ``cancel_timeout``.
"""

import pickle
import threading
from collections import deque
from collections.abc import Callable
from concurrent import futures
from concurrent.futures import BrokenExecutor, Executor, Future
from contextlib import suppress
from contextvars import Context
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

import trio
from attrs import define, evolve

from flowactor._support.decimal_settings import current_settings, empty_context
from flowactor._support.lazy_classes import frozen
from flowactor._support.thread_errors import keep_running, log_thread_error
from flowactor.concurrency.bridge.crossing import Crossing
from flowactor.errors import ConfigurationError, WorkerLost, WorkflowMisuse
from flowactor.limits import STEP_GRACE_SECONDS
from flowactor.machine.attempts.reasons import Reason
from flowactor.steps.attempts.endings import ended_by
from flowactor.steps.attempts.gate import StartGate, wait_in_thread
from flowactor.steps.jobs import Job
from flowactor.steps.outcomes import Outcome
from flowactor.steps.worker import WorkerJob, call_body
from flowactor.workflow import Hook, LoopKind, encode_failure


class ExternalExecutor:
    """The ``BodyRunner`` for the bodies of one label. The executor is created when it is first
    needed, and again after it has broken.

    Args:
        label: the label, for messages.
        create: returns a new executor.
        default_loop: the kind of event loop for async bodies that do not name one.
        back: delivers outcomes to the node's event loop.
    """

    cancels = True  # tells the node that a body can be asked to end

    def __init__(
        self, label: str, create: Callable[[], Executor], default_loop: LoopKind, back: Crossing
    ) -> None:
        self._label: Final = label
        self._create: Final = create
        self._default_loop: Final[LoopKind] = default_loop
        self._back: Final = back
        self._calls: Final[SimpleQueue[Callable[[], object]]] = SimpleQueue()
        self._jobs: Final[set[Job]] = set()  # that the thread has yet to settle or skip
        self._thread: threading.Thread | None = None
        self._is_closed = False
        self._received = 0  # the number of the latest job; they are numbered from 1
        # Only the thread uses these:
        self._executor: Executor | None = None
        self._futures: Final[dict[Job, Future[Outcome]]] = {}
        self._line: Final[deque[tuple[Job, int]]] = deque()  # the jobs behind the probe
        self._probe: Future[int] | None = None
        self._refused: tuple[int, Outcome] = (0, b"")
        """The number of the last job that waited for an executor that could not be created, and
        the failure that all jobs up to that number get. The number is 0 if that never happened.
        """

    def begin(self, job: Job) -> None:
        """Queue the job for the executor's thread, and start that thread on first use."""
        if self._thread is None:
            name = f"flowactor executor {self._label}"
            # The empty context keeps the first job's context variables out of the thread.
            run = empty_context(current_settings()).run
            thread = threading.Thread(target=run, args=(keep_running, self._serve), name=name)
            thread.daemon = True
            thread.start()
            self._thread = thread
        self._received += 1
        self._jobs.add(job)
        self._calls.put(partial(self._enqueue, job, self._received))

    def cancel(self, job: Job, taker: object) -> None:  # noqa: ARG002
        """See ``BodyRunner``. Most executors can only cancel a body that has not started."""
        self._calls.put(partial(self._cancel, job))

    def close(self) -> None:
        """Cancel what can be cancelled and shut the executor down, without waiting for bodies."""
        self._is_closed = True
        self._calls.put(lambda: None)  # wakes the thread
        if self._thread is not None:
            self._thread.join(STEP_GRACE_SECONDS)

    # -- in the executor's thread -----------------------------------------------------------------

    def _serve(self) -> None:
        while not (self._is_closed and self._calls.empty()):
            try:
                self._calls.get()()
            except BaseException as error:  # noqa: BLE001  # any job may have been affected
                self._abandon_all(error)
                log_thread_error(error)
        for job in list(self._futures):
            self._cancel(job)
        self._discard(self._executor)

    def _abandon_all(self, error: BaseException) -> None:
        """Fail all attempts, so that they are retried on a new executor."""
        self._discard(self._executor)
        self._probe = None
        self._line.clear()
        for job in self._jobs.copy():
            self._cancel(job)
            self._futures.pop(job, None)
            # Skip only the jobs that the node gave up before they began.
            reason = job.phase.reason_for(Reason.HOST_LOST)
            if job.take(self) or job.running is self:
                what = f"failed while it had step {job.info.name}"
                self._settle(job, self._lost(what, error, reason))
            self._jobs.discard(job)

    def _enqueue(self, job: Job, number: int) -> None:
        self._line.append((job, number))
        self._advance()

    def _advance(self) -> None:
        while self._line and self._probe is None:
            self._submit(*self._line.popleft())

    def _submit(self, job: Job, number: int) -> None:
        """Pass a job to the executor, or fail it if that is impossible.

        The job is taken only after the executor has been created, because taking it starts its
        timeout.
        """
        # A job is already taken if the node has given it up, or ``_abandon_all`` has failed it.
        if job.is_taken or self._is_closed:
            self._jobs.discard(job)
            return
        # ``ready`` becomes the executor, or else the failure with which the job ends.
        if job.call.heartbeat:
            ready: Executor | Outcome = encode_failure(
                _no_reports(job.call.name, self._label, "have a heartbeat timeout")
            )
        else:
            ready = self._ready(number)
        if job.info.is_at_most_once and isinstance(ready, Executor) and not _is_pool(ready):
            ready = encode_failure(_might_repeat(job.info.name, self._label))
        if isinstance(ready, Executor) and (gate := job.gate) and not gate.opened.done:
            self._approach_gate(job, number, gate, ready)
            return
        if not job.take(self):
            self._jobs.discard(job)
            return
        job.running = self  # lets ``_abandon_all`` recognize a job that was taken here
        if not isinstance(ready, Executor):
            self._settle(job, ready)
            return
        try:
            future = self._futures[job] = ready.submit(self._task_of(job))
            future.add_done_callback(lambda _: self._calls.put(partial(self._done, job, ready)))
        except Exception as error:  # noqa: BLE001  # an executor may raise anything
            self._discard(ready)
            # These errors mean that it is broken or shut down. Others may be the step's own fault.
            reason = Reason.NOT_BEGUN if isinstance(error, RuntimeError) else Reason.HOST_LOST
            self._settle(job, self._lost(f"did not accept step {job.info.name}", error, reason))

    def _approach_gate(self, job: Job, number: int, gate: StartGate, executor: Executor) -> None:
        """Have the job's start recorded as soon as the pool has room for it."""
        try:
            probe = self._probe = executor.submit(int)
        except Exception as error:  # noqa: BLE001  # a subclass may raise anything
            self._discard(executor)
            self._fail_waiting(job, error)
            return
        probed = partial(self._probed, job, number, gate, executor, probe)
        probe.add_done_callback(lambda _: self._calls.put(probed))

    def _probed(
        self, job: Job, number: int, gate: StartGate, pool: Executor, probe: Future[int]
    ) -> None:
        """The pool has room for the job, or has failed."""
        if probe is not self._probe:
            return  # it was abandoned
        self._probe = None
        error = futures.CancelledError() if probe.cancelled() else probe.exception()
        self._jobs.discard(job)
        if error is not None:
            if isinstance(error, BrokenExecutor):
                self._discard(pool)
            self._fail_waiting(job, error)
        elif not (job.is_taken or self._is_closed) and wait_in_thread(
            gate, self._back, partial(self.begin, job)
        ):
            self._jobs.add(job)
            self._submit(job, number)
        self._advance()

    def _fail_waiting(self, job: Job, error: BaseException) -> None:
        if job.take(self):
            what = f"failed while step {job.info.name} was waiting"
            self._settle(job, self._lost(what, error, Reason.NOT_BEGUN))
        self._jobs.discard(job)

    def _ready(self, number: int) -> Executor | Outcome:
        """Return the executor, or the failure of the job with this number if there is none."""
        last_refused, failure = self._refused
        if number <= last_refused:
            return failure
        if self._executor is None:
            try:
                created: object = self._create()
            except (Exception, SystemExit) as error:  # noqa: BLE001  # users' code
                # Creating may take a long time, so the jobs that have waited share the failure.
                self._refused = (
                    self._received,
                    self._lost("could not be created", error, Reason.NOT_BEGUN),
                )
                return self._refused[1]
            if not isinstance(created, Executor):
                text = (
                    f'App: the function in executors["{self._label}"] returned {created!r:.80},'
                    " but it must return a concurrent.futures.Executor"
                )
                return encode_failure(ConfigurationError(text))
            self._executor = created
        return self._executor

    def _task_of(self, job: Job) -> "_Task":
        call = job.call
        loop = None if call.is_plain else call.loop or self._default_loop
        return _Task(WorkerJob.of(call, job.info), self._label, loop, (call.function, call.around))

    def _cancel(self, job: Job) -> None:
        if (future := self._futures.get(job)) is not None:
            with suppress(Exception):  # the executor has failed, and the job is abandoned anyway
                future.cancel()

    def _done(self, job: Job, executor: Executor) -> None:
        """Settle a job whose future is done. A body's own error arrives as a result, so an
        exception in the future means that the executor has failed.
        """
        future = self._futures.pop(job, None)
        if future is None:
            return  # it was abandoned
        if future.cancelled() and job.is_given_up and not _is_pool(executor):
            self._jobs.discard(job)
            self._back.put(trio.lowlevel.spawn_system_task, partial(_presume_ended, job))
            self._back.flush()
        elif future.cancelled():
            # The outcome None means that the body ended because the node had cancelled it.
            was_asked = job.is_given_up
            self._settle(job, None if was_asked else self._lost(f"cancelled step {job.info.name}"))
        elif (error := future.exception()) is None:
            self._settle(job, future.result())
        else:
            if isinstance(error, BrokenExecutor):
                self._discard(executor)
            self._settle(job, self._lost(f"failed while it ran step {job.info.name}", error))

    def _discard(self, executor: Executor | None) -> None:
        """Shut an executor down unless it was already replaced. The next job creates a new one."""
        if executor is not None and executor is self._executor:
            self._executor = None
            with suppress(Exception):  # it may be broken
                executor.shutdown(wait=False)

    def _lost(
        self, what: str, error: BaseException | None = None, reason: Reason = Reason.HOST_LOST
    ) -> Outcome:
        why = "" if error is None else f": {type(error).__name__}: {error}"
        lost = WorkerLost(f"the executor for the label {self._label!r} {what}{why}")
        return ended_by(reason, lost)

    def _settle(self, job: Job, outcome: Outcome | None) -> None:
        self._jobs.discard(job)
        self._back.put(job.settle, outcome)
        self._back.flush()


def _is_pool(executor: Executor) -> bool:
    return isinstance(executor, futures.ThreadPoolExecutor | futures.ProcessPoolExecutor)


def _might_repeat(step: str, label: str) -> ConfigurationError:
    return ConfigurationError(
        f"step {step} must not be repeated, but the executor for the label {label!r} may run a call"
        " again by itself. Run the step on a worker, a ThreadPoolExecutor or a ProcessPoolExecutor."
        " If you only want to turn off the retries of errors, write retry=fa.FAIL_ON_ERROR"
    )


async def _presume_ended(job: Job) -> None:
    """Settle a cancelled job whose end cannot be observed, once nothing waits for it any more."""
    await trio.sleep(job.call.cancel_timeout + STEP_GRACE_SECONDS)
    job.settle(None)


@frozen(eq=False, repr=False)
class _Task:
    """The callable that is submitted to an executor.

    Attributes:
        loop: the kind of event loop that the body needs; None for a plain function.
        code: the body and its hooks. When the task is pickled, they are imported by name instead.
    """

    job: WorkerJob
    label: str
    loop: LoopKind | None
    code: tuple[Callable[..., Any], tuple[Hook, ...]] | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        # As bytes, so that engines that inspect or rewrite their tasks leave the job alone.
        return _unpickled, (pickle.dumps(self.job), self.label, self.loop)

    def __call__(self) -> Outcome:
        job = self.job
        try:
            function, hooks = self.code or job.load()
            hooks = job.load_declaration(hooks)
        except BaseException as error:  # noqa: BLE001  # users' modules may raise anything
            return encode_failure(error, level=job.info.level)
        step_name = job.info.step[1]
        reporter = _NoReports(step_name, self.label, job.last_details or b"")
        info = evolve(job.info, reporter=reporter)
        return Context().run(call_body, function, hooks, job, info, self.loop)


def _unpickled(job: bytes, label: str, loop: LoopKind | None) -> _Task:
    return _Task(pickle.loads(job), label, loop)  # noqa: S301  # from our own node


@define
class _NoReports:
    """The ``Reporter`` of a body on an executor, which has no channel back to the node."""

    step: str
    label: str
    last_details: bytes

    def begin(self) -> None:
        """See ``Reporter``."""

    def add_wait(self, seconds: float) -> None:
        """See ``Reporter``."""

    def set_waiting(self, is_waiting: bool) -> None:
        """See ``Reporter``."""

    def heartbeat(self, details: bytes) -> None:  # noqa: ARG002
        """See ``Reporter``."""
        raise _no_reports(self.step, self.label, "send heartbeats")

    def send(self, stream: str, value: bytes) -> None:  # noqa: ARG002
        """See ``Reporter``."""
        raise _no_reports(self.step, self.label, f"send to the stream {stream}")


def _no_reports(step: str, label: str, what: str) -> WorkflowMisuse:
    return WorkflowMisuse(
        f"step {step} cannot {what}, because it runs on the executor for the label {label!r}, and"
        " an executor only returns the result. Run the step on a worker (flowactor worker), or"
        " with process=True"
    )
