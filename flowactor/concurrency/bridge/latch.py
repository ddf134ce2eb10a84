"""``Latch``: a flag that is set once, which any event loop or thread can wait for."""

from collections.abc import Callable
from threading import Lock
from typing import Final

from flowactor._support.timed_queue import Empty, TimedQueue
from flowactor.concurrency.bridge.event_loops import EventLoop, Reply, current_loop


class Latch:
    """Like ``threading.Event``, but Trio and asyncio tasks can wait for it too."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._waiting: Final[list[Callable[[], object]]] = []
        self.is_set = False

    def set(self) -> None:
        """Set the flag and wake all waiters. Further calls have no effect."""
        with self._lock:
            self.is_set = True
            waiting = self._waiting.copy()
            self._waiting.clear()
        for callback in waiting:
            callback()

    def set_after_fork(self) -> None:
        """Set the flag in a forked child. The waiters are in the parent, so none is woken."""
        self._lock = Lock()  # a thread of the parent may have held it
        self._waiting.clear()
        self.is_set = True

    def then(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` as soon as the flag is set. It must not block or raise."""
        with self._lock:
            if not self.is_set:
                self._waiting.append(callback)
                return
        callback()

    async def wait(self) -> None:
        """Wait for the flag in Trio or asyncio."""
        await self.expect().wait()

    def expect(self) -> Reply[None]:
        """Return a reply that is set in this event loop, before any later waiter is woken."""
        here = current_loop()
        reply = here.reply()
        self.then(lambda: _wake(here, reply))
        return reply

    def wait_blocking(self, seconds: float | None = None) -> bool:
        """Wait for the flag in a thread without an event loop. Returns False on timeout."""
        queue: TimedQueue[None] = TimedQueue()  # a late gevent patch would break an Event
        self.then(lambda: queue.put(None))
        try:
            queue.get(timeout=seconds)
        except Empty:
            return False
        return True


def _wake(loop: EventLoop, reply: Reply[None]) -> None:
    loop.inbox.put(reply.set, None)
    loop.inbox.flush()
