"""Runs an asyncio coroutine inside a Trio task, with Trio's clock. For simulations and mock clocks,
where all code shares one thread and time is virtual.

The loop has timers, tasks, and callbacks from threads. It has no sockets, subprocesses or signals:
there is no real world for them either.

Each call of ``run_asyncio`` gets a new loop.
"""

import asyncio
import heapq
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context
from typing import Any, Final, TypeVar, TypeVarTuple

import sniffio
import trio

T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class _InlineLoop(asyncio.BaseEventLoop):
    """An event loop that stops whenever it would have to wait, so that Trio can wait instead.

    It is its own selector: asyncio calls ``select`` to wait, which makes ``run_forever`` return.
    ``_proceed`` then waits in Trio until the next timer is due or ``_wake`` is called.
    """

    def __init__(self) -> None:
        super().__init__()
        self._selector = self  # what ``BaseEventLoop`` waits with
        # A heap of the times at which timers are due, including timers that were cancelled.
        self._times: Final[list[float]] = []
        self._token: Final = trio.lowlevel.current_trio_token()
        self._woken = trio.Event()
        self.trio_calls: Final[list[Callable[[], Awaitable[None]]]] = []
        """Calls of ``call_trio`` that have no task yet."""

    def time(self) -> float:
        return trio.current_time()

    def call_at(
        self,
        when: float,
        callback: Callable[[*Ts], object],
        *args: *Ts,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        heapq.heappush(self._times, when)
        return super().call_at(when, callback, *args, context=context)

    def call_soon_threadsafe(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.Handle:
        """Drop a callback that arrives after the body has ended.

        A node's real loop outlives its steps, so libraries rely on that: aiosqlite, for example,
        confirms from its own thread that it has closed a connection.
        """
        try:
            return super().call_soon_threadsafe(callback, *args, context=context)
        except RuntimeError:
            if not self.is_closed():
                raise
        dropped = asyncio.Handle(callback, args, self, context)
        dropped.cancel()
        return dropped

    def select(self, timeout: float | None) -> list[Any]:
        # asyncio passes 0 if it has callbacks to run right now.
        if timeout != 0:
            self.stop()
        return []

    def _process_events(self, events: list[Any]) -> None:
        """Do nothing, because this loop has no I/O events."""

    def _write_to_self(self) -> None:
        """Wake the loop from any thread. asyncio calls this from ``call_soon_threadsafe``."""
        self._token.run_sync_soon(self._wake)

    def _wake(self) -> None:
        self._woken.set()

    async def run_until_done(self, task: asyncio.Task[Any]) -> None:
        """Run the loop until the task is done. Most bodies never need the nursery."""
        while not task.done() and not self.trio_calls:
            await self._proceed()
        if task.done():
            return
        try:
            async with trio.open_nursery() as nursery:
                while not task.done():
                    while self.trio_calls:
                        nursery.start_soon(self.trio_calls.pop(0), name="call from asyncio")
                    await self._proceed()
                nursery.cancel_scope.cancel()
        except BaseExceptionGroup as group:  # each call that was in progress adds a cancellation
            # Raise a single error: the first that is not a cancellation, or else a cancellation.
            raise (group.split(trio.Cancelled)[1] or group).exceptions[0] from None

    async def _proceed(self) -> None:
        """Run what is due, then wait until something else is."""
        # Replace the event first, so that a ``_wake`` from the callbacks below is not lost.
        self._woken = trio.Event()
        with _in_asyncio():
            self.run_forever()
        while self._times and self._times[0] <= self.time():
            heapq.heappop(self._times)
        with trio.CancelScope() as scope:
            if self._times:
                scope.deadline = self._times[0]
            await self._woken.wait()


async def run_asyncio(body: Coroutine[Any, Any, T]) -> T:
    """Return what ``body`` returns. If the caller is cancelled, the body is, and may clean up."""
    loop = _InlineLoop()
    task = loop.create_task(body)
    task.add_done_callback(lambda _: loop._wake())  # noqa: SLF001  # wakes ``_proceed``
    try:
        await loop.run_until_done(task)
    except trio.Cancelled:
        task.cancel()
        with trio.CancelScope(shield=True):
            await loop.run_until_done(task)
        if not task.cancelled():
            task.exception()  # or asyncio would log that it was never retrieved
        raise
    finally:
        loop.close()
    return task.result()


def in_inline_loop() -> bool:
    """True if the caller is a body of ``run_asyncio``."""
    is_asyncio = sniffio.current_async_library() == "asyncio"
    return is_asyncio and isinstance(asyncio.get_running_loop(), _InlineLoop)


async def call_trio(function: Callable[[], Awaitable[T]]) -> T:
    """Return ``await function()`` for a Trio function, in a body of ``run_asyncio``. If the caller
    is cancelled, so is the function.
    """
    loop = asyncio.get_running_loop()
    assert isinstance(loop, _InlineLoop), "only inline bodies have an inline client"
    future: asyncio.Future[T] = loop.create_future()
    scope = trio.CancelScope()

    async def call() -> None:
        try:
            with scope:
                result = await function()
                if not future.done():
                    future.set_result(result)
        except Exception as error:  # noqa: BLE001  # the caller gets it
            if not future.done():
                future.set_exception(error)
        finally:
            future.cancel()  # unless it is done
            loop._wake()  # noqa: SLF001  # runs the callbacks of the future

    loop.trio_calls.append(call)
    loop._wake()  # noqa: SLF001  # starts the task
    try:
        return await future
    finally:
        scope.cancel()


@contextmanager
def _in_asyncio() -> Iterator[None]:
    """Let libraries that ask see asyncio."""
    before = sniffio.thread_local.name
    sniffio.thread_local.name = "asyncio"
    try:
        yield
    finally:
        sniffio.thread_local.name = before
