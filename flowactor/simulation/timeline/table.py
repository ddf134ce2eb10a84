"""Renders a timeline as text, for terminals and exception messages.

Each node has a column of one character that shows whether it leads, follows, is down or is paused.
Messages and applied entries between two rows are summarised in one line.

Consecutive ``Moment`` objects with the same ``shape`` are similar enough to share a row.
"""

import textwrap
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from attrs import define, frozen

from flowactor.simulation.timeline.model import Timeline, facts_of
from flowactor.simulation.timeline.moments import DOWN, PAUSED, UP, Moment, moments_of
from flowactor.simulation.timeline.wording import printable, seconds_text

WIDTH_MIN: Final = 48
TIME_WIDTH: Final = 12
"""Minimum width of the time column; enough for 9,999 seconds."""
TOGETHER_MIN: Final = 3
"""Minimum number of consecutive events of one shape to be merged into one row."""
KINDS_MAX: Final = 4
MESSAGES_MAX: Final = 60
"""Maximum number of messages in a summary, unless the state of a node changes earlier."""
SIGNS: Final = {
    "leader": "\N{FULL BLOCK}",
    "candidate": "\N{MEDIUM SHADE}",
    "follower": "\N{BOX DRAWINGS LIGHT VERTICAL}",
    "learner": "\N{BOX DRAWINGS LIGHT VERTICAL}",
    UP: "\N{BOX DRAWINGS LIGHT VERTICAL}",
    DOWN: "\N{MULTIPLICATION SIGN}",
    PAUSED: "=",
}
LEGEND: Final = " ".join(
    (
        f"nodes: {SIGNS['leader']} leader,",
        f"{SIGNS['candidate']} candidate,",
        f"{SIGNS['follower']} follower,",
        f"{SIGNS[DOWN]} down,",
        f"{SIGNS[PAUSED]} paused",
    )
)
HIGHLIGHTS: Final = {"": " ", "break": "~", "fault": "!", "failure": ">"}


@frozen
class TimelineRow:
    """The columns of one row of the table."""

    time: str
    signs: str
    text: str
    highlight: str


def render_text(timeline: Timeline, width: int = 100, *, rows: int | None = None) -> str:
    """Render the run as text, without colours or control characters.

    Args:
        timeline: the run.
        width: width of the terminal in characters.
        rows: maximum number of rows; the last ones are shown, because a run ends with its failure.
    """
    width = max(width, WIDTH_MIN)
    table = list(_TableBuilder(timeline).rows())
    left_out = 0 if rows is None else max(len(table) - rows, 0)
    lines = [*_heading(timeline, width), ""]
    time_width = max(TIME_WIDTH, max((len(row.time) for row in table), default=0))
    lines.append(f"  {'time':>{time_width}}  {_numbers(timeline.nodes)}  {LEGEND}"[:width].rstrip())
    if left_out:
        lines.append(f"  {'...':>{time_width}}  {left_out} earlier rows are omitted")
    for row in table[left_out:]:
        lines += _laid_out(row, width, time_width)
    return "\n".join(lines) + "\n"


def _heading(timeline: Timeline, width: int) -> Iterator[str]:
    yield from textwrap.wrap(printable(timeline.title), width)
    yield from textwrap.wrap(", ".join(facts_of(timeline)), width)


def _numbers(nodes: int) -> str:
    return " ".join(str(node) for node in range(1, nodes + 1))


def _laid_out(row: TimelineRow, width: int, column: int) -> Iterator[str]:
    """Yield the wrapped lines of a row. ``column`` is the width of the time column."""
    start = f"{HIGHLIGHTS[row.highlight]} {row.time:>{column}}  {row.signs}  "
    text = textwrap.wrap(printable(row.text), max(width - len(start), 20)) or [""]
    rule = "\N{BOX DRAWINGS HEAVY HORIZONTAL}" * width
    if row.highlight == "failure":
        yield rule
    yield start + text[0]
    for line in text[1:]:
        yield f"{HIGHLIGHTS[row.highlight]}{' ' * (len(start) - 1)}{line}"
    if row.highlight == "failure":
        yield rule


@define
class _Usual:
    """Routine events between two rows: messages and applied entries."""

    timeline: Timeline
    # The time of each message, and (time, node, log index) of each applied entry. Both lists must
    # be in order of time.
    sent: list[int]
    applied: list[tuple[int, int, int]]

    @classmethod
    def of(cls, timeline: Timeline) -> "_Usual":
        applied = [
            (point.at_ns, point.node, point.details[0])
            for point in timeline.points
            if point.kind == "committed" and point.details and isinstance(point.details[0], int)
        ]
        return cls(timeline, [arrow.sent_ns for arrow in timeline.arrows], applied)

    def messages(self, from_ns: int, until_ns: int) -> tuple[int, int]:
        """Index of the first message sent in this time, and of the first one after it."""
        return bisect_left(self.sent, from_ns), bisect_left(self.sent, until_ns)

    def between(self, from_ns: int, until_ns: int) -> str:
        """A summary in one sentence; empty if there was nothing."""
        first, end = self.messages(from_ns, until_ns)
        parts = [_messages(self.timeline, first, end)] if first < end else []
        begin = bisect_left(self.applied, (from_ns,))
        entries = self.applied[begin : bisect_left(self.applied, (until_ns,))]
        latest = {node: index for _, node, index in entries}
        if latest:
            reached = ", ".join(f"node {node} to {latest[node]}" for node in sorted(latest))
            parts.append(f"applied: {reached}")
        return "; ".join(parts)


def _messages(timeline: Timeline, first: int, end: int) -> str:
    """Summarize the messages from index ``first`` up to ``end``, most frequent kinds first."""
    arrows = timeline.arrows[first:end]
    # Kinds with equal counts are sorted by name.
    kinds = sorted(Counter(arrow.what for arrow in arrows).items(), key=lambda k: (-k[1], k[0]))
    named = [f"{times} {what}" for what, times in kinds[:KINDS_MAX]]
    if len(kinds) > KINDS_MAX:
        named.append(f"{sum(times for _, times in kinds[KINDS_MAX:])} others")
    lost = sum(arrow.fate == "lost" for arrow in arrows)
    noun = "message" if len(arrows) == 1 else "messages"
    summary = f"{len(arrows)} {noun}: {', '.join(named)}"
    return summary + (f"; {lost} lost" if lost else "")


class _TableBuilder:
    """Builds the rows of the table while tracking the state of each node."""

    def __init__(self, timeline: Timeline) -> None:
        self._usual: Final = _Usual.of(timeline)
        self._moments: Final = moments_of(timeline)
        self._taken = 0  # how many moments have been applied to ``_roles`` and ``_states``
        self._end_ns: Final = timeline.end_ns
        # Each node has a Raft role (``UP`` if it is unknown) and a state (``UP``, ``DOWN`` or
        # ``PAUSED``). They are separate because a node keeps its role during a pause.
        self._roles: Final = dict.fromkeys(range(1, timeline.nodes + 1), UP)
        self._states: Final = dict.fromkeys(range(1, timeline.nodes + 1), UP)

    def rows(self) -> Iterator[TimelineRow]:
        since_ns = 0  # the routine events before this time have been summarized
        for group in _together(self._moments):
            at_ns = group[0].at_ns
            is_notable = any(moment.highlight or moment.state for moment in group)
            if is_notable or self._busy(since_ns, at_ns):
                yield from self._as_usual(since_ns, at_ns)
                since_ns = at_ns
            self._take_until(group[-1].at_ns)
            if text := _said(group):
                yield TimelineRow(seconds_text(at_ns, 6), self._signs(), text, group[0].highlight)
        yield from self._as_usual(since_ns, self._end_ns + 1)

    def _busy(self, since_ns: int, until_ns: int) -> bool:
        first, end = self._usual.messages(since_ns, until_ns)
        return end - first >= MESSAGES_MAX

    def _as_usual(self, since_ns: int, until_ns: int) -> Iterator[TimelineRow]:
        """Yield a row that summarizes the routine events of a period, if there were any."""
        if usual := self._usual.between(since_ns, until_ns):
            said = f"\N{HORIZONTAL ELLIPSIS} since {seconds_text(since_ns)}: {usual}"
            yield TimelineRow("", self._signs(), said, "")

    def _take_until(self, at_ns: int) -> None:
        """Update the states up to this time, so that a row shows the result of everything at its
        time.
        """
        while self._taken < len(self._moments) and self._moments[self._taken].at_ns <= at_ns:
            self._take(self._moments[self._taken])
            self._taken += 1

    def _take(self, moment: Moment) -> None:
        if moment.node not in self._states:
            return  # workers have no column
        if moment.state in {DOWN, PAUSED, UP}:
            self._states[moment.node] = moment.state
            if moment.state == DOWN:
                self._roles[moment.node] = UP
        elif moment.state:
            self._roles[moment.node] = moment.state

    def _signs(self) -> str:
        return " ".join(
            SIGNS.get(self._roles[node] if state == UP else state, SIGNS[UP])
            for node, state in self._states.items()
        )


def _together(moments: Iterable[Moment]) -> Iterator[list[Moment]]:
    """Group consecutive events of one shape, if there are many."""
    group: list[Moment] = []
    for moment in moments:
        if group and (not moment.shape or moment.shape != group[-1].shape):
            yield from _grouped(group)
            group = []
        group.append(moment)
    yield from _grouped(group)


def _grouped(group: list[Moment]) -> Iterator[list[Moment]]:
    if len(group) >= TOGETHER_MIN:
        yield group
    else:
        yield from ([moment] for moment in group)


def _said(group: Sequence[Moment]) -> str:
    if len(group) == 1:
        return group[0].text
    until = seconds_text(group[-1].at_ns, 6)
    return f"{group[0].text} (and {len(group) - 1} more like it until {until})"
