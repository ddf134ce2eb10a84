"""Forces the process of a node or worker to exit if its shutdown takes too long.

Users' code may block the main thread, or leave threads behind that Python would wait for. So a
daemon thread waits for the current time limit, and then calls ``os._exit``.
"""

import json
import os
import select
import signal
import threading
from collections.abc import Iterable
from functools import partial
from types import FrameType
from typing import Final

from attrs import frozen

from flowactor._support.python_exit import at_start_of_exit
from flowactor._support.thread_errors import keep_running
from flowactor._support.timed_queue import Empty, TimedQueue
from flowactor.cli.exit_codes import Exit
from flowactor.cli.stop_requests import StopRequests
from flowactor.limits import EXIT_SECONDS

_EXIT_SECONDS_MIN: Final = 0.5
"""Enough to write the last lines of the log."""
_STDERR: Final = 2
"""Written to directly, because another thread may hold the lock of ``sys.stderr``."""


@frozen
class _Order:
    """Tells the thread to print ``reason`` and exit with ``code`` after ``seconds``. If ``seconds``
    is None, there is no time limit.
    """

    seconds: float | None
    code: int = 0
    reason: str = ""


class ForcedEnd:
    """A thread that can end the process. It costs nothing until it is asked to. With ``as_json`` it
    prints the reason as an object.
    """

    def __init__(self, *, as_json: bool = False) -> None:
        self._as_json: Final = as_json
        # Signal handlers may put into it at any time, also in the middle of another ``put``.
        self._changes: Final[TimedQueue[None]] = TimedQueue()
        self._order = self._after_signal = _Order(None)
        self._exit_seconds = EXIT_SECONDS
        threading.Thread(
            target=keep_running, args=(self._watch,), name="forced end", daemon=True
        ).start()

    def within(self, seconds: float | None, code: int, reason: str = "") -> None:
        """End the process with ``code`` if it still runs after ``seconds``. Replaces earlier calls.
        ``reason`` is then printed to stderr.
        """
        self._order = _Order(seconds, code, reason)
        self._changes.put(None)

    def follow(
        self, signals: Iterable[int], seconds: Iterable[float | None], requests: StopRequests
    ) -> None:
        """Start a time limit for each request to stop, and then call the existing handler of its
        signal. Further copies of a request reach no handler.

        For example, ``seconds=(30, 5)`` allows 30 seconds after the first request, and 5 seconds
        after the second. A value of None, or any further request, leaves the limit unchanged.
        """
        limits = iter(seconds)
        handlers = {number: signal.getsignal(number) for number in signals}

        def handle(number: int, frame: FrameType | None) -> None:
            if not requests.is_new():
                return
            limit = next(limits, None)
            if limit is not None:
                reason = f"the node did not stop within {limit:g} s of a signal: exiting now"
                self.within(limit, Exit.NODE_FAILED, reason)
                self._after_signal = self._order
            handler = handlers[number]
            assert callable(handler), "signals are handled before they are followed"
            handler(number, frame)

        for number in handlers:
            signal.signal(number, handle)

    def postpone(self, seconds: float) -> None:
        """Start the time limit of the last signal again, with this much extra time. A task for
        which the stop waits may keep the GIL, so repeated calls cannot be relied on.
        """
        order = self._after_signal
        if order.seconds is not None:
            self.within(order.seconds + seconds, order.code, order.reason)

    def shorten_exit(self, seconds: float) -> None:
        """Give users' threads and exit handlers only this long, if that is less than usual."""
        self._exit_seconds = max(_EXIT_SECONDS_MIN, min(EXIT_SECONDS, seconds))

    def at_exit(self, code: int) -> None:
        """Call this when the node has stopped. It cancels the current time limit. A new limit, for
        users' threads and exit handlers, starts when the interpreter begins to shut down.
        """
        self.within(None, code)
        # An ``atexit`` handler would run only after Python has waited for all threads.
        at_start_of_exit(partial(self.within, self._exit_seconds, code))

    def _watch(self) -> None:
        """Wait for the current order to expire. Each call of ``within`` restarts the wait."""
        while True:
            order = self._order
            try:
                self._changes.get(timeout=order.seconds)
            except Empty:
                self._exit(order)

    def _exit(self, order: _Order) -> None:
        try:
            # The pipe may be closed or full.
            if order.reason and select.select([], [_STDERR], [], 0)[1]:
                os.write(_STDERR, f"{self._described(order.reason)}\n".encode())
        finally:
            os._exit(order.code)

    def _described(self, reason: str) -> str:
        if not self._as_json:
            return f"error: {reason}"
        return json.dumps({"level": "error", "event": "ForcedEnd", "message": reason})
