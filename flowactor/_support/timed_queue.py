"""A queue for one thread that waits with a timeout.

Before Python 3.13, ``SimpleQueue.get`` waits forever if its thread is delayed past the timeout at
the wrong moment, such as after a signal. A lock has no such bug.
"""

from _queue import Empty
from _thread import allocate_lock  # bound now, because gevent may replace it later
from collections import deque
from contextlib import suppress
from typing import Final, Generic, TypeVar

__all__ = ["Empty", "TimedQueue", "sleep"]

T = TypeVar("T")


class TimedQueue(Generic[T]):
    """Any thread or signal handler may put items, and one thread at a time gets them.

    The lock serves as a wake-up signal, not as a mutex: ``get`` blocks on it, and ``put``
    releases it. A leftover signal is harmless, because ``get`` checks for items again.
    """

    def __init__(self) -> None:
        self._items: Final[deque[T]] = deque()
        self._is_empty: Final = allocate_lock()

    def put(self, item: T) -> None:
        """Add an item, and wake the waiting thread."""
        self._items.append(item)
        with suppress(RuntimeError):  # it has been woken already
            self._is_empty.release()

    def empty(self) -> bool:
        """True if there is no item."""
        return not self._items

    def get(self, timeout: float | None = None) -> T:
        """Return the oldest item. Raises ``Empty`` if none arrives within ``timeout`` seconds."""
        while not self._items:
            if not self._is_empty.acquire(timeout=-1 if timeout is None else max(0, timeout)):
                raise Empty
        return self._items.popleft()


def sleep(seconds: float) -> None:
    """Like ``time.sleep``, which gevent replaces with one that opens files in each thread."""
    with suppress(Empty):
        TimedQueue().get(seconds)
