"""Limits the large values that the runs of a group work on at once.

If a thousand runs each receive a megabyte at the same moment, the node would hold several copies of
each. Two limits prevent that. Runs take turns to pass large events to their code, and no new step
starts while too many bytes of results are waiting to be recorded.
"""

from collections.abc import Callable, Iterable
from typing import Final

import trio

from flowactor.concurrency.window import Window
from flowactor.limits import LARGE_IN_FLIGHT_BYTES_MAX, RESULTS_WAITING_BYTES_MAX
from flowactor.machine.events import StepCompleted


class LargeValues:
    """The large values of one group's runs on this node.

    Attributes:
        activations: runs take turns here to pass large events to their code, which decodes them
            and often encodes them again. A turn lasts until the activation is committed.
        result_bytes: the size of the large step results that are not recorded yet.
    """

    def __init__(self) -> None:
        self.activations: Final = Window(LARGE_IN_FLIGHT_BYTES_MAX)
        self.result_bytes = 0
        self._steps: Final = trio.lowlevel.ParkingLot()

    @property
    def has_room_for_results(self) -> bool:
        """False while steps produce results faster than the log takes them."""
        return self.result_bytes < RESULTS_WAITING_BYTES_MAX

    async def wait_for_room(self) -> None:
        """Wait until further steps may start."""
        await trio.lowlevel.checkpoint()
        while not self.has_room_for_results:
            await self._steps.park()

    def add_result_bytes(self, change: int) -> None:
        """Count results that were produced, or with a negative number, recorded or dropped."""
        self.result_bytes += change
        if self.has_room_for_results:
            self._steps.unpark_all()


class LargeValuesOfRun:
    """One run's share of ``LargeValues``. Most runs never need one.

    Args:
        wake: called when it is the run's turn.
    """

    def __init__(self, group: LargeValues, wake: Callable[[], None]) -> None:
        self._group: Final = group
        self._wake: Final = wake
        # The position of the activation that last asked for a turn; -1 before the first.
        self._position = -1
        self._has_asked = False  # whether ``may_activate`` was called since the last ``update``
        self._result_bytes = 0  # this run's part of the group's ``result_bytes``

    def may_activate(self, position: int, size: int) -> bool:
        """Return True if it is the run's turn to pass ``size`` bytes to its code."""
        if position != self._position:
            self._group.activations.leave(self)
        self._position = position
        self._has_asked = True
        return self._group.activations.enter(self, size, self._wake)

    def update(self, activating_at: int | None, results: Iterable[StepCompleted]) -> None:
        """Call this each time the run's actor has handled its mail, with the position of the
        activation that is not committed yet, if any.
        """
        # The run no longer asks for a turn, and the activation that had it is over.
        if not self._has_asked and activating_at != self._position:
            self._group.activations.leave(self)
        self._has_asked = False
        self.count_results(results)

    def count_results(self, results: Iterable[StepCompleted]) -> None:
        """Report all results of the run that are not recorded yet."""
        size = sum(len(completed.result) for completed in results)
        self._group.add_result_bytes(size - self._result_bytes)
        self._result_bytes = size

    def close(self) -> None:
        """Give up the run's share."""
        self._group.activations.leave(self)
        self.count_results(())
