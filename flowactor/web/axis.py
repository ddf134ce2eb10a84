"""Maps times to the axis of a run's timeline. Idle time is squeezed, so that a wait of days does
not hide the work.

For example, a run works for 5 seconds, sleeps for a day, and works for 5 more. The day becomes a
*break* that is drawn as if it had lasted 1.2 seconds. The *distance* of a time is measured from the
start after this squeezing, in nanoseconds, and ``position`` gives that distance in percent.
"""

from bisect import bisect_right
from collections.abc import Iterable
from itertools import pairwise
from typing import Final

from attrs import frozen

_IDLE_SHARE: Final = 0.12
"""The length at which a break is drawn, as a fraction of all working time."""
_WIDE: Final = 4
"""A wait that is shorter than this many times that length is drawn as it is."""
_BREAKS_MAX: Final = 8
"""With more long waits, as in a loop that sleeps, all of them are drawn as they are."""
_TICKS_MAX: Final = 8
_TICK_DISTANCE: Final = 9.0
"""The least distance between two labels, in percent."""
_STEPS: Final = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21_600, 43_200)
"""Distances of ticks in seconds. Below a second they are decimal, and above a day whole days."""
_SECOND: Final = 1_000_000_000


@frozen
class AxisTick:
    """A tick on the axis: its position in percent, and the time since the run began or, if it
    ``is_relative``, since the last break.
    """

    left: float
    offset_ns: int
    is_relative: bool = False


@frozen
class Break:
    """Squeezed idle time: its position in percent, and how long it was."""

    left: float
    width: float
    length_ns: int


class PercentAxis:
    """Maps times to percent of the width.

    Args:
        start_ns, end_ns: the ends of the axis.
        work: the periods in which something happened. Only what is between them is squeezed.
    """

    def __init__(self, start_ns: int, end_ns: int, work: Iterable[tuple[int, int]]) -> None:
        end_ns = max(end_ns, start_ns + 1)
        busy = _merged([(start_ns, start_ns), *work, (end_ns, end_ns)])
        working = sum(end - start for start, end in busy)
        # Setting this to the length of the whole axis turns squeezing off. That happens if there is
        # no working time, or if there would be too many breaks.
        break_length = working * _IDLE_SHARE or end_ns - start_ns
        waits = (next_start - end for (_, end), (next_start, _) in pairwise(busy))
        if sum(wait > break_length * _WIDE for wait in waits) > _BREAKS_MAX:
            break_length = end_ns - start_ns
        # (time, distance) at both ends of each busy period. Times in between are interpolated.
        distance = 0.0
        points = [(start_ns, distance)]
        squeezed = []
        for (start, end), (next_start, _) in pairwise([*busy, (end_ns, end_ns)]):
            distance += end - start  # subtract first, because a float cannot hold ``end`` exactly
            points.append((end, distance))
            idle = next_start - end
            drawn = break_length if idle > break_length * _WIDE else idle
            if drawn < idle:
                squeezed.append((end, next_start))
            distance += drawn
            points.append((next_start, distance))
        self._times: Final = [time for time, _ in points]
        self._distances: Final = [distance for _, distance in points]
        self._length: Final = self._distances[-1] or 1.0
        self._start: Final = start_ns
        self._squeezed: Final = {start for start, _ in squeezed}
        self.breaks: Final = [
            Break(
                self.position(start), self.position(end) - self.position(start), round(end - start)
            )
            for start, end in squeezed
        ]

    def position(self, stamp_ns: int) -> float:
        """The distance of a time in percent."""
        after = min(bisect_right(self._times, stamp_ns), len(self._times) - 1)
        before = max(after - 1, 0)
        first, last = self._times[before], self._times[after]
        share = min(1.0, max(0.0, (stamp_ns - first) / (last - first))) if last > first else 1.0
        distance = self._distances[before] + share * (
            self._distances[after] - self._distances[before]
        )
        return round(100 * distance / self._length, 3)

    def time_at(self, percent: float) -> int:
        """The time at a position in percent: the inverse of ``position``."""
        distance = percent * self._length / 100
        after = min(bisect_right(self._distances, distance), len(self._distances) - 1)
        first, last = self._distances[after - 1], self._distances[after]
        share = min(1.0, (distance - first) / (last - first)) if last > first else 1.0
        start_ns, end_ns = self._times[after - 1], self._times[after]
        return start_ns + round(share * (end_ns - start_ns))

    def ticks(self) -> list[AxisTick]:
        """Round times that are not too close to each other, and none within a break."""
        step = _round_step(self._length / _TICKS_MAX)
        ticks: list[AxisTick] = []
        zero = self._start
        for first, last in pairwise(self._times):
            if last > first and first in self._squeezed:
                zero = last  # after days of waiting, all ticks would read the same
                continue
            for offset in range(_rounded_up(first - zero, step), last - zero + 1, step):
                left = self.position(zero + offset)
                distances_to_breaks = (
                    abs(each.left + each.width / 2 - left) for each in self.breaks
                )
                clears_breaks = min(distances_to_breaks, default=100.0) >= _TICK_DISTANCE
                clears_last_tick = not ticks or left - ticks[-1].left >= _TICK_DISTANCE
                if clears_breaks and clears_last_tick:
                    ticks.append(AxisTick(left, offset, zero != self._start))
        return ticks


def _merged(periods: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """The periods in order, joined where they overlap."""
    joined: list[tuple[int, int]] = []
    for start, end in sorted(periods):
        if joined and start <= joined[-1][1]:
            joined[-1] = (joined[-1][0], max(end, joined[-1][1]))
        else:
            joined.append((start, end))
    return joined


def _round_step(length_ns: float) -> int:
    """The next round duration that is not shorter."""
    step = 1
    while step < _SECOND:
        for factor in (1, 2, 5):
            if step * factor >= length_ns:
                return step * factor
        step *= 10
    for seconds in _STEPS:
        if seconds * _SECOND >= length_ns:
            return seconds * _SECOND
    day = 86_400 * _SECOND
    return _rounded_up(int(length_ns), day)


def _rounded_up(number: int, step: int) -> int:
    """Round up to a multiple of ``step``, without the imprecision of floats."""
    return -(-number // step) * step
