"""Shares the step slots of a machine among the processes of ``flowactor node --cores``.

Each process has a row in a table in shared memory, and writes only that row: the slots that it has
taken, whether it is starving, and a heartbeat by which the supervisor notices a hang. To take
slots, it writes them down first, and then checks the sum. So two processes may both back off, but
never both take the last slot. That costs no system call.

Nothing wakes a process when another one returns slots, so it polls while bodies are waiting. The
process that returns slots can reuse them at once, unless another one is starving.

A process is *starving* once it has polled ``_STARVING_POLLS`` times without getting a slot. The
others then take no slots until the process that has starved longest has had its turn. A draining
process cannot starve, so it uses that column to say whether it waits for background tasks.

The base class counts only this process: ``taken`` is its number of slots, whereas ``_taken`` is the
shared column. ``_waiting`` is its queue of bodies, and ``_changed`` admits them through ``_claim``.
"""

import mmap
import threading
from typing import Final

import trio

from flowactor.steps.slots import Slots, TakenSlots

_POLL_SECONDS: Final = 0.005
_STARVING_POLLS: Final = 10
_HEARTBEAT_SECONDS: Final = 2.0
_WITHOUT_TASKS: Final = -1
_WITH_TASKS: Final = -2


class SharedSlots(Slots):
    """The slots of a machine, as one process sees them. Run ``watch`` while they are in use.

    Args:
        total: the slots of all processes together.
        table: the file descriptor of the table, which has three 64-bit numbers for each process.
        index: the row of this process.
    """

    def __init__(self, total: int, table: int, index: int) -> None:
        super().__init__(total)
        numbers = memoryview(mmap.mmap(table, 0)).cast("q")
        # Each of the three views is a column of the table, with one number for each process.
        self._taken: Final = numbers[0::3]
        self._starving: Final = numbers[1::3]
        """For how many polls the first waiting body has been refused, once that is too long."""
        self._heartbeats: Final = numbers[2::3]
        self._index: Final = index
        self._barrier: Final = threading.Lock()
        self._polls = 0  # how often this process has polled without getting a slot
        self._idle: Final = trio.lowlevel.ParkingLot()  # ``watch`` sleeps here while no body waits

    async def watch(self) -> None:
        """Give slots that other processes return to the bodies that wait here."""
        while True:
            self._heartbeats[self._index] += 1
            if self._waiting and not self.is_draining:
                await trio.sleep(_POLL_SECONDS)
                self._polls += 1
                if self._starving[self._index] >= 0:  # it may have begun to drain meanwhile
                    is_starving = self._polls >= _STARVING_POLLS
                    self._starving[self._index] = self._polls if is_starving else 0
                self._changed()
            else:
                self._starving[self._index] = min(0, self._starving[self._index])
                self._polls = 0
                with trio.move_on_after(_HEARTBEAT_SECONDS):
                    await self._idle.park()

    async def drain(self) -> None:
        """Also wait for the bodies of the other processes, which may need this one's groups."""
        await super().drain()
        while sum(self._taken):  # noqa: ASYNC110
            await trio.sleep(_POLL_SECONDS)

    def has_tasks_on_machine(self, has_tasks: bool, *, counts_unaware: bool) -> bool:
        """See ``Slots``. The tasks of the other processes may need this one's groups."""
        self._starving[self._index] = _WITH_TASKS if has_tasks else _WITHOUT_TASKS
        return any(
            state == _WITH_TASKS or (counts_unaware and taken and state >= 0)
            for taken, state in zip(self._taken, self._starving, strict=True)
        )

    def _claim(self, count: int) -> bool:
        """Take the slots if they are free and no other process has been starving for longer."""
        if max(self._starving) <= self._starving[self._index]:
            self._taken[self._index] = self.taken + count
            with self._barrier:  # a lock keeps the CPU from reading before it has written
                is_free = sum(self._taken) <= self.total
            if is_free:
                self._starving[self._index] = self._polls = 0
                return super()._claim(count)
            self._taken[self._index] = self.taken
        return False

    def _changed(self) -> None:
        if self.is_draining:  # the other processes must not wait for abandoned bodies either
            self._taken[self._index] = self.taken - self._abandoned
        super()._changed()

    async def _wait(self, count: int) -> None:
        self._idle.unpark()
        await super()._wait(count)

    def _returned(self, taken: TakenSlots) -> None:
        # Publish first, because the base class may claim the slots again and update the row.
        self._taken[self._index] = self.taken - taken.count
        super()._returned(taken)
