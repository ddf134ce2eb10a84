"""Runs a Trio context manager in its own thread, where the program cannot block it."""

import asyncio
import atexit
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from contextvars import Context, copy_context
from threading import Lock, Thread
from types import TracebackType
from typing import Any, Final, Generic, TypeVar

import trio

from flowactor._support.fork_safety import after_fork, notice_fork
from flowactor._support.weak_registry import WeakRegistry
from flowactor.concurrency.bridge.event_loops import current_loop
from flowactor.concurrency.bridge.green_threads import (
    refuse_green_threads,
    warn_of_unprepared_forks,
)
from flowactor.concurrency.bridge.latch import Latch
from flowactor.concurrency.system_clock import SteadyClock
from flowactor.concurrency.trio_runs import run_trio
from flowactor.limits import EXIT_SECONDS

T = TypeVar("T")


class OwnThread(Generic[T]):
    """A thread that enters a context manager immediately, and ends when that exits or fails.

    It is a daemon thread, so a program that forgets to leave does not hang at exit. The context
    manager is then cancelled and gets a few seconds to close its files. All methods are thread-safe
    and none of them blocks. A forked child does not have the thread, so there it counts as ended.

    Args:
        context: the thread's context variables. The default is a copy of the caller's.

    Attributes:
        is_left: ``leave`` or ``cancel`` was called.
        opened: the context manager was entered, or the thread has ended.
        ended: the thread has ended.

    Raises:
        ConfigurationError: gevent or eventlet has replaced threads.
    """

    value: T

    def __init__(
        self,
        manager: Callable[[], AbstractAsyncContextManager[T]],
        name: str,
        context: Context | None = None,
    ) -> None:
        notice_fork()
        refuse_green_threads()
        warn_of_unprepared_forks()
        self._manager: Final = manager
        self._scope: Final = trio.CancelScope()
        self._must_leave: Final = trio.Event()
        # ``_token`` is None until the loop runs. The lock keeps ``_main`` from proceeding while
        # ``_call`` uses the scope or the event directly.
        self._lock: Final = Lock()
        self._token: trio.lowlevel.TrioToken | None = None
        self._error: BaseException | None = None
        self.is_left = False
        self.opened: Final = Latch()
        self.ended: Final = Latch()
        run = (copy_context() if context is None else context).run
        self._thread: Final = Thread(target=run, args=(self._run,), name=name, daemon=True)
        _RUNNING.add(self)
        self._thread.start()

    def leave(self) -> None:
        """Leave the context manager."""
        self._call(self._must_leave.set)

    def cancel(self) -> None:
        """Cancel the context manager, even while it is being entered or is exiting."""
        self._call(self._scope.cancel)

    def check(self) -> None:
        """Raise the error of the context manager, if it has failed."""
        if self._error is not None:
            raise self._error

    def _call(self, function: Callable[[], None]) -> None:
        """Call ``function`` in the thread's loop, to make the context manager exit."""
        self.is_left = True
        if self.ended.is_set:
            return
        with self._lock:
            if self._token is None:
                function()  # the event loop has not started
                return
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(function)

    def _run(self) -> None:
        try:
            run_trio(self._main, clock=SteadyClock())
        except BaseException as error:  # noqa: BLE001  # ``check`` raises it
            self._error = error
        # In this order, whoever waits for ``opened`` after a failed entry sees that the thread has
        # ended.
        self.ended.set()
        self.opened.set()

    async def _main(self) -> None:
        _END.set(self.ended)
        with self._lock:
            self._token = trio.lowlevel.current_trio_token()
        with self._scope:
            async with self._manager() as self.value:
                self.opened.set()
                await self._must_leave.wait()


_END: Final = trio.lowlevel.RunVar[Latch | None]("end of the thread", None)


def end_of_thread() -> Latch:
    """The latch for the end of this loop's ``OwnThread``. In other threads it is already set."""
    end = _END.get()
    if end is None:
        end = Latch()
        end.set()
    return end


_RUNNING: Final[WeakRegistry[OwnThread[Any]]] = WeakRegistry()
_INHERITED: Final[list[OwnThread[Any]]] = []
"""Threads that a fork has left behind. Garbage-collecting them would run their ``finally``
blocks, which close connections of the parent.
"""


def _after_fork() -> None:
    for thread in _RUNNING:
        thread.opened.set_after_fork()
        thread.ended.set_after_fork()
    _INHERITED.extend(_RUNNING)
    _RUNNING.clear()


after_fork(_after_fork)


@atexit.register
def _end_all() -> None:
    """Cancel the threads that are still running when Python exits."""
    notice_fork()
    running = [thread for thread in _RUNNING if not thread.ended.is_set]
    for thread in running:
        thread.cancel()
    for thread in running:
        thread.ended.wait_blocking(EXIT_SECONDS)


def in_own_thread(
    manager: Callable[[], AbstractAsyncContextManager[T]], name: str, context: Context | None = None
) -> AbstractAsyncContextManager[T]:
    """Enter ``manager()`` in its own thread, and leave it when this Trio or asyncio block ends.

    If the context manager fails, the block is cancelled and raises its error. If the block is
    cancelled or raises, so is the context manager. The thread outlives the event loop if that is
    closed before the block is left.
    """
    around = _from_trio if current_loop().kind == "trio" else _FromAsyncio
    return around(manager, name, context)


async def _opened(thread: OwnThread[Any]) -> None:
    """Wait until the context manager has been entered, or raise its error."""
    try:
        await thread.opened.wait()
    except BaseException:
        await _end_now(thread)
        raise
    thread.check()


async def _leave(thread: OwnThread[Any]) -> None:
    """Let the context manager exit normally. If this task is cancelled, cancel it too."""
    try:
        thread.leave()
        await thread.ended.wait()
    except BaseException:
        await _end_now(thread)
        raise


async def _end_now(thread: OwnThread[Any]) -> None:
    """Cancel the context manager and wait for it to end, even if this task is cancelled."""
    thread.cancel()
    if current_loop().kind == "trio":
        with trio.CancelScope(shield=True):
            await thread.ended.wait()
    # asyncio cannot shield a task from ``Task.cancel``, so wait again after each cancellation.
    while not thread.ended.is_set:
        with suppress(asyncio.CancelledError):
            await thread.ended.wait()


@asynccontextmanager
async def _from_trio(
    manager: Callable[[], AbstractAsyncContextManager[T]], name: str, context: Context | None
) -> AsyncIterator[T]:
    thread = OwnThread(manager, name, context)
    await _opened(thread)
    ended = thread.ended.expect()  # before any call of the block can be refused

    async def follow() -> None:
        await ended.wait()
        thread.check()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(follow)
        try:
            yield thread.value
        except BaseException:
            await _end_now(thread)
            raise
        await _leave(thread)


class _FromAsyncio(AbstractAsyncContextManager[T]):
    """This is a class because asyncio closes async generators together with its loop. On failure it
    cancels the entering task, in the same way as ``asyncio.timeout``.
    """

    def __init__(
        self,
        manager: Callable[[], AbstractAsyncContextManager[T]],
        name: str,
        context: Context | None,
    ) -> None:
        self._thread: Final = OwnThread(manager, name, context)
        self._task: asyncio.Task[Any] | None = None
        self._is_interrupted = False

    async def __aenter__(self) -> T:
        await _opened(self._thread)
        self._task, here = asyncio.current_task(), current_loop()

        def ended() -> None:
            here.inbox.put(self._interrupt)
            here.inbox.flush()

        self._thread.ended.then(ended)
        return self._thread.value

    def _interrupt(self) -> None:
        """Cancel the task that entered the block, if the thread has ended unexpectedly."""
        if self._task is not None and not self._thread.is_left:
            self._is_interrupted = self._task.cancel()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            if error is None:
                await _leave(self._thread)
            else:
                await _end_now(self._thread)
        finally:
            if self._is_interrupted and self._task is not None:
                # The cancellation came from ``_interrupt``. Raise the thread's error instead.
                self._task.uncancel()
                self._thread.check()
        if error is None:
            self._thread.check()
