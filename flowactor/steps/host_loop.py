"""Runs async step bodies in the event loop of the program that the node is embedded in.

The node has its own loop (``_here``), beside the program's (``_host``). ``a.call(b, function)`` is
called in loop ``a``, and runs the function in loop ``b``. So a job goes from ``begin`` to
``_begin`` in the program's loop, and its outcome returns through ``_end`` to ``_settle``.
``BlockWatch`` detects bodies that block a loop.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Any, Final

import trio
from attrs import evolve

from flowactor.concurrency.bridge import AsyncioLoop, EventLoop, current_loop
from flowactor.errors import Unavailable
from flowactor.limits import WATCH_SECONDS
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.failures import Failure
from flowactor.steps.attempts.endings import as_cause, ended_by
from flowactor.steps.block_watch import BlockWatch, WatchedAsyncio, WatchedLoop, WatchedTrio
from flowactor.steps.jobs import Job
from flowactor.steps.loop_threads import scope_of
from flowactor.steps.outcomes import Outcome, failure_of, perform
from flowactor.steps.variables import StepVariables
from flowactor.workflow import step_context
from flowactor.workflow.engine.errors.tracebacks import stopped_at
from flowactor.workflow.steps.calls import current_step


class HostLoop(ABC):
    """Bodies share events, channels and connection pools with the program.

    The public methods and ``_settle`` run in the node's event loop, the others in the program's.
    """

    cancels = True  # tells the node that a body can be asked to end

    def __init__(self, host: EventLoop, watch: BlockWatch, variables: StepVariables) -> None:
        self._host: Final = host
        self._variables: Final = variables
        self._here: Final = current_loop()
        self._watch: Final = watch
        # None until the first job arrives. Only the program's loop uses it.
        self._watched: WatchedLoop | None = None
        # The jobs that are not settled yet. Only the node's loop uses them.
        self._jobs: Final[set[Job]] = set()
        self._has_jobs = trio.Event()

    def begin(self, job: Job) -> None:
        """See ``BodyRunner``."""
        self._jobs.add(job)
        if not self._has_jobs.is_set():
            self._has_jobs.set()
        self._here.call(self._host, self._begin, job, self._variables.for_step())

    def cancel(self, job: Job, taker: object) -> None:
        """See ``BodyRunner``."""
        del taker
        self._here.call(self._host, self._cancel, job)

    def close(self) -> None:
        """Stop watching the program's loop, because the node ends."""
        self._here.call(self._host, self._close)

    async def watch_end(self) -> None:
        """Fail the bodies of a loop that has ended: a program may close it before it leaves the
        node. Nobody is told of that, so this polls, but only while there are bodies.
        """
        while not self._host.has_ended:
            if not self._jobs:
                self._has_jobs = trio.Event()
                await self._has_jobs.wait()
            await trio.sleep(WATCH_SECONDS)
        for job in list(self._jobs):
            self._settle(job, _lost_its_task(job, job.phase.reason_for(Reason.STOPPED)))

    def _settle(self, job: Job, outcome: Outcome | None) -> None:
        # Both the body and ``watch_end`` may report an outcome, and only the first counts.
        if job in self._jobs:
            self._jobs.remove(job)
            job.settle(outcome)

    # -- in the event loop of the program ---------------------------------------------------------

    @abstractmethod
    def _start(self, job: Job, context: Context) -> None:
        """Start a task that runs the body, if nobody else has taken it."""

    @abstractmethod
    def _look(self) -> WatchedLoop:
        """Start counting the loop's iterations, and return the view that ``BlockWatch`` samples."""

    def _begin(self, job: Job, context: Context) -> None:
        if self._watched is None:
            self._watched = self._look()
            self._watch.add(self._watched)
        if not job.is_taken:
            self._start(job, context)

    def _cancel(self, job: Job) -> None:
        job.running.cancel()

    def _close(self) -> None:
        if self._watched is not None:
            self._watch.remove(self._watched)
            self._watched = None

    def _end(self, job: Job, outcome: Outcome | None) -> None:
        self._host.call(self._here, self._settle, job, outcome)

    def _interrupt(self, job: Job, stop: BaseException) -> None:
        """End the node with an error meant for the program, such as ``KeyboardInterrupt``."""
        self._host.call(self._here, job.fail, stop)


class _TrioHost(HostLoop):
    """Bodies are system tasks, as no nursery of the program must wait for them."""

    def _start(self, job: Job, context: Context) -> None:
        name = f"step {job.info.name}"
        trio.lowlevel.spawn_system_task(self._live, job, name=name, context=context)

    def _look(self) -> WatchedLoop:
        return WatchedTrio()

    def _close(self) -> None:
        if isinstance(self._watched, WatchedTrio):
            trio.lowlevel.remove_instrument(self._watched)
        super()._close()

    @trio.lowlevel.disable_ki_protection  # Ctrl-C ends a busy body, as in any task of the program
    async def _live(self, job: Job) -> None:
        if not job.take(self):
            return
        try:
            # The last argument lists the errors that are raised instead of becoming the outcome.
            outcome = await perform(job.call, job.info, scope_of(job), (KeyboardInterrupt,))
        except BaseException as stop:  # noqa: BLE001  # raised where the node waits for the body
            self._interrupt(job, stop)
            return
        if trio.lowlevel.in_trio_run():  # otherwise the loop has ended, and the task is discarded
            self._end(job, outcome)


class _AsyncioHost(HostLoop):
    """Bodies are tasks of asyncio."""

    def __init__(self, host: AsyncioLoop, watch: BlockWatch, variables: StepVariables) -> None:
        super().__init__(host, watch, variables)
        self._loop: Final = host.loop
        self._running: Final[dict[asyncio.Task[None], Job]] = {}
        self._cancelled: Final[set[Job]] = set()  # by the node
        self._cancelled_from_outside: Final[set[Job]] = set()  # by anything but their own body

    def _start(self, job: Job, context: Context) -> None:
        task = self._loop.create_task(self._live(job, context), context=context)
        self._running[task] = job
        task.add_done_callback(self._task_ended)

    def _task_ended(self, task: asyncio.Task[None]) -> None:
        """Clean up after a task that has not reached ``_finish``, which removes this callback."""
        job = self._running.pop(task)
        if task.cancelled() and job.take(self):  # before its first line
            self._end(job, _lost_its_task(job, Reason.NOT_BEGUN))

    def _cancel(self, job: Job) -> None:
        if not job.running.done():
            self._cancelled.add(job)
            super()._cancel(job)

    def _look(self) -> WatchedLoop:
        watched = WatchedAsyncio()
        watched.loop = self._loop

        def count() -> None:
            """Show ``BlockWatch`` that the loop is not blocked. The real passes of the program's
            loop cannot be counted, so a timer advances the counter between any two samples.
            """
            watched.passes += 1
            if self._watched is watched:
                self._loop.call_later(WATCH_SECONDS / 2, count)

        self._loop.call_soon(count)
        return watched

    def _note_cancel(self, job: Job, cancel: Callable[..., bool], msg: object = None) -> bool:
        """Replaces ``task.cancel``, to note cancellations that do not come from the body itself."""
        if current_step() is not job.info:
            self._cancelled_from_outside.add(job)
        return cancel(msg)

    async def _live(self, job: Job, context: Context) -> None:
        if not job.take(self):
            return
        task: Any = asyncio.current_task()
        job.running, task.step_context = task, context  # the context is for ``WatchedAsyncio``
        # The program's task factory chooses the class of the task, so a subclass cannot do this.
        task.cancel = partial(self._note_cancel, job, task.cancel)
        try:
            self._finish(task, await self._perform(job))
        except GeneratorExit:  # the loop was closed, and the task is discarded
            raise
        except BaseException as stop:  # noqa: BLE001  # raised where the node waits for the body
            self._interrupt(job, stop)
        finally:
            del task.cancel
            self._cancelled.discard(job)
            self._cancelled_from_outside.discard(job)

    def _finish(self, task: asyncio.Task[None], outcome: Outcome | None) -> None:
        """Send the outcome to the node. If no other body is running, send it at once, since there
        is nothing to batch it with. That saves the pass of the event loop that ``_end`` needs.
        """
        task.remove_done_callback(self._task_ended)
        job = self._running.pop(task)
        if self._running:
            self._end(job, outcome)
        else:
            self._here.inbox.put(self._settle, job, outcome)
            self._here.inbox.flush()

    async def _perform(self, job: Job) -> Outcome | None:
        """Run the body and return its outcome, or None if it ends with the node's cancellation."""
        try:
            with step_context(job.info):
                return await job.call.invoke()
        except BaseException as error:  # noqa: BLE001  # any error of the user's body is its outcome
            task = job.running
            # If the node has cancelled the task, it expects no outcome. If the program has, it is
            # taken to be shutting down. A body that cancels its own task has failed.
            by_node = job in self._cancelled
            by_program = job in self._cancelled_from_outside and task.cancelling() and not by_node
            if isinstance(error, asyncio.CancelledError) and task.cancelling():
                # Tell the node at which lines the body was interrupted.
                job.info.stopped_at[:] = stopped_at(error)
                if by_node:
                    return None
                return _lost_its_task(job, Reason.STOPPED if by_program else Reason.HOST_LOST)
            failure = failure_of(error, job.info, (KeyboardInterrupt, GeneratorExit))
            # The body may turn the cancellation into another error, or fail while it cleans up.
            return _lost_its_task(job, Reason.STOPPED, failure) if by_program else failure


def _lost_its_task(job: Job, reason: Reason, raised: Failure | None = None) -> Failure:
    """The failure of a body whose task or event loop was ended. It ``raised`` this in response."""
    text = f"the event loop of step {job.info.name} was closed, or other code cancelled its task"
    return evolve(ended_by(reason, Unavailable(text)), cause=raised and as_cause(raised))


def host_loop(host: EventLoop, watch: BlockWatch, variables: StepVariables) -> HostLoop:
    """The runner for bodies in the event loop ``host``. Created in the event loop of the node."""
    if isinstance(host, AsyncioLoop):
        return _AsyncioHost(host, watch, variables)
    return _TrioHost(host, watch, variables)
