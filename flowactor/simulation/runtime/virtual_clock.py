"""Virtual time: Trio's clock and the event queue in one object.

When no task can run, Trio asks its clock how long to sleep. At that moment virtual time jumps to
Trio's next deadline or to the next scheduled event, whichever is earlier. Events run right there,
between two batches, so each costs one heap operation and no task switch.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from math import inf
from typing import Final

import trio

from flowactor.limits import NANOSECONDS
from flowactor.simulation.event_queue import EventQueue
from flowactor.simulation.runtime.scheduling import (
    all_deadlines,
    is_idleness_awaited,
    run_queue,
)

SHORT_REAL_SECONDS: Final = 0.001
"""How long Trio may sleep when time must not jump. What it waits for is ready at once."""


class VirtualClock(trio.abc.Clock, EventQueue):
    """Virtual time since the run began. It only passes in jumps, when nothing can run.

    Args:
        on_stuck: called when nothing can ever happen again. Must change that, or raise.
        on_trouble: called with any exception of an event.
        on_leap: called after each jump, even if it has not moved the time.
        on_event: called with 1 before each event.

    Attributes:
        now_ns: see ``EventQueue``. A plain attribute, because it is read very often.
    """

    __slots__ = ("now_ns",)
    now_ns: int

    def __init__(
        self,
        on_stuck: Callable[[], None],
        on_trouble: Callable[[Exception], None],
        on_leap: Callable[[], None],
        on_event: Callable[[int], None],
    ) -> None:
        self.now_ns = 0
        self._on_stuck: Final = on_stuck
        self._on_trouble: Final = on_trouble
        self._on_leap: Final = on_leap
        self._on_event: Final = on_event
        # (due time, number, action). The number keeps simultaneous events in scheduling order.
        self._heap: Final[list[tuple[int, int, Callable[[], None]]]] = []
        self._number = 0
        # The time for Trio. It is kept beside ``now_ns``, since rounding could miss a deadline.
        self._seconds = 0.0
        # How often in a row Trio has asked to sleep with neither an event nor a deadline ahead.
        self._stuck = 0
        self._ended = False

    # -- event queue ------------------------------------------------------------------------------

    def at(self, due_ns: int, action: Callable[[], None]) -> None:
        """See ``EventQueue``. The action runs while all tasks wait, outside of any task."""
        if self._ended:
            return
        self._number += 1
        now_ns = self.now_ns
        heappush(self._heap, (due_ns if due_ns > now_ns else now_ns, self._number, action))

    def skip(self, nanoseconds: int) -> None:
        """Advance the time without any event in between, as if all machines and links had been
        suspended. Scheduled events are postponed by the same time. Trio's deadlines are not, so
        those that have passed expire now.

        A negative value, which ``recovery`` may pass, leaves the clock alone and makes all events
        due that much earlier.
        """
        # An equal shift keeps the heap's order. Assign in place, as other methods alias the list.
        self._heap[:] = [(due + nanoseconds, number, act) for due, number, act in self._heap]
        self._leap(self.now_ns + nanoseconds, (self.now_ns + nanoseconds) / NANOSECONDS)

    def end(self) -> None:
        """Drop all events and accept no more, so that the loop can end."""
        self._heap.clear()
        self._ended = True

    # -- Trio's clock -----------------------------------------------------------------------------

    def start_clock(self) -> None:
        """Does nothing: virtual time begins when the clock is created."""

    def current_time(self) -> float:
        """Virtual seconds since the run began."""
        return self._seconds

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Jump to the next event or deadline. Trio never has to sleep."""
        if is_idleness_awaited():
            return SHORT_REAL_SECONDS
        heap = self._heap
        runnable = run_queue()
        deadlines = all_deadlines()
        while heap and heap[0][0] <= deadline * NANOSECONDS:
            due_ns = heap[0][0]
            self._leap(due_ns, due_ns / NANOSECONDS)
            self._call_due()
            # ``runnable`` is Trio's live queue, so it shows whether an event has woken a task.
            if runnable:
                return 0.0
            deadline = deadlines.next_deadline()
        if deadline < inf:
            # Exactly Trio's own value; otherwise it would not see that its deadline has passed.
            self._leap(round(deadline * NANOSECONDS), deadline)
            return 0.0
        # Try once more: Trio may notice tasks queued by a finalizer only after this call.
        self._stuck += 1
        if self._stuck > 1:
            self._stuck = 0
            self._on_stuck()
        return 0.0

    def _leap(self, now_ns: int, seconds: float) -> None:
        """Move both forms of the time forward. Neither ever goes back."""
        self._stuck = 0
        if now_ns > self.now_ns:
            self.now_ns = now_ns
        if seconds > self._seconds:
            self._seconds = seconds
        self._on_leap()

    def _call_due(self) -> None:
        """Run all events that are due now, including those they add."""
        heap = self._heap
        while heap and heap[0][0] <= self.now_ns:
            _, _, action = heappop(heap)
            self._on_event(1)
            try:
                action()
            except Exception as error:  # noqa: BLE001  # here it would crash Trio's loop
                self._on_trouble(error)
