"""A common interface to Trio and asyncio event loops, through which other threads reach them.

A sender flushes a loop's ``Crossing`` only at the end of its own pass, so that many calls share one
wake-up.
"""

import asyncio
import sys
from abc import ABC, abstractmethod
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final, Generic, Literal, Protocol, TypeVar

import sniffio
import trio

# Trio has no public name for it. If a release moves this name, flowactor must not start.
from trio._core._run import SystemClock

from flowactor.concurrency import Promise
from flowactor.concurrency.bridge.crossing import Crossing
from flowactor.concurrency.system_clock import SteadyClock
from flowactor.concurrency.wakeups import waker

T = TypeVar("T")

_REAL_CLOCKS: Final = (SystemClock, SteadyClock)


class Reply(Protocol[T]):
    """A value or an error that one task waits for. Belongs to one event loop."""

    def set(self, value: T, /) -> object:
        """Wake the task, unless it already has a value or was cancelled."""

    def fail(self, error: BaseException, /) -> object:
        """Like ``set``, but the task raises ``error``."""

    async def wait(self) -> T: ...


class EventLoop(ABC):
    """An event loop. Any thread may use its ``inbox``; only the loop itself calls its methods."""

    kind: Literal["trio", "asyncio"]

    def __init__(self) -> None:
        self.inbox: Final = Crossing()

    @property
    @abstractmethod
    def has_ended(self) -> bool:
        """True if the loop will never run again. Thread-safe."""

    @abstractmethod
    def flush_later(self, crossing: Crossing) -> None:
        """Flush ``crossing`` at the end of the current pass of the loop."""

    @abstractmethod
    def reply(self) -> Reply[Any]:
        """A new reply, for a task of this loop."""

    def call(self, other: "EventLoop", function: Any, *arguments: Any) -> None:
        """Have ``other`` call a function soon. It must not raise."""
        other.inbox.put(function, *arguments)
        self.flush_later(other.inbox)


class TrioLoop(EventLoop, trio.abc.Instrument):
    """The running Trio event loop. It is an instrument so that Trio calls ``before_io_wait`` at the
    end of each pass.
    """

    kind = "trio"

    def __init__(self) -> None:
        super().__init__()
        self._to_flush: Final[dict[Crossing, None]] = {}
        token = trio.lowlevel.current_trio_token()  # simulations may open no socket
        self.inbox.open(token.run_sync_soon if has_mock_clock() else waker())
        # An instrument slows every pass, and most simulations have no other loop to call.
        self._is_installed = not has_mock_clock()
        if self._is_installed:
            trio.lowlevel.add_instrument(self)

    @property
    def has_ended(self) -> bool:
        """See ``EventLoop``. A Trio loop cannot end before the nodes that it entered."""
        return False

    def flush_later(self, crossing: Crossing) -> None:
        """See ``EventLoop``."""
        self._to_flush[crossing] = None
        if not self._is_installed:
            self._is_installed = True
            trio.lowlevel.add_instrument(self)

    def reply(self) -> Reply[Any]:
        """See ``EventLoop``."""
        return Promise()

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """Wake the loops that were called during this pass. Trio calls this before it polls."""
        if self._to_flush:
            for crossing in self._to_flush:
                crossing.flush()
            self._to_flush.clear()


class _AsyncioReply(Generic[T]):
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._future: Final[asyncio.Future[T]] = loop.create_future()

    def set(self, value: T) -> None:
        if not self._future.done():
            self._future.set_result(value)

    def fail(self, error: BaseException) -> None:
        if not self._future.done():
            self._future.set_exception(error)

    async def wait(self) -> T:
        return await self._future


class AsyncioLoop(EventLoop):
    """The running asyncio event loop."""

    kind = "asyncio"

    def __init__(self) -> None:
        super().__init__()
        self.loop: Final = asyncio.get_running_loop()
        self._to_flush: Final[dict[Crossing, None]] = {}
        self.inbox.open(self.loop.call_soon_threadsafe)

    @property
    def has_ended(self) -> bool:
        """See ``EventLoop``."""
        return self.loop.is_closed()

    def flush_later(self, crossing: Crossing) -> None:
        """See ``EventLoop``. ``call_soon`` runs after all callbacks that are due in this pass."""
        if not self._to_flush:
            self.loop.call_soon(self._flush)
        self._to_flush[crossing] = None

    def reply(self) -> Reply[Any]:
        """See ``EventLoop``."""
        return _AsyncioReply(self.loop)

    def _flush(self) -> None:
        crossings = self._to_flush.copy()
        self._to_flush.clear()
        for crossing in crossings:
            crossing.flush()


_TRIO: Final = trio.lowlevel.RunVar[TrioLoop | None]("flowactor", None)
_ASYNCIO: Final[dict[asyncio.AbstractEventLoop, AsyncioLoop]] = {}


def current_loop() -> EventLoop:
    """The event loop that runs the caller.

    Raises:
        sniffio.AsyncLibraryNotFoundError: there is none.
    """
    return _trio_loop() if sniffio.current_async_library() == "trio" else _asyncio_loop()


def _trio_loop() -> TrioLoop:
    wrapper = _TRIO.get()
    if wrapper is None:
        wrapper = TrioLoop()
        _TRIO.set(wrapper)
    return wrapper


def _asyncio_loop() -> AsyncioLoop:
    """Return the wrapper of the running loop. Creating one also forgets all closed loops."""
    running = asyncio.get_running_loop()
    wrapper = _ASYNCIO.get(running)
    if wrapper is None:
        for loop in list(_ASYNCIO):
            if loop.is_closed():
                _ASYNCIO.pop(loop, None)
        wrapper = _ASYNCIO[running] = AsyncioLoop()
    return wrapper


def has_mock_clock() -> bool:
    """True in a Trio event loop with virtual time. It would jump ahead of other threads, so all
    code must run in this loop.
    """
    if sniffio.current_async_library() != "trio":
        return False
    return has_virtual_time()


def has_virtual_time() -> bool:
    """Like ``has_mock_clock``, but also true in asyncio code that such a Trio loop drives."""
    is_in_trio = trio.lowlevel.in_trio_run()
    return is_in_trio and not isinstance(trio.lowlevel.current_clock(), _REAL_CLOCKS)


def shielded() -> AbstractContextManager[object]:
    """Protect a block from the cancel scopes around it. Under asyncio only AnyIO has such scopes;
    ``Task.cancel`` still interrupts the block.
    """
    if sniffio.current_async_library() == "trio":
        return trio.CancelScope(shield=True)
    anyio = sys.modules.get("anyio")
    return nullcontext() if anyio is None else anyio.CancelScope(shield=True)


async def checkpoint() -> None:
    """Let other tasks run, and notice a cancellation, in Trio or asyncio."""
    if sniffio.current_async_library() == "trio":
        await trio.lowlevel.checkpoint()
    else:
        await asyncio.sleep(0)
