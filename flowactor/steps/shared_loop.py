"""Lets a plain step run a coroutine in the event loop that the asyncio steps of its process share.

An async Django task is such a step. Its thread sends the task's signals and makes its ORM calls,
but its coroutine must run where the other coroutines do. A client with a connection pool only works
in the loop that first used it.
"""

import asyncio
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Final

from flowactor._support.thread_errors import keep_running

LoopAccess = Callable[[], AbstractContextManager[asyncio.AbstractEventLoop | None]]
"""Provides a loop that runs in another thread during the block, or None if there is none."""

SHARED_LOOP: Final = ContextVar[LoopAccess]("shared asyncio loop", default=nullcontext)


class LoopOfProcess:
    """The loop of a process of the pool. It is also the main thread's current loop, to which
    clients bind themselves when they are imported.

    The loop runs only while a step needs it. Otherwise plain steps could neither run it themselves
    nor fork safely.
    """

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        asyncio.set_event_loop(self._loop)
        if sys.version_info < (3, 12):
            # Forks that ran this loop would share its selector, and take each other's wake-ups.
            # Later versions of Python drop the current loop in a fork by themselves.
            os.register_at_fork(after_in_child=_use_new_loop)

    @contextmanager
    def running(self) -> Iterator[asyncio.AbstractEventLoop]:
        """See ``LoopAccess``."""
        if self._loop.is_closed():  # by a plain step
            self._loop = asyncio.new_event_loop()
        loop = self._loop
        started, is_done = threading.Event(), threading.Event()

        def serve() -> None:
            while not is_done.is_set():  # a coroutine may stop the loop too
                loop.run_forever()

        def stop() -> None:
            is_done.set()
            loop.stop()

        loop.call_soon(started.set)
        name = "flowactor steps"
        thread = threading.Thread(target=keep_running, args=(serve,), name=name, daemon=True)
        thread.start()
        try:
            started.wait()
            yield loop
        finally:
            loop.call_soon_threadsafe(stop)
            thread.join()


def _use_new_loop() -> None:
    asyncio.set_event_loop(asyncio.new_event_loop())
