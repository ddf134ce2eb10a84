"""Bounds the number of step bodies that run at once on a node.

``Slots`` is a fair semaphore for bodies. During a drain, it admits no more bodies and waits for
those that are running. It does not wait for an abandoned body.

flowactor's own steps, such as the relay of an outbox, take no slot. So users' steps cannot keep
them from running, nor can they keep a user's step from running on a node with one slot.

``SharedSlots`` overrides ``_claim``, ``_returned``, ``_changed`` and ``_wait`` to share the limit
between processes. So ``_free`` must change only in the first two.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

import trio
from attrs import define


@define(eq=False)
class _Waiter:
    count: int
    task: trio.lowlevel.Task | None
    """None once it is cancelled."""
    since: float


class Slots:
    """A number of slots. Each body takes one or more; others wait in the order in which they came.

    A body that asks for more slots than there are gets all of them, and so runs alone.
    """

    def __init__(self, total: int) -> None:
        assert total > 0, f"{total} slots"
        self.total: Final = total
        self._free = total
        self._abandoned = 0  # how many of the taken slots belong to abandoned bodies
        self._housekeeping: Final[set[TakenSlots]] = set()  # the bodies that a drain also awaits
        self._waiting: Final[deque[_Waiter]] = deque()
        # None until ``close`` is called. It is set once only abandoned bodies hold slots.
        self._drained: trio.Event | None = None
        self.admits_housekeeping = False
        """True while flowactor's own steps may begin, although the node drains."""
        self.is_ending = False
        """True once the node or worker is about to cancel its bodies, with or without a drain."""
        self.on_drain: Callable[[], None] = lambda: None
        """Called when the node or worker begins to drain."""
        self.process_waits: Callable[[], list[tuple[int, str]]] = list
        """Describes the bodies that have their slots, but no process (``WorkerProcesses``)."""

    @property
    def taken(self) -> int:
        """The number of slots in use."""
        return self.total - self._free

    @property
    def waiting(self) -> int:
        """The number of bodies that wait for slots."""
        return sum(waiter.task is not None for waiter in self._waiting)

    @property
    def waited_seconds(self) -> float:
        """How long the oldest of them has waited."""
        oldest = next((waiter for waiter in self._waiting if waiter.task is not None), None)
        return 0.0 if oldest is None else trio.current_time() - oldest.since

    @property
    def is_draining(self) -> bool:
        """True once ``close`` or ``drain`` was called."""
        return self._drained is not None

    async def acquire(self, count: int) -> "TakenSlots":
        """Wait for ``count`` slots and take them."""
        if taken := self.take(count):  # nearly always; a checkpoint would cost more
            return taken
        count = min(count, self.total)
        await self._wait(count)
        return TakenSlots(self, count)

    def take(self, count: int) -> "TakenSlots | None":
        """Like ``acquire``, but return None instead of waiting."""
        count = min(count, self.total)
        if self._waiting or self._drained is not None or not self._claim(count):
            return None
        return TakenSlots(self, count)

    def admit_housekeeping(self) -> "TakenSlots | None":
        """Let one of flowactor's own steps begin without a slot. None if a drain forbids that."""
        taken = TakenSlots(self, 0)
        if not self.is_draining:
            self._housekeeping.add(taken)
        elif not self.admits_housekeeping:
            return None
        return taken

    def _claim(self, count: int) -> bool:
        if self._free < count:
            return False
        self._free -= count
        return True

    def close(self) -> None:
        """Give out no more slots."""
        if self._drained is None:
            self._drained = trio.Event()
            self.on_drain()
        self._changed()

    async def drain(self) -> None:
        """Give out no more slots, and wait for all bodies that were not abandoned."""
        self.close()
        assert self._drained is not None, "it is closed"
        await self._drained.wait()

    def has_tasks_on_machine(self, has_tasks: bool, *, counts_unaware: bool) -> bool:
        """During a drain: say whether this process waits for background tasks, and return whether
        any process of the machine does. With ``counts_unaware``, a process that has running bodies
        but is not draining yet counts too.
        """
        del counts_unaware
        return has_tasks

    async def _wait(self, count: int) -> None:
        """Wait in line until ``_changed`` has claimed ``count`` slots on behalf of this task."""
        waiter = _Waiter(count, trio.lowlevel.current_task(), trio.current_time())
        self._waiting.append(waiter)

        def abort(_: object) -> trio.lowlevel.Abort:
            waiter.task = None
            self._changed()  # the next one may need fewer
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)

    def _returned(self, taken: "TakenSlots") -> None:
        self._free += taken.count
        self._housekeeping.discard(taken)
        if taken.is_abandoned:
            self._abandoned -= taken.count
        self._changed()

    def _left(self, taken: "TakenSlots") -> None:
        """Count the slots of a body that has just been abandoned."""
        self._abandoned += taken.count
        self._housekeeping.discard(taken)
        self._changed()

    def _changed(self) -> None:
        """Wake the waiters that now fit, in order. While draining, check for completion instead."""
        if self._drained is not None:
            if self.taken == self._abandoned and not self._housekeeping:
                self._drained.set()
            return
        while self._waiting:
            first = self._waiting[0]
            if first.task is not None:
                if not self._claim(first.count):
                    return
                trio.lowlevel.reschedule(first.task)
            self._waiting.popleft()


@define(eq=False)
class TakenSlots:
    """The slots of one body."""

    _slots: Slots
    count: int
    is_abandoned: bool = False
    is_returned: bool = False

    def release(self) -> None:
        """Return the slots when the body has ended. A second call would return them twice."""
        self.is_returned = True
        self._slots._returned(self)  # noqa: SLF001  # its other half

    def keep(self, count: int) -> None:
        """Return all slots but ``count``, before the body begins."""
        spare = self.count - count
        self.count = count
        TakenSlots(self._slots, spare).release()

    def abandon(self) -> None:
        """Note that nobody waits for the body any more. It keeps its slots until it ends. Call this
        at most once, and only before ``release``.
        """
        self.is_abandoned = True
        self._slots._left(self)  # noqa: SLF001
