"""The geometry of the overview's bar charts.

Positions are percentages, so a chart fills any width while its labels keep their size.
"""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from attrs import frozen

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_DAY: Final = timedelta(days=1)
_BAR_SHARE: Final = 0.76
"""How much of its column a bar fills."""
_HEIGHT_MIN: Final = 1.5
"""A single failure must remain visible among thousands of completed runs."""
_LABEL_MARGIN: Final = 4.0
"""A time label this close to an edge would be cut off."""


@frozen
class Period:
    """A time span that a chart shows as ``buckets`` columns, with a label every ``tick``."""

    title: str
    bucket: timedelta
    bucket_name: str
    buckets: int
    tick: timedelta

    def start(self, now_ns: int) -> datetime:
        """The time at which the first bucket begins. Buckets begin at round times, so all nodes
        draw the same chart. The last one contains the present.
        """
        current = timedelta(microseconds=now_ns // 1000) // self.bucket
        return _EPOCH + (current - self.buckets + 1) * self.bucket


# Each has one more bucket than its title suggests, because the last bucket has only just begun.
PERIODS: Final = {
    "1h": Period("Last hour", timedelta(minutes=1), "minute", 61, timedelta(minutes=15)),
    "24h": Period("24 hours", timedelta(minutes=30), "half hour", 49, timedelta(hours=6)),
    "7d": Period("7 days", timedelta(hours=3), "3 hours", 57, 2 * _DAY),
    "30d": Period("30 days", _DAY, "day", 31, 7 * _DAY),
}


@frozen
class ColumnSegment:
    """The part of a column that shows one series."""

    series: str
    y: float
    height: float


@frozen
class Column:
    """One bucket. ``summary`` has its time and counts in words."""

    x: float
    summary: str
    bars: tuple[ColumnSegment, ...]


@frozen
class Chart:
    """Stacked bars.

    Attributes:
        columns: the buckets that are not empty. Each is ``width`` wide.
        levels: the position and label of each horizontal line.
        times: the position and label of each tick on the time axis.
        description: what the chart shows, for people who cannot see it.
    """

    columns: tuple[Column, ...]
    width: float
    levels: tuple[tuple[float, str], ...]
    times: tuple[tuple[float, str], ...]
    description: str


def bucket_labels(period: Period, start: datetime) -> list[str]:
    """The start time of each bucket in UTC."""
    form = "%b %d" if period.bucket >= _DAY else "%b %d, %H:%M"
    return [f"{start + number * period.bucket:{form}}" for number in range(period.buckets)]


def chart_of(period: Period, start: datetime, series: Mapping[str, Sequence[int]]) -> Chart:
    """Stack the series, with the first at the bottom."""
    step = 100 / period.buckets
    labels = bucket_labels(period, start)
    buckets = [dict(zip(series, each, strict=True)) for each in zip(*series.values(), strict=True)]
    totals = [sum(counts.values()) for counts in buckets]
    top = _round_up(max(totals))
    columns = tuple(
        Column(
            round((number + (1 - _BAR_SHARE) / 2) * step, 2),
            f"{labels[number]} UTC: {_in_words(counts)}",
            _stacked(counts, top),
        )
        for number, counts in enumerate(buckets)
        if totals[number]
    )
    description = "No runs in this period."
    if columns:
        in_all = _in_words({name: sum(counts) for name, counts in series.items()})
        busiest = labels[totals.index(max(totals))]
        description = f"{in_all}. The peak was {max(totals):,}, at {busiest} UTC."
    # As in SVG, y grows downwards, so the highest count is at 0.
    levels = ((0.0, _short(top)), (50.0, _short(top // 2)), (100.0, "0"))
    return Chart(columns, round(step * _BAR_SHARE, 2), levels, _times(period, start), description)


def _stacked(counts: Mapping[str, int], top: int) -> tuple[ColumnSegment, ...]:
    """Stack one column from the bottom (y = 100). A count of ``top`` fills the whole height."""
    bars = []
    y = 100.0
    for name, count in counts.items():
        if count:
            height = max(_HEIGHT_MIN, 100 * count / top)
            y -= height
            bars.append(ColumnSegment(name, round(y, 2), round(height, 2)))
    return tuple(bars)


def _times(period: Period, start: datetime) -> tuple[tuple[float, str], ...]:
    """Return the position and the label of each tick on the time axis."""
    length = period.buckets * period.bucket
    form = "%b %d" if period.tick >= _DAY else "%H:%M"
    # The time from ``start`` to the next multiple of ``tick``.
    first = -(start - _EPOCH) % period.tick
    offsets = (first + number * period.tick for number in range(length // period.tick + 1))
    ticks = ((round(100 * offset / length, 2), f"{start + offset:{form}}") for offset in offsets)
    return tuple(tick for tick in ticks if _LABEL_MARGIN <= tick[0] <= 100 - _LABEL_MARGIN)


def _round_up(count: int) -> int:
    """The next round number whose half is also round."""
    power: int = 10 ** (len(str(count)) - 1)
    return next(factor * power for factor in (2, 4, 6, 8, 10) if factor * power >= count)


def _short(count: int) -> str:
    if count >= 10**6:
        return f"{count / 10**6:g}M"
    return f"{count / 1000:g}k" if count >= 1000 else str(count)


def _in_words(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{count:,} {name}" for name, count in counts.items() if count)
