"""The queue of timers, retries and timeouts, ordered by (due, run, kind, key).

An event stays in the inbox when its step or timer is cancelled. The owner may already have seen it,
so the interpreter ignores it instead.
"""

import enum
from collections.abc import Iterator
from heapq import heapify, heappop, heappush

from flowactor.identity import RunId, StepKey
from flowactor.machine.state import Hold, RunState


class DueKind(enum.IntEnum):
    """The kind of item that falls due. At the same time, a run's timeout comes first, because it
    ends the run.
    """

    RUN_TIMEOUT = 0
    TIMER = 1
    RETRY = 2
    DELAY = 3
    IDLE = 9  # keyed actors have a queue of their own


DueItem = tuple[int, RunId, DueKind, StepKey | tuple[()]]
"""(due_ns, run, kind, key of the timer or step; empty for a run timeout)."""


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
        self._live: set[DueItem] = set()
        self._heap: list[DueItem] = []

    def __len__(self) -> int:
        return len(self._live)

    def add(self, entry: DueItem) -> None:
        if entry not in self._live:
            self._live.add(entry)
            heappush(self._heap, entry)

    def discard(self, entry: DueItem) -> None:
        self._live.discard(entry)
        if len(self._heap) > 2 * len(self._live) + 64:
            self._heap = list(self._live)
            heapify(
                self._heap
            )  # entries are unique and totally ordered, so any heap of them pops in the same order

    @property
    def next_ns(self) -> int | None:
        """The time at which the next entry falls due."""
        if self._heap:
            self._drop_stale()
        return self._heap[0][0] if self._heap else None

    def pop(self, now_ns: int) -> DueItem | None:
        """Remove and return the first entry that is due at ``now_ns``, or None."""
        if not self._heap:
            return None
        self._drop_stale()
        if not self._heap or self._heap[0][0] > now_ns:
            return None
        entry = heappop(self._heap)
        self._live.discard(entry)
        return entry

    def _drop_stale(self) -> None:
        while self._heap and self._heap[0] not in self._live:
            heappop(self._heap)


def earliest(one_ns: int | None, other_ns: int | None) -> int | None:
    """The earlier of two times; None means never."""
    return one_ns if other_ns is None or (one_ns is not None and one_ns < other_ns) else other_ns
