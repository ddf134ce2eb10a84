"""Runs a Trio or asyncio event loop for step bodies, in a daemon thread of the node.

Threads communicate through a ``Crossing``, a queue of calls: ``inbox`` leads to this loop, and
``back`` to the node's loop. ``back`` is flushed after each pass of the loop. Before a loop takes
jobs, it enters the app's lifespan. ``BlockWatch`` detects bodies that block a loop.

``Resources.share`` sets context variables, so each body's task calls it.
"""

import asyncio
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext
from contextvars import Context, copy_context
from functools import partial
from itertools import count
from selectors import DefaultSelector, SelectorKey
from typing import Any, Final, Protocol

import trio

from flowactor._support.thread_errors import log_thread_error
from flowactor.concurrency import Promise
from flowactor.concurrency.bridge.crossing import Crossing, PassEnd
from flowactor.concurrency.system_clock import SteadyClock, SteadyLoop
from flowactor.concurrency.trio_runs import run_trio
from flowactor.concurrency.wakeups import waker
from flowactor.errors import Unavailable
from flowactor.machine.attempts.reasons import Reason
from flowactor.steps.attempts.endings import ended_by
from flowactor.steps.block_watch import BlockWatch, WatchedAsyncio, WatchedLoop, WatchedTrio
from flowactor.steps.jobs import Job
from flowactor.steps.outcomes import Outcome, failure_of, perform
from flowactor.steps.variables import StepVariables
from flowactor.workflow import Lifespan, Resources, step_context
from flowactor.workflow.engine.errors.tracebacks import stopped_at

_NUMBERS: Final = count(1)
"""For the names of threads."""


class LoopOwner(Protocol):
    """The pool that has started a loop. Its methods are called in the node's event loop."""

    @property
    def block_watch(self) -> BlockWatch:
        """Watches the loops."""

    @property
    def lifespan(self) -> Lifespan | None:
        """Opens the resources of a loop."""

    @property
    def variables(self) -> StepVariables:
        """The context variables of the lifespan and the bodies."""

    def answered(self, loop: "LoopThread") -> None:
        """Take note that a loop is free for new jobs. This is the response to ``answer``."""

    def found_blocking(self, step: str) -> None:
        """The bodies of this step block their loop."""

    def ended(self, loop: "LoopThread") -> None:
        """The thread of a loop has ended."""


class LoopThread(ABC):
    """An event loop in a daemon thread, so that an endless body cannot keep the process alive.

    The node calls its methods through ``inbox``, so they run in this thread, except ``wait_end``.

    Attributes:
        opened: settled in the event loop of the node when this loop has its resources.
    """

    def __init__(self, back: Crossing, owner: LoopOwner, resources: Resources) -> None:
        self.inbox: Final = Crossing()
        self._back: Final = back
        self._owner: Final = owner
        self._resources: Final = resources
        self.opened: Final[Promise[None]] = Promise()
        self._jobs: Final[set[Job]] = set()  # have begun here
        self._watched: WatchedLoop | None = None
        self._must_answer = False  # ``answer`` was called, and the owner has not been told yet
        self._serves: Final = threading.Event()  # it takes jobs, or has ended without doing so
        self._was_open = False  # the lifespan has been entered successfully at least once
        name = f"flowactor steps {next(_NUMBERS)}"
        run = partial(owner.variables.of_program().run, self._run)
        self._thread: Final = threading.Thread(target=run, name=name, daemon=True)
        self._thread.start()

    def wait_end(self, seconds: float) -> None:
        """Wait up to ``seconds`` for the thread to end. Call this from another thread."""
        self._thread.join(seconds)

    @abstractmethod
    def begin(self, job: Job) -> None:
        """Run the body of the job, unless somebody else has taken it."""

    @abstractmethod
    def cancel(self, job: Job) -> None:
        """Cancel the body of a job that has begun here."""

    @abstractmethod
    def answer(self) -> None:
        """Tell the pool when this loop is free again, for example after a body has blocked it.

        ``LoopOwner.answered`` is called once no bodies are left. Jobs that were
        queued before this call count too, even if their tasks have not started yet.
        """

    @abstractmethod
    def end(self, now: bool) -> None:
        """End when all bodies have ended; ``now`` cancels them."""

    @abstractmethod
    def _serve(self) -> None:
        """Run the event loop until it ends."""

    def _open_resources(self) -> AbstractAsyncContextManager[object]:
        lifespan = self._owner.lifespan
        return nullcontext() if lifespan is None else self._resources.opened(lifespan)

    def _take_jobs(self, wake: Callable[[Callable[[], None]], object]) -> None:
        """Start serving ``inbox``. Other threads use ``wake`` to schedule a call here."""
        self._was_open = True
        self.inbox.open(wake)
        self._serves.set()
        self._back.put(self.opened.set, None)

    def _watch(self, loop: WatchedLoop) -> None:
        self._watched = loop
        loop.on_block = lambda step: self._back.put(self._owner.found_blocking, step)
        self._owner.block_watch.add(loop)

    def _run(self) -> None:
        """Run the thread. When its event loop ends, fail any remaining jobs and tell the owner."""
        reason = ""
        try:
            self._serve()
        except BaseException as error:  # noqa: BLE001  # a body broke the loop; the node keeps running
            reason = repr(error)
            self._back.put(self.opened.fail, error)  # has no effect if the loop had opened
        self._serves.set()
        for job in list(self._jobs):
            text = f"the event loop of step {job.info.name} ended: {reason}"
            self._end(job, ended_by(Reason.HOST_LOST, Unavailable(text)))
        if self._watched is not None:
            self._owner.block_watch.remove(self._watched)
        self._back.put(self._owner.ended, self)
        self._back.flush()

    def _end(self, job: Job, outcome: Outcome | None) -> None:
        """Send a job's outcome to the node, at most once. Unlike ``end``, this leaves the loop
        running.
        """
        if job in self._jobs:
            self._jobs.remove(job)
            self._back.put(job.settle, outcome)
            self._report_free()

    def _report_free(self) -> None:
        if self._must_answer and not self._jobs:
            self._must_answer = False
            self._back.put(self._owner.answered, self)


# -- Trio ------------------------------------------------------------------------------------------


def scope_of(job: Job) -> trio.CancelScope:
    """Create the cancel scope of a body that begins. It has the job's deadline, so that the body
    can read it with ``trio.current_effective_deadline``.
    """
    scope = job.running = trio.CancelScope()
    if job.seconds is not None:
        now = trio.lowlevel.current_clock().current_time
        deadline = scope.deadline = now() + job.seconds
        job.info.stop.is_overdue = lambda: now() >= deadline
    return scope


class TrioThread(LoopThread):
    """A thread with a Trio event loop."""

    _ending: trio.Event
    _bodies: trio.Nursery

    def _serve(self) -> None:
        run_trio(self._main, clock=SteadyClock())

    async def _main(self) -> None:
        trio.lowlevel.add_instrument(PassEnd([self._back]))
        self._watch(WatchedTrio())
        self._ending = trio.Event()
        # The nursery is inside, so all bodies end before their resources are closed.
        async with self._open_resources(), trio.open_nursery() as self._bodies:
            self._take_jobs(waker())
            await self._ending.wait()

    def begin(self, job: Job) -> None:
        if not job.is_taken:
            self._bodies.start_soon(self._live, job, name=f"step {job.info.name}")

    def cancel(self, job: Job) -> None:
        job.running.cancel()

    def answer(self) -> None:
        self._bodies.start_soon(self._answer)

    async def _answer(self) -> None:
        await trio.lowlevel.checkpoint()  # all bodies have begun when this returns
        self._must_answer = True
        self._report_free()

    def end(self, now: bool) -> None:
        self._ending.set()
        if now:
            self._bodies.cancel_scope.cancel()

    async def _live(self, job: Job) -> None:
        if job.take(self):
            self._jobs.add(job)
            self._resources.share()
            self._end(job, await perform(job.call, job.info, scope_of(job), stops=()))


# -- asyncio ---------------------------------------------------------------------------------------


class _Selector(DefaultSelector):
    """Counts the passes of an asyncio loop, and flushes ``back`` after each of them.

    asyncio has no hook for the end of a pass, but it calls ``select`` between any two.
    """

    def __init__(self) -> None:
        super().__init__()
        self.back = Crossing()  # replaced by the thread that runs the loop
        self.watched: Final = WatchedAsyncio()
        self.watched.loop = SteadyLoop(self)

    def select(self, timeout: float | None = None) -> list[tuple[SelectorKey, int]]:
        self.watched.passes += 1
        self.back.flush()
        return super().select(timeout)


_EARLY: Final[list[_Selector]] = []
"""The selector of the loop that ``early_asyncio_loop`` has created, until a thread takes it."""


@contextmanager
def early_asyncio_loop() -> Iterator[None]:
    """Create the event loop for asyncio steps now, and make it this thread's current loop.

    Import the app and run its node inside the block. Clients that call ``asyncio.get_event_loop()``
    when they are created at module level then belong to the loop that runs the steps.
    """
    selector = _Selector()
    loop = selector.watched.loop
    _EARLY.append(selector)
    asyncio.set_event_loop(loop)
    try:
        yield
    finally:
        asyncio.set_event_loop(None)
        if selector in _EARLY:
            _EARLY.remove(selector)
            if not loop.is_running():
                loop.close()


def _take_selector() -> _Selector:
    """Return the selector of the early loop, unless the app has closed that loop or runs it."""
    if _EARLY:
        loop = _EARLY[-1].watched.loop
        if not loop.is_closed() and not loop.is_running():
            return _EARLY.pop()
    return _Selector()


_LEFTOVER_TASKS_SECONDS: Final = 1
"""How long a closing loop waits for tasks that steps have left behind. They may ignore it."""


async def _end_other_tasks() -> None:
    """Cancel the tasks that steps have left behind, as ``asyncio.run`` does. Otherwise the garbage
    collector would run their cleanup after the loop has closed.
    """
    if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks, timeout=_LEFTOVER_TASKS_SECONDS)


class AsyncioThread(LoopThread):
    """A thread with an asyncio event loop."""

    _loop: asyncio.AbstractEventLoop
    _ending: asyncio.Event
    _has_resources: asyncio.Event  # new bodies wait for it while the lifespan is entered again
    _tasks: set[asyncio.Task[None]]  # the unfinished tasks of ``_start``
    _cancelled: set[Job]  # by the node

    def wait_for_loop(self) -> asyncio.AbstractEventLoop | None:
        """In another thread: return the event loop once the lifespan is open, or None if it could
        not be opened.
        """
        self._serves.wait()
        return self._loop if self._was_open else None

    def _new_selector(self) -> _Selector:
        return _take_selector()

    def _serve(self) -> None:
        selector = self._new_selector()
        selector.back, selector.watched.thread = self._back, threading.get_ident()
        loop = self._loop = selector.watched.loop
        self._watch(selector.watched)
        loop.set_task_factory(_make_task)  # type: ignore[arg-type]  # typeshed wants generic ones
        self._tasks, self._cancelled = set(), set()
        self._ending, self._has_resources = asyncio.Event(), asyncio.Event()
        try:
            # A body that cancels all tasks closes the resources, too. They are opened again in the
            # same loop, because the app's other clients belong to it.
            while (main := self._run_main()).cancelled():
                if self._ending.is_set() or not self._was_open:
                    break
            main.result()
        finally:
            loop.run_until_complete(_end_other_tasks())
            loop.run_until_complete(loop.shutdown_asyncgens())
            loop.close()

    def _run_main(self) -> asyncio.Task[None]:
        """Run the event loop until ``_main`` has ended, and return its task."""
        main = self._loop.create_task(self._main())
        main.add_done_callback(lambda _: self._loop.stop())
        while not main.done():
            try:
                self._loop.run_forever()
            except (SystemExit, KeyboardInterrupt):
                # A task that a body started has raised it. The loop can go on, and the body gets
                # the error where it awaits the task.
                continue
        return main

    async def _main(self) -> None:
        async with self._open_resources():
            self._has_resources.set()
            self._take_jobs(self._loop.call_soon_threadsafe)
            try:
                await self._ending.wait()
            finally:
                self._has_resources.clear()
            while self._tasks:
                await asyncio.wait(self._tasks)

    def begin(self, job: Job) -> None:
        if not job.is_taken:
            self._start(self._live(job))

    def cancel(self, job: Job) -> None:
        if job in self._jobs:
            self._cancelled.add(job)
            job.running.cancel()

    def answer(self) -> None:
        self._start(self._answer())

    async def _answer(self) -> None:
        await asyncio.sleep(0)  # as in ``TrioThread``
        self._must_answer = True
        self._report_free()

    def end(self, now: bool) -> None:
        self._ending.set()
        if now:
            self._cancelled |= self._jobs
            for task in self._tasks:
                task.cancel()

    def _start(self, body: Coroutine[Any, Any, None]) -> None:
        task = self._loop.create_task(body, context=self._owner.variables.of_program())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _live(self, job: Job) -> None:
        if not self._has_resources.is_set():
            await self._has_resources.wait()
        if job.take(self):
            self._jobs.add(job)
            self._resources.share()
            job.running = asyncio.current_task()
            try:
                self._end(job, await self._perform(job))
            except Exception as error:  # noqa: BLE001  # asyncio would only log it
                self._end(
                    job,
                    ended_by(Reason.HOST_LOST, Unavailable(f"the event loop failed: {error!r}")),
                )
                log_thread_error(error)
            self._cancelled.discard(job)

    async def _perform(self, job: Job) -> Outcome | None:
        """Run the body and return its outcome, or None if it ends with the node's cancellation."""
        try:
            with step_context(job.info):
                return await job.call.invoke()
        except BaseException as error:  # noqa: BLE001  # any error of the user's body is its outcome
            if isinstance(error, asyncio.CancelledError) and job.running.cancelling():
                # Tell the node at which lines the body was interrupted.
                job.info.stopped_at[:] = stopped_at(error)
                if job in self._cancelled:
                    return None
                text = f"other code cancelled the task of step {job.info.name}"
                return ended_by(Reason.HOST_LOST, Unavailable(text))
            # The empty tuple means that no error stops this loop: even ``SystemExit`` is an
            # outcome.
            return failure_of(error, job.info, ())


class SideAsyncioThread(AsyncioThread):
    """A further asyncio event loop, which leaves the app's early loop to the app's steps."""

    def _new_selector(self) -> _Selector:
        return _Selector()


def _make_task(
    loop: asyncio.AbstractEventLoop,
    body: Coroutine[Any, Any, Any],
    context: Context | None = None,
    **options: Any,
) -> asyncio.Task[Any]:
    """A task that shows its context, so that ``BlockWatch`` finds the step."""
    context = context or copy_context()
    task = asyncio.Task(body, loop=loop, context=context, **options)
    task.step_context = context  # type: ignore[attr-defined]
    return task
