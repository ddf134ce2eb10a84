"""Lays out the timeline of a run: its rows, with repetitions in groups, as bars on a shared axis.

Pure: rows go in, positions in percent come out.

The axis squeezes long periods without work, which ``breaks`` lists.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from attrs import evolve

from flowactor.web.axis import PercentAxis
from flowactor.web.groups import GROUP_SIZE_MIN, Group, grouped
from flowactor.web.history_rows import Bar, DisplayRows, Row

_WIDTH_MIN: Final = 0.25
"""In percent: a shorter step would be invisible."""
_BARS_MAX: Final = 40
"""A row with more bars joins those that touch."""
_LEGEND: Final = {
    "done": "done",
    "running": "running",
    "failed": "failed",
    "backoff": "waits for a retry",
    "queued": "waits in a queue",
    "lost": "lost with its node",
    "cancelled": "cancelled",
    "saga": "compensation",
    "timer": "timer",
    "promise": "promise",
    "signal": "signal",
    "checkpoint": "recorded inside a step",
}
_IDLE: Final = frozenset({"backoff", "owner", "promise", "queued", "saga", "timer"})
"""Nothing happens during these bars, so they may be squeezed."""
_LAYERS: Final = {"running": 1, "done": 2}
"""The kinds of bars that are drawn over the others where the bars of a group overlap."""
_CALLS: Final = frozenset({"signal", "update"})
"""These rows have no names of their own, so two are already a group."""


class RunTimeline:
    """The rows of a run up to now, or up to its end if it has ended.

    Attributes:
        rows: in the order of their beginning. The owners come first, if there was more than one.
        status: a function that returns a row's outcome, or what the row is doing.
        legend: the kinds of bars that occur, with their meaning.
    """

    def __init__(self, history: DisplayRows, now_ns: int) -> None:
        self.status: Final = history.status
        self._end_ns: Final = history.closed_ns or max(now_ns, history.last_ns)
        self.rows: Final = grouped(
            history.rows,
            lambda row: (row.kind, row.subject, row.is_compensation),
            history.status,
            lambda row: 2 if row.kind in _CALLS else GROUP_SIZE_MIN,
        )
        if len({bar.node for bar in history.owners.bars}) > 1:
            self.rows.insert(0, history.owners)
        self._spans_of: Final = {row: self._spans(row) for row in history.rows}
        spans = [span for each in self._spans_of.values() for span in each]
        work = [(start, end) for kind, start, end in spans if kind not in _IDLE]
        self._axis: Final = PercentAxis(history.start_ns, self._end_ns, work)
        self.ticks: Final = self._axis.ticks()
        self.breaks: Final = self._axis.breaks
        kinds = {kind for kind, _, _ in spans}
        self.legend: Final = {kind: text for kind, text in _LEGEND.items() if kind in kinds}

    def closed(self, row: Row) -> Row:
        """A copy of the row in which everything that is not over ends now."""
        spans = zip(row.bars, self._spans(row), strict=True)
        return evolve(row, bars=[evolve(bar, kind=k, end_ns=end) for bar, (k, _, end) in spans])

    def length_ns(self, rows: Sequence[Row]) -> int:
        """The time from the first start to the last end."""
        end_ns = max(row.end_ns or self._end_ns for row in rows)
        return end_ns - min(row.start_ns for row in rows)

    def bars(self, row: Row) -> list[Bar]:
        """The bars to draw for a row."""
        if len(row.bars) > _BARS_MAX and row.kind != "owner":
            return self._joined(self._spans(row))
        return [self._placed(bar) for bar in self.closed(row).bars]

    def group_bars(self, group: Group[Row]) -> list[Bar]:
        """The bars to draw for a group. On top, a thin bar shows each time that a member failed."""
        failed = [row.end_ns for row in group.members if row.outcome == "failed"]
        bars = self._joined(span for row in group.members for span in self._spans_of[row])
        return bars + self._joined(("failure", end_ns, end_ns) for end_ns in failed)

    def _spans(self, row: Row) -> list[tuple[str, int, int]]:
        """Return (kind, start, end) for each bar. An open bar, whose ``end_ns`` is 0, extends to
        the end of the timeline.
        """
        is_cut_off = not row.outcome and self.status(row) == "cancelled"
        return [
            (
                "cancelled" if is_cut_off and bar.kind == "running" else bar.kind,
                bar.start_ns,
                bar.end_ns or max(self._end_ns, bar.start_ns),
            )
            for bar in row.bars
        ]

    def _placed(self, bar: Bar) -> Bar:
        """Set the bar's position in place. Pass a copy, because requests share the history."""
        bar.left = self._axis.position(bar.start_ns)
        bar.width = max(_WIDTH_MIN, round(self._axis.position(bar.end_ns) - bar.left, 3))
        return bar

    def _joined(self, spans: Iterable[tuple[str, int, int]]) -> list[Bar]:
        """Join the bars of each kind that would touch, which leaves a few hundred at most."""
        bars: list[Bar] = []
        reach_ns = 0  # a span that starts by this time would touch the previous bar on screen
        for kind, start, end in sorted(spans):
            if bars and bars[-1].kind == kind and start <= reach_ns:
                if end <= bars[-1].end_ns:
                    continue
                if end > start:  # instants remain separate
                    bars[-1].end_ns = end
            else:
                bars.append(Bar(kind, start, end))
            reach_ns = self._axis.time_at(self._axis.position(bars[-1].end_ns) + 2 * _WIDTH_MIN)
        return sorted(map(self._placed, bars), key=lambda bar: _LAYERS.get(bar.kind, 0))
