"""The real event loops in which async bodies and the lifespan run.

A process has one loop of each kind, which outlives the simulations. A connection pool at module
level belongs to the loop that first used it, and would break if each run had a new loop.
"""

import asyncio
import os
import selectors
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final, TypeVar

import trio

from flowactor._support.thread_errors import keep_running, log_thread_error
from flowactor.concurrency.bridge.event_loops import EventLoop, current_loop
from flowactor.concurrency.trio_runs import run_trio
from flowactor.workflow import LoopKind

T = TypeVar("T")

BUSY_PASSES_MAX: Final = 1000
"""A loop counts as idle after this many passes, because a task may poll it forever."""


class RealLoop(trio.abc.Instrument):
    """An event loop in a daemon thread.

    Attributes:
        thread: the identity of that thread.
        has_ended: the loop has crashed, and a new one replaces it.
    """

    def __init__(self, kind: LoopKind) -> None:
        self.thread = 0
        self.has_ended = False
        self._kind: Final = kind
        self._when_idle: Final[list[Callable[[], None]]] = []
        # The number of consecutive passes of the loop in which ``_when_idle`` was not empty.
        self._passes = 0
        self._nursery: trio.Nursery
        # Keeps the tasks alive, because asyncio only holds weak references to them.
        self._tasks: Final[set[asyncio.Task[None]]] = set()
        # The unfinished results of ``submit``, which get the error if the loop crashes.
        self._submitted: Final[set[Future[Any]]] = set()
        opened: Future[EventLoop] = Future()
        main = partial(self._run, opened)
        threading.Thread(target=main, name=f"flowactor real steps ({kind})", daemon=True).start()
        self._loop: Final = opened.result()

    def _run(self, opened: Future[EventLoop]) -> None:
        try:
            if self._kind == "trio":
                self._run_trio(opened)
            else:
                self._run_asyncio(opened)
        except BaseException as error:  # noqa: BLE001  # passed to all who wait
            self.has_ended = True
            for waiting in (opened, *self._submitted.copy()):
                if not waiting.done():
                    waiting.set_exception(error)
            log_thread_error(error)

    def _run_trio(self, opened: Future[EventLoop]) -> None:
        async def main() -> None:
            async with trio.open_nursery() as self._nursery:
                self._open(opened)
                await trio.sleep_forever()

        run_trio(main, self)

    def _run_asyncio(self, opened: Future[EventLoop]) -> None:
        async def main() -> None:
            self._open(opened)

        loop = asyncio.SelectorEventLoop(_Selector(self))
        asyncio.set_event_loop(loop)
        loop.run_until_complete(main())
        keep_running(loop.run_forever)  # a task that raises SystemExit stops it

    def _open(self, opened: Future[EventLoop]) -> None:
        self.thread = threading.get_ident()
        opened.set_result(current_loop())

    # -- from any thread --------------------------------------------------------------------------

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function in the loop."""
        self._loop.inbox.put(function)
        self._loop.inbox.flush()

    def submit(self, function: Callable[[], Awaitable[T]]) -> Future[T]:
        """Run an async function in the loop."""
        outcome: Future[T] = Future()
        self._submitted.add(outcome)
        outcome.add_done_callback(self._submitted.discard)

        async def run() -> None:
            try:
                outcome.set_result(await function())
            except BaseException as error:  # noqa: BLE001  # the other thread raises it
                outcome.set_exception(error)

        self.call_soon(partial(self.start, run, copy_context()))
        return outcome

    # -- in the loop ------------------------------------------------------------------------------

    def start(
        self, function: Callable[[], Awaitable[None]], context: Context
    ) -> Callable[[], object]:
        """Start a task, and return the function that cancels it. The task must not raise."""
        scope = trio.CancelScope()

        async def in_trio() -> None:
            with scope:
                await function()

        async def in_asyncio() -> None:
            await function()

        if self._kind == "trio":
            context.run(self._nursery.start_soon, in_trio)
            return scope.cancel
        task = asyncio.create_task(in_asyncio(), context=context)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task.cancel

    def when_idle(self, function: Callable[[], None]) -> None:
        """Call a function once all tasks are waiting, or after ``BUSY_PASSES_MAX`` passes.

        The loop has already chosen how long to sleep by then, so the function must not wake tasks.
        """
        self._when_idle.append(function)

    def before_io_wait(self, timeout: float | None) -> None:
        """See ``trio.abc.Instrument``."""
        self._passes = self._passes + 1 if self._when_idle else 0
        # A loop that still has runnable tasks polls for I/O with a timeout of 0.
        is_idle = timeout != 0
        if is_idle or self._passes >= BUSY_PASSES_MAX:
            due = self._when_idle[:]
            self._when_idle[:] = ()
            for function in due:
                function()


class _Selector(selectors.DefaultSelector):
    """Gives asyncio the hook that Trio has in ``before_io_wait``."""

    def __init__(self, loop: RealLoop) -> None:
        super().__init__()
        self._loop: Final = loop

    def select(self, timeout: float | None = None) -> list[Any]:
        self._loop.before_io_wait(timeout)
        return super().select(timeout)


def real_loop(kind: LoopKind) -> RealLoop:
    """This process's loop of that kind. The first call starts it."""
    # A forked child inherits ``_LOOPS``, but not the threads.
    key = kind, os.getpid()
    if key not in _LOOPS or _LOOPS[key].has_ended:
        _LOOPS[key] = RealLoop(kind)
    return _LOOPS[key]


_LOOPS: Final[dict[tuple[LoopKind, int], RealLoop]] = {}
