"""Wakes a Trio event loop from another thread.

``TrioToken.run_sync_soon`` does the same, but it reads its socket until that raises an error, and
each read releases the GIL. The difference matters because a single step needs four wake-ups.
"""

import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from threading import RLock
from typing import Final

import trio

Wake = Callable[[Callable[[], None]], None]
"""Makes the loop call a function soon, which must not raise. It is thread-safe, and raises
``trio.RunFinishedError`` if the loop has ended; otherwise the function is called.
"""

_READ_BYTES: Final = 256


class _Wakeups:
    """A queue of functions, and a Trio task that calls them when a byte arrives on its socket.

    While that task is not running, ``wake`` falls back to ``run_sync_soon``.
    """

    def __init__(self) -> None:
        self._token: Final = trio.lowlevel.current_trio_token()
        self._calls: Final[deque[Callable[[], None]]] = deque()
        self._lock: Final = RLock()  # the socket is not closed while a thread writes to it
        self._writer: socket.socket | None = None  # while the task runs
        with suppress(RuntimeError):  # the loop is ending
            trio.lowlevel.spawn_system_task(self._serve, name="wake-ups by other threads")

    def wake(self, function: Callable[[], None]) -> None:
        with self._lock:
            if self._writer is None:
                self._token.run_sync_soon(function)
                return
            self._calls.append(function)
            try:
                self._writer.send(b"\0")
            except BlockingIOError:
                return  # the buffer is full, so the loop will wake up anyway

    async def _serve(self) -> None:
        try:
            reader, writer = socket.socketpair()
        except OSError:
            return  # too many open files: fall back to the Trio token
        with reader, writer:
            writer.setblocking(False)
            self._writer = writer
            try:
                while True:
                    await trio.lowlevel.wait_readable(reader)
                    reader.recv(_READ_BYTES)
                    self._call()
            except trio.Cancelled:
                with self._lock:
                    self._writer = None
                self._call()
                raise
            finally:
                self._writer = None

    def _call(self) -> None:
        """Call the functions that are queued now. Later ones wait for their own wake-up."""
        for _ in range(len(self._calls)):
            self._calls.popleft()()


_WAKEUPS: Final = trio.lowlevel.RunVar[_Wakeups | None]("flowactor wake-ups", None)


def waker() -> Wake:
    """Return the ``Wake`` of the running event loop."""
    wakeups = _WAKEUPS.get()
    if wakeups is None:
        wakeups = _Wakeups()
        _WAKEUPS.set(wakeups)
    return wakeups.wake
