"""Hands items to a function that may block, in a thread, so that the sender never waits."""

import threading
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, Generic, TypeVar

from flowactor._support.thread_errors import keep_running
from flowactor.concurrency.gil import GIL_WATCH, Enrolled
from flowactor.limits import LOGGED_EVENTS_MAX, LOGGING_IDLE_SECONDS, OUTPUT_FLUSH_SECONDS

T = TypeVar("T")


class BackgroundQueue(Generic[T]):
    """Calls ``handle`` with each item, in order. There is a thread only while there are items.

    Args:
        name: of the thread.
        handle: may block. What it raises is printed.
        on_lost: called in the thread with the number of items that found the queue full, before
            the first item that found room again, or after the last one.
    """

    def __init__(
        self, name: str, handle: Callable[[T], None], on_lost: Callable[[int], None]
    ) -> None:
        self._name: Final = name
        self._handle: Final = handle
        self._on_lost: Final = on_lost
        self._waiting: Final[deque[Callable[[], None]]] = deque()
        # Guards the fields below, except ``_is_handling``, and additions to ``_waiting``.
        self._changed: Final = threading.Condition()
        self._thread: threading.Thread | None = None  # None while no thread serves the queue
        self._lost = 0  # dropped items for which no call of ``on_lost`` is queued yet
        self._closed = False  # the thread ends as soon as the queue is empty; ``put`` still works
        self._is_handling = False  # the thread is in a callback

    def put(self, item: T) -> None:
        """Queue an item, or drop it if too many wait."""
        with self._changed:
            if len(self._waiting) >= LOGGED_EVENTS_MAX:
                self._lost += 1
                return
            self._queue_loss()
            self._waiting.append(partial(self._handle, item))
            self._changed.notify()
            if self._thread is None:
                thread = threading.Thread(
                    target=keep_running, args=(self._run,), name=self._name, daemon=True
                )
                with suppress(RuntimeError):  # no more threads: the next item tries again
                    thread.start()
                    self._thread = thread

    def _queue_loss(self) -> None:
        """Queue a call of ``on_lost`` if items were dropped. The caller holds the lock."""
        if self._lost:
            self._waiting.append(partial(self._on_lost, self._lost))
            self._lost = 0

    def close(self) -> None:
        """Wait until all items are handled, but no longer than ``OUTPUT_FLUSH_SECONDS``."""
        with self._changed:
            self._closed = True
            self._changed.notify()
            thread = self._thread
        if thread is not None:
            thread.join(OUTPUT_FLUSH_SECONDS)

    def _run(self) -> None:
        """The body of the thread. ``keep_running`` calls it again after an unexpected error."""
        if self._is_own_thread():  # otherwise it has failed after it had finished its work
            # The callbacks are users' code, so the GIL watch may pause them if they hog the GIL.
            with Enrolled(lambda: self._is_handling):
                self._serve()

    def _is_own_thread(self) -> bool:
        with self._changed:
            return self._thread is threading.current_thread()

    def _serve(self) -> None:
        """Make the queued calls, until the queue stays empty for a while or is empty and closed."""
        while True:
            self._is_handling = False
            with self._changed:
                if not self._waiting:
                    self._queue_loss()
                if not self._waiting and not self._closed:
                    self._changed.wait(LOGGING_IDLE_SECONDS)
                if not self._waiting:
                    self._thread = None
                    return
            self._is_handling = True
            # Start the GIL watch's thread if necessary, because users' code is about to run.
            GIL_WATCH.stir()
            try:
                self._waiting.popleft()()
            except BaseException:  # noqa: BLE001  # not logged: logging may be what fails
                with suppress(OSError, ValueError):
                    traceback.print_exc()
