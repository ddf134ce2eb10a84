"""Decides which waiting attempt gets the next worker process.

Each queue has a ``Line``, and the steps without a queue share one. Within a line, higher priorities
go first, and then earlier arrivals. Between lines, the pool is shared fairly: the next attempt
comes from the line that occupies the fewest processes, and then from the line that has had the
least time. So a queue of slow tasks cannot hold up the others, whatever its priorities are.

**Why time, and not turns.** With a single process, taking turns would send one email for each
report.
"""

import math
from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import count
from operator import attrgetter
from typing import Final, Generic, TypeVar

from attrs import define, field

T = TypeVar("T")

_RANK: Final = attrgetter("rank")


@define(eq=False)
class Line(Generic[T]):
    """The attempts of one queue.

    Attributes:
        waiting: sorted by rank.
        members: how many of its attempts are in the pool, whether they wait or not.
        used_seconds: the time that its attempts have had. Only the differences between lines count.
        last_seconds: how long its latest attempt took, as a forecast for the next ones.
    """

    waiting: "list[Entry[T]]" = field(factory=list)
    members: int = 0
    used_seconds: float = 0.0
    last_seconds: float = math.inf

    @property
    def is_starved(self) -> bool:
        """True if it has attempts, and none of them has a process."""
        return 0 < len(self.waiting) == self.members

    @property
    def charged_seconds(self) -> float:
        """The time that it has used, and the forecast for its attempts that have a process."""
        taken = self.members - len(self.waiting)
        return self.used_seconds + (taken * self.last_seconds if taken else 0.0)


@define(eq=False)
class Entry(Generic[T]):
    """An attempt in the pool. Its ``rank`` is its negated priority and its arrival number."""

    item: T
    line: Line[T]
    rank: tuple[int, int]


class ProcessOrder(Generic[T]):
    """The lines of one pool. Each entry that ``add`` returns must be passed to ``remove`` once."""

    def __init__(self) -> None:
        self._lines: Final = defaultdict[str, Line[T]](Line)
        self._arrivals: Final = count()

    def add(self, item: T, queue: str, priority: int) -> Entry[T]:
        """Let a new attempt wait."""
        line = self._lines[queue]
        if not line.members:  # a line neither saves up time nor owes any while it is empty
            used = (each.used_seconds for each in self._lines.values() if each.members)
            line.used_seconds = min(used, default=0.0)
        line.members += 1
        entry = Entry(item, line, (-priority, next(self._arrivals)))
        self.put_back(entry)
        return entry

    def first(
        self, occupying: Sequence[Line[T]] = (), accepts: Callable[[T], bool] | None = None
    ) -> Entry[T] | None:
        """Return the attempt whose turn it is, among those for which ``accepts`` returns True.
        ``occupying`` has a line for each other process.
        """
        heads = (
            next((each for each in line.waiting if accepts is None or accepts(each.item)), None)
            for line in self._lines.values()
            if line.waiting
        )
        return min(
            filter(None, heads),
            key=lambda each: (occupying.count(each.line), each.line.charged_seconds, each.rank),
            default=None,
        )

    def lines(self) -> list[Line[T]]:
        """Return the lines that have attempts."""
        return [line for line in self._lines.values() if line.members]

    def waiting(self) -> list[Entry[T]]:
        """Return all waiting attempts."""
        return [entry for line in self._lines.values() for entry in line.waiting]

    def take(self, entry: Entry[T]) -> bool:
        """End an attempt's wait. Return False if it was not waiting."""
        waiting = entry.line.waiting
        index = bisect_left(waiting, entry.rank, key=_RANK)
        if is_waiting := waiting[index : index + 1] == [entry]:
            del waiting[index]
        return is_waiting

    def put_back(self, entry: Entry[T]) -> None:
        """Let an attempt that was taken wait again, in its old place."""
        insort(entry.line.waiting, entry, key=_RANK)

    def remove(self, entry: Entry[T], seconds: float | None) -> None:
        """Forget an attempt that was taken. It has run for ``seconds``, or not at all for None."""
        line = entry.line
        line.members -= 1
        if seconds is not None:
            line.used_seconds += seconds
            line.last_seconds = seconds


def may_overtake(new: Entry[T], earlier: Entry[T]) -> bool:
    """True if an attempt that has just arrived may have its turn before an earlier one."""
    if new.line is earlier.line:
        return new.rank < earlier.rank
    return new.line.members == 1  # otherwise its line already has its share
