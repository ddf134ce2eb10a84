"""Runs plain (non-async) steps, each in a worker thread.

``begin`` hands a job to the pacer, which delays it while too many threads compete for the GIL. The
pacer calls ``_launch`` to start the thread, and ``_live`` runs the step there. The outcome returns
to the node's event loop through ``back``, a thread-safe queue of calls.

A large fan-out waits for the pacer for a long time. So a step that must not be repeated asks at its
gate only when its thread has started, and a crash spares the steps that were still waiting.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context
from functools import partial
from typing import Final

import trio

from flowactor.concurrency.bridge.crossing import Crossing
from flowactor.concurrency.gil import PACER, EngineLoop, Enrolled, PacedBody
from flowactor.machine.attempts.reasons import Reason
from flowactor.orms.attempts import invoke_with_own_connections
from flowactor.steps.attempts.endings import ended_by, withdrawal
from flowactor.steps.attempts.gate import wait_in_thread
from flowactor.steps.attempts.stop_evidence import STOP_CHECK
from flowactor.steps.forked_bodies import exit_if_forked
from flowactor.steps.jobs import Job
from flowactor.steps.outcomes import Outcome, failure_of
from flowactor.steps.shared_loop import SHARED_LOOP, LoopAccess
from flowactor.steps.slots import Slots
from flowactor.steps.task_modules import import_task, needs_import
from flowactor.steps.variables import StepVariables
from flowactor.workflow import step_context
from flowactor.workflow.engine.errors.tracebacks import stopped_at


class WorkerThreads:
    """A thread for each body, which starts when the body has a permit (``gil.pacing``). Trio keeps
    idle threads for a while. They are daemons, so a body that never ends does not keep the process.
    """

    cancels = False

    def __init__(
        self, back: Crossing, slots: Slots, variables: StepVariables, shared_loop: LoopAccess
    ) -> None:
        self._shared_loop: Final = shared_loop
        self._variables: Final = variables
        self._back: Final = back
        self._slots: Final = slots
        self._engine: EngineLoop | None = None

    def close(self) -> None:
        """The node ends."""
        if self._engine is not None:
            self._engine.close()

    def begin(self, job: Job) -> None:
        """See ``BodyRunner``."""
        self._engine = self._engine or EngineLoop()
        launch = partial(self._launch, job, self._variables.for_step())
        refuse, add_wait = partial(self._refuse, job), partial(self._add_wait, job)
        PACER.start(PacedBody(launch, refuse, job.set_waiting, add_wait))

    def cancel(self, job: Job, taker: object) -> None:
        """See ``BodyRunner``. Nothing can end a thread."""

    def _launch(self, job: Job, context: Context, paced: PacedBody) -> None:
        body = partial(context.run, self._live, job, paced)
        name = f"flowactor step {job.info.name}"
        trio.lowlevel.start_thread_soon(body, lambda ended: ended.unwrap(), name)

    def _refuse(self, job: Job, error: RuntimeError) -> None:
        """End the attempt because the system cannot start another thread."""
        if job.take(self):
            self._back.put(job.settle, ended_by(Reason.NOT_BEGUN, error))
            self._back.flush()

    def _add_wait(self, job: Job, seconds: float) -> None:
        """Tell the job, in the node's event loop, how long the pacer has delayed it."""
        self._back.put(job.add_wait, seconds)
        self._back.flush()

    def _live(self, job: Job, paced: PacedBody) -> None:
        """Run the job in the worker thread, unless it was given up or the node is stopping."""
        try:
            is_draining = self._slots.is_draining
            if is_draining and (failure := withdrawal(job.info)):
                if job.take(self):
                    self._back.put(job.settle, failure)
            # The start of an at-most-once step may be in the log, so no other node could run it.
            elif is_draining and not job.info.is_at_most_once:
                self._back.put(job.withdraw)
            elif self._pass_gate(job, paced) and job.take(self):
                SHARED_LOOP.set(partial(_loop_for, job, self._shared_loop))
                self._back.put(job.settle, _perform(job, paced))
        except BaseException as error:  # noqa: BLE001  # nothing else would settle the job
            self._back.put(job.fail, error)
        finally:
            try:
                PACER.end(paced)
            finally:
                PACER.deliver_soon(self._back.flush)

    def _pass_gate(self, job: Job, paced: PacedBody) -> bool:
        """In the worker thread: wait until the job may begin. Return False if that takes too long.
        The job then gets another thread once its gate is open.
        """
        gate = job.gate
        if gate is None or gate.opened.done or job.is_given_up:
            return True
        with PACER.lending(paced):
            return wait_in_thread(gate, self._back, partial(self.begin, job))


def _perform(job: Job, paced: PacedBody) -> Outcome | None:
    """Call the step's function in this thread, and return its encoded result or its failure. Return
    None if the node has cancelled its coroutine.
    """
    name = getattr(job.call.function, "__qualname__", "")
    STOP_CHECK.set(partial(_blames_stop, job))
    try:
        with step_context(job.info), Enrolled(partial(PACER.is_busy, paced), name) as thread:
            paced.enter(thread)
            if needs_import(job.info):
                job.set_waiting(True)
                import_task(job.info, job.call.around)
                job.set_waiting(False)
            result = invoke_with_own_connections(job.call)
    except BaseException as error:  # noqa: BLE001  # any error of the user's body is its outcome
        if isinstance(error, asyncio.CancelledError) and job.is_given_up:
            job.info.stopped_at[:] = stopped_at(error)
            return None
        return failure_of(error, job.info, ())
    exit_if_forked(job.info)
    return result


@contextmanager
def _loop_for(job: Job, access: LoopAccess) -> Iterator[asyncio.AbstractEventLoop | None]:
    """Provide the shared loop. A program that shuts down may cancel all tasks of its loop before it
    stops its node, so a cancellation is evidence of a stop.
    """
    assert job.evidence is not None, "threads are not simulated"
    try:
        with access() as loop:
            yield loop
    except asyncio.CancelledError:
        job.evidence.note()
        raise


def _blames_stop(job: Job, may_repeat: bool) -> bool:
    assert job.evidence is not None, "threads are not simulated"
    may_repeat = may_repeat and not job.call.at_most_once
    return job.evidence.blames_stop(may_repeat, job.set_waiting)
