"""Shortens the long idle periods on the time axis of a timeline.

If a run waits for two weeks, everything else would shrink to two lines at the edges. So a stretch
that is longer than much of the rest is drawn as a break, with its length written on it. ``axis.js``
implements the same rules.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, Self

from attrs import frozen

QUIET_NS_MIN: Final = 5_000_000_000
"""Shorter stretches are never breaks."""
BUSY_SHARE: Final = 2
"""A stretch becomes a break if it is longer than the busy time divided by this."""
BREAK_SHARE: Final = 20
"""Width of a break: the part drawn to scale, divided by this."""


@frozen
class Quiet:
    """A stretch of virtual time in which nothing begins, happens or ends."""

    begin_ns: int
    end_ns: int

    @property
    def length_ns(self) -> int:
        """Length in nanoseconds."""
        return self.end_ns - self.begin_ns


def quiet_stretches(times: Iterable[int]) -> tuple[Quiet, ...]:
    """The long stretches between these times, in order. All times are in nanoseconds."""
    return tuple(
        Quiet(before, after)
        for before, after in pairwise(sorted(set(times)))
        if after - before >= QUIET_NS_MIN
    )


@frozen
class Axis:
    """Maps virtual time to positions on the axis, both in nanoseconds.

    Attributes:
        breaks: stretches not drawn to scale, in order.
        break_ns: width of each break on the axis.
    """

    breaks: tuple[Quiet, ...] = ()
    break_ns: int = 1

    @classmethod
    def of(cls, quiet: Sequence[Quiet], from_ns: int, to_ns: int) -> Self:
        """The axis for a window of time, with breaks where needed."""
        within = [gap for gap in quiet if from_ns <= gap.begin_ns and gap.end_ns <= to_ns]
        busy_ns = to_ns - from_ns - sum(gap.length_ns for gap in within)
        broken = tuple(gap for gap in within if gap.length_ns > busy_ns // BUSY_SHARE)
        drawn_ns = to_ns - from_ns - sum(gap.length_ns for gap in broken)
        return cls(broken, max(drawn_ns // BREAK_SHARE, 1))

    def distance(self, at_ns: int) -> int:
        """Position of a time. Works before and after the run, and within breaks."""
        distance = at_ns
        for gap in self.breaks:
            if at_ns >= gap.end_ns:
                distance += self.break_ns - gap.length_ns
            elif at_ns > gap.begin_ns:
                share = (at_ns - gap.begin_ns) * self.break_ns // gap.length_ns
                return distance + gap.begin_ns - at_ns + share
        return distance

    def pieces(self, from_ns: int, to_ns: int) -> Iterator[tuple[int, int]]:
        """The parts between two times that are drawn to scale. Both times must be outside of
        breaks.
        """
        begin_ns = from_ns
        for gap in self.breaks:
            if from_ns <= gap.begin_ns and gap.end_ns <= to_ns:
                yield begin_ns, gap.begin_ns
                begin_ns = gap.end_ns
        yield begin_ns, to_ns
