"""Finds the timers, retries and timeouts that are due, in the order (due, run, kind, key).

An event stays in the inbox when its step or timer is cancelled. The owner may already have seen it,
so the interpreter ignores it instead.
"""

import enum
from collections.abc import Collection, Iterator, Sequence
from heapq import heapify, heappop, heappush
from typing import Any, Final

from flowactor.identity import RunId, StepKey
from flowactor.limits import DUE_AT_ONCE_MAX
from flowactor.machine.state import Hold, RunState


class DueKind(enum.IntEnum):
    """The kind of item that falls due. At the same time, a run's timeout comes first, because it
    ends the run.
    """

    RUN_TIMEOUT = 0
    TIMER = 1
    # Any due time of a pending step: also joining a queue, a timeout there, or a cleanup's end.
    RETRY = 2
    DELAY = 3
    ALERT = 4  # of a failing step
    IDLE = 9  # keyed actors have a queue of their own


DueItem = tuple[int, RunId, DueKind, StepKey | tuple[()]]
"""(due_ns, run, kind, key of the timer or step; empty if it concerns the whole run)."""


def due_items(run: RunState, hold: Hold | None) -> Iterator[DueItem]:
    """The items that fall due for a run even while it is parked or held: all but its retries."""
    if run.deadline_ns:
        yield run.deadline_ns, run.run_id, DueKind.RUN_TIMEOUT, ()
    if hold is not None and hold.until_ns:
        yield hold.until_ns, run.run_id, DueKind.DELAY, ()
    for key, due_ns in run.timers.items():
        yield due_ns, run.run_id, DueKind.TIMER, key


class DueQueue:
    """A heap with lazy deletion. Discarded entries leave the heap when they reach its top, or when
    they outnumber the live ones. Its size therefore stays bounded however often timers are armed
    and cancelled.
    """

    def __init__(self) -> None:
        # ``_live`` is the real content of the queue. ``heap`` may also have discarded entries.
        # ``Deadlines`` holds a reference to that list, so it must be changed in place.
        self._live: set[DueItem] = set()
        self.heap: Final[list[DueItem]] = []

    def __len__(self) -> int:
        return len(self._live)

    def __contains__(self, entry: DueItem) -> bool:
        return entry in self._live

    def add(self, entry: DueItem) -> None:
        if entry not in self._live:
            self._live.add(entry)
            heappush(self.heap, entry)

    def discard(self, entry: DueItem) -> None:
        self._live.discard(entry)
        if len(self.heap) > 2 * len(self._live) + 64:
            self.heap[:] = self._live
            heapify(self.heap)  # entries are totally ordered, so any heap pops in the same order

    @property
    def next_ns(self) -> int | None:
        """The time at which the next entry falls due."""
        if self.heap:
            self._drop_stale()
        return self.heap[0][0] if self.heap else None

    def has_backlog(self, now_ns: int) -> bool:
        """True if more than ``DUE_AT_ONCE_MAX`` entries are due. It walks down the heap's tree, and
        skips each subtree whose root is not due.
        """
        heap = self.heap
        to_visit = [0]
        allowance = DUE_AT_ONCE_MAX
        while to_visit and len(self._live) > DUE_AT_ONCE_MAX:
            index = to_visit.pop()
            if index < len(heap) and heap[index][0] <= now_ns:
                if heap[index] in self._live:
                    allowance -= 1
                if allowance < 0:
                    return True
                to_visit += (2 * index + 1, 2 * index + 2)
        return False

    def pop(self, now_ns: int) -> DueItem | None:
        """Remove and return the first entry that is due at ``now_ns``, or None."""
        if not self.heap:
            return None
        self._drop_stale()
        if not self.heap or self.heap[0][0] > now_ns:
            return None
        entry = heappop(self.heap)
        self._live.discard(entry)
        return entry

    def _drop_stale(self) -> None:
        while self.heap and self.heap[0] not in self._live:
            heappop(self.heap)


class Deadlines:
    """A cheap test for whether any feature, such as timers or retention, has work for a log entry.

    It reads the features' own containers, so there is no copy that could become stale. They cannot
    be merged into one heap: most deadlines are stored in rows, and each feature has its own limit
    of work per entry, which must stay the same for the logs of released versions.

    Args:
        alarms: lists whose first item begins with their earliest time. That time needs an entry.
        expiries: the same for work that waits for whichever entry comes next.
        backlogs: containers that are not empty while their feature may have work.
    """

    def __init__(
        self,
        alarms: Sequence[Sequence[tuple[Any, ...]]],
        expiries: Sequence[Sequence[tuple[Any, ...]]],
        backlogs: Sequence[Collection[Any]],
    ) -> None:
        self._queues: Final = (*alarms, *expiries)
        self._backlogs: Final = backlogs
        self._waking: Final = (*alarms, *backlogs)

    def is_due(self, now_ns: int) -> bool:
        """False if no feature has anything to do at this time."""
        for queue in self._queues:
            if queue and queue[0][0] <= now_ns:
                return True
        return any(self._backlogs)

    def needs_entry(self) -> bool:
        """False if no feature will need a log entry of its own."""
        return any(self._waking)


def earliest(one_ns: int | None, other_ns: int | None) -> int | None:
    """The earlier of two times; None means never."""
    if one_ns is None:
        return other_ns
    if other_ns is None:
        return one_ns
    return one_ns if one_ns < other_ns else other_ns
