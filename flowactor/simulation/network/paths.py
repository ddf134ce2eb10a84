"""Simulates the latency and the faults of one direction between two machines.

All flows from one machine to another share a path. A flow keeps its own data, and calls ``wake`` to
be told when to deliver it.
"""

from heapq import heappop, heappush
from random import Random
from typing import Final, Protocol

from flowactor.simulation.event_queue import EventQueue

NEVER: Final = 1 << 63
BUSY: Final = -1
TAIL: Final = 20
"""The longest rare extra delay, in multiples of the usual latency. One send in fifty gets at least
half of that.
"""
REORDER_NS: Final = 50_000_000
"""Maximum delay between connections while the path reorders."""


class Kernel:
    """A computer, as paths see it.

    Attributes:
        number: number of the machine.
        off: True while it has no power. It then forgets everything and answers nothing.
    """

    def __init__(self, number: int) -> None:
        self.number: Final = number
        self.off = False


class Sender(Protocol):
    """A flow, as its path sees it.

    Attributes:
        wake_ns: when it has something to deliver.
    """

    wake_ns: int

    def attempt(self, now_ns: int) -> None:
        """Deliver everything that is due."""


class Path:
    """One direction between two machines. All arrivals at the same moment share one event.

    Args:
        event_queue: virtual time.
        rng: used by this path only, so that traffic elsewhere has no influence.
        usual_ns: the usual latency.
        source, target: the two machines.

    Attributes:
        back: the path in the other direction.
        blocks, reorders: number of active faults of this kind.
        slow_seconds, losses: one number for each active fault of this kind.
    """

    def __init__(
        self, event_queue: EventQueue, rng: Random, usual_ns: int, source: Kernel, target: Kernel
    ) -> None:
        self.event_queue: Final = event_queue
        self.rng: Final = rng
        self.source: Final = source
        self.target: Final = target
        self.back: Path = self
        self.blocks = self.reorders = 0
        self.slow_seconds: Final[list[float]] = []
        self.losses: Final[list[float]] = []
        self._usual_ns: Final = usual_ns
        # A heap of (due time, number, flow). The number breaks ties in the order of the calls.
        self._arrivals: Final[list[tuple[int, int, Sender]]] = []
        self._number = 0
        # When ``_arrive`` is next scheduled, or ``NEVER``. While it runs, this is ``BUSY``, which
        # is lower than any time, so that ``wake`` schedules no further event.
        self._armed_ns = NEVER

    @property
    def blocked(self) -> bool:
        """True if nothing gets through. Data already sent by a machine that then lost power still
        arrives.
        """
        return self.blocks > 0 or self.target.off

    def loses(self) -> bool:
        """Decide whether an item that is due now is lost. Called once per attempt."""
        if self.blocked:
            return True
        return bool(self.losses) and any(self.rng.random() < odds for odds in self.losses)

    def delay_ns(self, lag: float) -> int:
        """Draw the latency of an item sent now. ``lag`` (0 to 1) is the position of its connection
        in the order that a reordering path imposes.
        """
        draw = self.rng.random()
        # The tail is ``draw ** 32``, which is close to zero for all but the highest draws.
        square = draw * draw
        eighth = square * square * square * square
        delay_ns = int(self._usual_ns * (1.0 + draw / 2 + TAIL * (eighth * eighth) ** 2))
        for seconds in self.slow_seconds:
            delay_ns += int(seconds * self.rng.random() * 1e9)
        return delay_ns + int(lag * REORDER_NS) if self.reorders else delay_ns

    def wake(self, due_ns: int, flow: Sender) -> None:
        """Call ``flow.attempt`` at this time, unless its ``wake_ns`` has changed by then."""
        self._number += 1
        heappush(self._arrivals, (due_ns, self._number, flow))
        if due_ns < self._armed_ns:
            self._armed_ns = due_ns
            self.event_queue.at(due_ns, self._arrive)

    def _arrive(self) -> None:
        """Call the flows that are due, and schedule an event for the next arrival."""
        arrivals = self._arrivals
        now_ns = self.event_queue.now_ns
        self._armed_ns = BUSY
        while arrivals and arrivals[0][0] <= now_ns:
            due_ns, _, flow = heappop(arrivals)
            if flow.wake_ns == due_ns:
                flow.attempt(now_ns)
        self._armed_ns = NEVER
        if arrivals:
            self._armed_ns, _, _ = arrivals[0]
            self.event_queue.at(self._armed_ns, self._arrive)
