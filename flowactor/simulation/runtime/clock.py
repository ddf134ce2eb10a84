"""The clocks of a simulated machine. The wall clock may be wrong, and both clocks may run too fast
or too slow.
"""

from typing import Final

import trio

from flowactor.limits import NANOSECONDS
from flowactor.ports import Clock
from flowactor.simulation.event_queue import EventQueue
from flowactor.simulation.faults import ClockDrift, ClockJump, ClockOffset

EPOCH_NS: Final = 1_700_000_000 * NANOSECONDS
"""The time that a correct wall clock shows when a run begins."""
BILLION: Final = 1_000_000_000
"""Rates are stored in billionths, so that clocks are exact in every process."""


class NodeClock(Clock):
    """``ports.Clock`` of a machine. It keeps running while the machine is down.

    Args:
        event_queue: true time.
    """

    def __init__(self, event_queue: EventQueue) -> None:
        self._event_queue: Final = event_queue
        # The error that offsets and jumps add to the wall clock.
        self._offset_ns = 0
        # The speed of each active drift, in billionths. Overlapping drifts multiply.
        self._rates: Final[list[int]] = []
        # The true time and the monotonic clock's reading when the rates last changed.
        self._true_ns = self._shown_ns = event_queue.now_ns
        self._drifted_ns = 0  # the difference of these two
        self._furthest_ns = 0  # ``furthest_ns`` when a fault last began or ended
        self._gained_ns = 0  # ``gained_ns`` when the rates last changed

    def now_ns(self) -> int:
        """See ``ports.Clock``."""
        return EPOCH_NS + self.monotonic_ns() + self._offset_ns

    def monotonic_ns(self) -> int:
        """See ``ports.Clock``."""
        if not self._rates:
            return self._event_queue.now_ns + self._drifted_ns
        passed = self._event_queue.now_ns - self._true_ns
        for rate in self._rates:
            passed = passed * rate // BILLION
        return self._shown_ns + passed

    # -- for checkers -----------------------------------------------------------------------------

    @property
    def true_ns(self) -> int:
        """The time that the wall clock would show if it were correct."""
        return EPOCH_NS + self._event_queue.now_ns

    @property
    def furthest_ns(self) -> int:
        """The largest amount by which the wall clock was ever ahead of true time."""
        return max(self._furthest_ns, self.now_ns() - self.true_ns)

    @property
    def gained_ns(self) -> int:
        """Total time that the monotonic clock has gained on true time."""
        passed_ns = self._event_queue.now_ns - self._true_ns
        return self._gained_ns + max(0, self.monotonic_ns() - self._shown_ns - passed_ns)

    # -- sleep and faults -------------------------------------------------------------------------

    async def sleep(self, seconds: float) -> None:
        """See ``ports.Clock``. Schedules an event, which is cheaper than a cancel scope with a
        deadline. Sleeps by true time, as all deadlines do.
        """
        task = trio.lowlevel.current_task()
        awaited = True

        def wake() -> None:
            if awaited:
                trio.lowlevel.reschedule(task)

        def abort(_: object) -> trio.lowlevel.Abort:
            nonlocal awaited
            awaited = False
            return trio.lowlevel.Abort.SUCCEEDED

        self._event_queue.at(self._event_queue.now_ns + round(seconds * NANOSECONDS), wake)
        await trio.lowlevel.wait_task_rescheduled(abort)

    def begin(self, fault: ClockOffset | ClockDrift | ClockJump) -> None:
        """Begin a clock fault."""
        self._furthest_ns = self.furthest_ns
        match fault:
            case ClockDrift(rate=rate):
                self._rebase()
                self._rates.append(_billionths(rate))
            case ClockOffset(seconds=seconds) | ClockJump(seconds=seconds):
                self._offset_ns += round(seconds * NANOSECONDS)
        self._furthest_ns = self.furthest_ns

    def end(self, fault: ClockOffset | ClockDrift | ClockJump) -> None:
        """End a clock fault. The effects of a drift or a jump remain."""
        self._furthest_ns = self.furthest_ns
        match fault:
            case ClockDrift(rate=rate):
                self._rebase()
                self._rates.remove(_billionths(rate))
            case ClockOffset(seconds=seconds):
                self._offset_ns -= round(seconds * NANOSECONDS)
            case ClockJump():
                pass
        self._furthest_ns = self.furthest_ns

    def _rebase(self) -> None:
        """Save the current readings, so that a change of the rates affects only the future."""
        self._gained_ns = self.gained_ns
        self._shown_ns = self.monotonic_ns()
        self._true_ns = self._event_queue.now_ns
        self._drifted_ns = self._shown_ns - self._true_ns


def _billionths(rate: float) -> int:
    return max(1, round(rate * BILLION))
