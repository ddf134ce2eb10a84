"""Calls from one thread to the event loop of another, delivered in batches.

Waking another thread costs more than a step. So calls are queued, and one wake-up delivers all of
them. An event loop sends its wake-ups at the end of each pass (``PassEnd``), when it is about to
wait and release the GIL.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import trio

from flowactor.concurrency import TURN


class Crossing:
    """Runs queued calls in the event loop that called ``open``. Any thread may queue calls. They
    must not raise.
    """

    __slots__ = ("_calls", "_signalled", "_wake")

    def __init__(self) -> None:
        self._calls: Final[deque[tuple[Callable[..., object], tuple[Any, ...]]]] = deque()
        self._wake: Callable[[Callable[[], None]], object] | None = None
        self._signalled = True  # until it is open: ``open`` delivers what was queued before

    def open(self, wake: Callable[[Callable[[], None]], object]) -> None:
        """Deliver to this event loop from now on. ``wake`` makes it call a function soon, from any
        thread, and raises ``RuntimeError`` once the loop has ended.
        """
        self._wake = wake
        self.deliver()

    def put(self, function: Callable[..., object], *arguments: Any) -> None:
        """Queue a call. It is delivered after the next ``flush``."""
        self._calls.append((function, arguments))

    def flush(self) -> None:
        """Wake the other loop if calls are queued and no wake-up is pending."""
        if self._calls and not self._signalled:
            assert self._wake is not None, "a crossing that is not open counts as signalled"
            try:
                self._signalled = True
                self._wake(self.deliver)
            except RuntimeError:
                self._calls.clear()  # the loop has ended
            except BaseException:  # this thread was interrupted: the next flush wakes the loop
                self._signalled = False
                raise

    def take_all(self) -> Iterator[tuple[Callable[..., object], tuple[Any, ...]]]:
        """Remove and yield the queued calls, after the target event loop has crashed."""
        while self._calls:
            yield self._calls.popleft()

    def deliver(self) -> None:
        """Run the queued calls. The target event loop does this by itself after a ``flush``."""
        # Reset this first, so that a call queued from now on is either run below or signalled.
        self._signalled = False
        with TURN:
            while self._calls:
                function, arguments = self._calls.popleft()
                function(*arguments)


class PassEnd(trio.abc.Instrument):
    """Flushes crossings when the loop that it is added to has run all of its tasks."""

    def __init__(self, crossings: Iterable[Crossing] = ()) -> None:
        self.crossings: Final = list(crossings)

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """See ``trio.abc.Instrument``."""
        for crossing in self.crossings:
            crossing.flush()
