"""Draws the content of lanes as SVG. ``drawing.js`` does the same for the page.

The CSS class ``c1`` selects the colour of node 1, and so on. ``number`` formats a coordinate. Spans
and points must arrive in order of time, because each is only compared with its neighbours. Make any
change to the drawing in ``drawing.js`` too.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise
from math import hypot, log2
from typing import Final

from flowactor.simulation.timeline.elements import NODE, Arrow, Band, LaneKey, Point, Span, covers
from flowactor.simulation.timeline.layout import LOST_LENGTH, LaneBox
from flowactor.simulation.timeline.scale import BOLD, Scale, text_width
from flowactor.simulation.timeline.svg_writer import Ink, number
from flowactor.simulation.timeline.wording import labels_of

# These kinds of spans are stacked in rows. The other kinds share the main bar of their lane.
IN_ROWS: Final = frozenset({"step", "operation"})
COMBS: Final = {"committed": ("applied", 5, 10), "appended": ("durable", 3, 5)}
"""Kind of point -> (style, shortest tick, longest tick)"""
BOLD_FORMS: Final = frozenset({"leader", "candidate", "down", "paused", ""})
LABEL_LEAST: Final = 24
"""The part of a role's bar before an absence must be wider than this to get the label."""
MANY_ARROWS: Final = 220
"""With more arrows than this, ordinary messages get the CSS class ``many``."""
OFF_LEFT: Final = -9.0
"""A position left of the picture. It is the end of the last bar or label in an empty row."""
TOOTH: Final = 6
TEETH: Final = 2.5
"""Length and depth of the teeth at a torn edge."""
TOGETHER: Final = 1.6
"""Ticks closer together than this are drawn as a single, taller one."""


class Strokes:
    """Draws everything in the window of ``scale`` onto ``ink``.

    Args:
        ink: collects the SVG elements.
        scale: maps times to positions.
        boxes: positions of the lanes.
    """

    def __init__(self, ink: Ink, scale: Scale, boxes: Sequence[LaneBox]) -> None:
        self._ink: Final = ink
        self._scale: Final = scale
        # For each (lane, row, kind), the x at which its last label ends.
        self._written: Final[dict[tuple[LaneKey, int, str], float]] = {}
        # The periods in which a node is down or paused. The labels of its roles avoid them.
        self._absences: Final[defaultdict[LaneKey, list[Span]]] = defaultdict(list)
        self._boxes: Final[dict[LaneKey, LaneBox]] = {box.lane.key: box for box in boxes}

    # -- faults -------------------------------------------------------------------------------

    def band_between(self, bands: Iterable[Band]) -> None:
        """Shade the space between neighbouring lanes that a fault affects together."""
        # The key of a lane is its kind and its number.
        nodes = [box for box in self._boxes.values() if box.lane.key[0] == NODE]
        for band in bands:
            x0, x1 = self._extent(band.begin_ns, band.end_ns)
            for upper, lower in pairwise(nodes):
                if upper.lane.key[1] in band.nodes and lower.lane.key[1] in band.nodes:
                    self._ink.bar(
                        f"band {band.family}", x0, upper.bottom, x1 - x0, lower.y - upper.bottom
                    )

    def band_lanes(self, bands: Iterable[Band]) -> None:
        """Shade the lanes that faults affect, with names where there is space."""
        label_ends: dict[int, float] = {}  # for each node, the x at which its last label ends
        for band in bands:
            x0, x1 = self._extent(band.begin_ns, band.end_ns)
            for node in band.nodes:
                box = self._boxes.get((NODE, node))
                if box is None:
                    continue
                self._ink.raw(f'<g class="{band.family}">')
                self._ink.bar("band", x0, box.y, x1 - x0, box.height)
                edge = f"{box.y}v{box.height}"
                self._ink.path("band-edge", f"M{number(x0)} {edge}M{number(x1)} {edge}")
                begin = max(x0, label_ends.get(node, self._scale.left)) + 5
                if text_width(band.kind, 10 * BOLD) <= self._room(begin, x1) - 3:
                    self._ink.write("band-name", begin, box.y + 4 + box.gutter / 2, band.kind)
                    label_ends[node] = begin + text_width(band.kind, 10 * BOLD) + 4
                self._ink.raw("</g>")

    def fault_bars(self, bands: Sequence[Band], box: LaneBox) -> None:
        """Draw the lane of faults. The name of a very short fault is written beside it."""
        for position, band in enumerate(bands):
            x0, x1 = self._extent(band.begin_ns, band.end_ns)
            later = (other.begin_ns for other in bands[position + 1 :] if other.row == band.row)
            next_x = next(map(self._scale.x, later), self._scale.right)
            y = box.row_y(band.row)
            height = box.size.row - 3
            self._ink.raw(f'<g class="{band.family}">')
            self._ink.bar("fault", x0, y, x1 - x0, height, 3)
            inside = max(x0, self._scale.left) + 6
            if within := _name_of(band, self._room(inside, x1) - 4):
                self._ink.write("on-fault", inside, y + height / 2, within)
            elif beside := _name_of(band, self._room(x1, next_x) - 8):
                self._ink.write("on-fault", x1 + 4, y + height / 2, beside)
            self._ink.raw("</g>")

    def _room(self, begin: float, end: float) -> float:
        """Width available for text between two positions."""
        return min(end - begin, self._scale.room_after(begin))

    def _extent(self, begin_ns: int, end_ns: int, least: float = 2) -> tuple[float, float]:
        """Return the left and right edge of a period's bar, which is at least ``least`` wide."""
        x0 = self._scale.within(begin_ns)
        return x0, max(self._scale.within(end_ns), x0 + least)

    # -- messages -----------------------------------------------------------------------------

    def arrows(self, arrows: Sequence[Arrow]) -> None:
        """Draw messages as arrows between lanes. Lost ones end in a cross."""
        # All lines or heads with the same CSS class are joined into one SVG path.
        paths, heads = defaultdict[str, list[str]](list), defaultdict[str, list[str]](list)
        crosses = []
        many = " many" if len(arrows) > MANY_ARROWS else ""
        for arrow in arrows:
            x0, y0, x1, y1 = self._ends(arrow)
            lost = arrow.fate == "lost"
            vote = " vote" if "vote" in arrow.what.lower() else ""
            if lost:
                # Draw only the first part of the way.
                share = min(0.6, LOST_LENGTH / abs(y1 - y0))
                x1 = x0 + (x1 - x0) * share
                y1 = y0 + (y1 - y0) * share
                crosses.append(f"M{number(x1 - 3)} {number(y1 - 3)}l6 6m0 -6l-6 6")
            elif arrow.fate != "in flight":
                heads[vote].append(_head(x0, y0, x1, y1))
            # The fate "again" is a duplicate, and "in flight" had not arrived when the run ended.
            class_by_fate = {"lost": " lost", "again": " again", "in flight": " way"}
            line = f"M{number(x0)} {number(y0)}L{number(x1)} {number(y1)}"
            paths[class_by_fate.get(arrow.fate, vote or many)].append(line)
        for look, lines in paths.items():
            self._ink.path(f"message{look}", "".join(lines))
        for look, lines in heads.items():
            self._ink.path(f"head{look}", "".join(lines))
        self._ink.path("cross", "".join(crosses))

    def _ends(self, arrow: Arrow) -> tuple[float, float, float, float]:
        """Return ``(x0, y0, x1, y1)`` for an arrow between the facing edges of two lanes."""
        sender, receiver = self._boxes[NODE, arrow.sender], self._boxes[NODE, arrow.receiver]
        x0, x1 = self._scale.x(arrow.sent_ns), self._scale.x(arrow.received_ns)
        if sender.y < receiver.y:
            return x0, sender.bottom, x1, receiver.y
        return x0, sender.y, x1, receiver.bottom

    def density(self, arrows: Iterable[Arrow]) -> None:
        """Draw the number of messages sent by each lane, instead of arrows."""
        width = 3
        sent: Counter[tuple[int, int]] = Counter()
        lost: Counter[tuple[int, int]] = Counter()
        for arrow in arrows:
            column = int(self._scale.x(arrow.sent_ns) // width)
            sent[arrow.sender, column] += 1
            if arrow.fate == "lost":
                lost[arrow.sender, column] += 1
        most = max(sent.values(), default=1)
        for look, counts in (("density", sent), ("density lost", lost)):
            bars = []
            for (node, column), count in sorted(counts.items()):
                if count:
                    height = number(3 + 19 * (count / most) ** 0.5)
                    y = self._boxes[NODE, node].bottom + 1
                    bars.append(f"M{column * width} {y}h2.4v{height}h-2.4z")
            self._ink.path(look, "".join(bars))

    # -- spans --------------------------------------------------------------------------------

    def spans(self, spans: Iterable[Span]) -> None:
        """Draw spans as bars. If several fall on the same pixel, only the first is drawn. In a
        shared row, labels never overlap.
        """
        bar_ends: dict[tuple[LaneKey, int, str], float] = {}
        drawn = sorted(spans, key=covers)  # absences come last, so they are drawn over the roles
        for span in drawn:
            if span.kind == "absence":
                self._absences[span.lane].append(span)
        # Walk backwards to find when the next span of each row begins, which limits a label.
        following: dict[tuple[LaneKey, int, str], int] = {}
        next_begins: list[int | None] = []
        for span in reversed(drawn):
            row = (span.lane, span.row, span.kind)
            next_begins.append(following.get(row))
            following[row] = span.begin_ns
        for span, next_ns in zip(drawn, reversed(next_begins), strict=True):
            x0, x1 = self._extent(span.begin_ns, span.end_ns, 1.5)
            row = (span.lane, span.row, span.kind)
            if x1 - bar_ends.get(row, OFF_LEFT) >= 1:
                bar_ends[row] = x1
                self._span(span, self._boxes[span.lane], x0, x1)
                if span.kind in IN_ROWS:
                    self._beside(span, x0, x1, next_ns)

    def _span(self, span: Span, box: LaneBox, x0: float, x1: float) -> None:
        """Draw the bar of a span, with the longest label that fits inside it."""
        in_row = span.kind in IN_ROWS
        y = box.row_y(span.row) if in_row else box.bar_y
        height = box.size.row - 3 if in_row else box.size.bar
        style = span.form.split(" ")[0]
        self._ink.raw(f'<g class="c{span.node}">')
        look = f"{span.kind} {style}".rstrip()
        self._ink.bar(look, x0, y, x1 - x0, height, min(3, (x1 - x0) / 3))
        if span.kind == "step":
            self._step_symbols(style, x0, x1, y, height)
        # Find the room for the label. An owner's bar begins with a symbol, and the bar of a step
        # that has not completed may end with one.
        begin = max(x0, self._scale.left) + (11 if span.kind == "owner" else 6)
        end = x1
        if span.kind == "role":
            begin, end = self._clear_of_absences(span.lane, begin, x1)
        end -= 11 if span.kind == "step" and style != "completed" else 3
        size = 11 * BOLD if style in BOLD_FORMS else 11
        labels = labels_of(span.kind, span.form, span.details)
        begin, label = self._fit_label(labels, begin, end, size)
        row = (span.lane, span.row, span.kind)
        if label and begin > self._written.get(row, OFF_LEFT):
            self._written[row] = begin + text_width(label, size)
            self._ink.write(_ink_on(span.kind, style), begin, y + height / 2 + 0.5, label)
        self._ink.raw("</g>")

    def _fit_label(
        self, labels: Iterable[str], begin: float, end: float, size: float
    ) -> tuple[float, str]:
        """The longest label that fits, with the first position where it does."""
        rooms = list(self._scale.rooms(begin, end))
        for label in labels:
            for left, right in rooms:
                if text_width(label, size) <= right - left:
                    return left, label
        return begin, ""

    def _beside(self, span: Span, x0: float, x1: float, next_ns: int | None) -> None:
        """Write the name of a short span behind it, if there is space before the next one."""
        row = (span.lane, span.row, span.kind)
        box = self._boxes[span.lane]
        labels = list(labels_of(span.kind, span.form, span.details))
        limit = self._scale.right if next_ns is None else self._scale.x(next_ns) - 4
        limit = min(limit, x1 + self._scale.room_after(x1))
        has_label_here = self._written.get(row, OFF_LEFT) > x0
        if not labels or has_label_here or x1 < self._scale.left:
            return
        shortest = labels[-1]
        end = x1 + 4 + text_width(shortest)
        if end <= limit:
            self._written[row] = end
            y = box.row_y(span.row) + (box.size.row - 3) / 2 + 0.5
            self._ink.write("beside", x1 + 4, y, shortest)

    def _clear_of_absences(self, lane: LaneKey, begin: float, end: float) -> tuple[float, float]:
        """The first range of a role bar that no absence covers."""
        for absence in self._absences[lane]:
            x0, x1 = self._scale.x(absence.begin_ns), self._scale.x(absence.end_ns)
            if x1 < begin or x0 > end:
                continue
            if x0 - begin > LABEL_LEAST:
                return begin, x0
            begin = x1 + 6
        return begin, end

    def _step_symbols(self, style: str, x0: float, x1: float, y: float, height: float) -> None:
        """Draw a step's left edge, and a cross if it has failed or a zigzag if it was cut off."""
        self._ink.bar("step-edge", x0, y, min(2.5, (x1 - x0) / 3), height)
        x = x1 - 8
        middle = y + height / 2
        if x1 - x0 >= 12 and style == "failed":
            self._ink.path("bad", f"M{number(x - 2)} {number(middle - 3)}l6 6m0 -6l-6 6")
        if x1 - x0 >= 12 and style == "cut":
            third = number(height / 3)
            self._ink.path(
                "bad", f"M{number(x + 3)} {y - 1}l-4 {third}l6 {third}l-4 {number(height / 3 + 2)}"
            )

    # -- points -------------------------------------------------------------------------------

    def points(self, points: Iterable[Point]) -> None:
        """Draw points, grouped by lane and kind."""
        groups: defaultdict[tuple[LaneKey, str], list[Point]] = defaultdict(list)
        for point in points:
            groups[point.lane, point.kind].append(point)
        for (lane, kind), group in groups.items():
            if kind in COMBS:
                self._comb(group, kind, self._boxes[lane])
            else:
                self._symbols(group, self._boxes[lane], 4 if kind == "advanced" else 6)

    def _comb(self, points: Sequence[Point], kind: str, box: LaneBox) -> None:
        """Draw frequent events as a row of ticks. Close ones merge into a taller tick."""
        look, shortest, longest = COMBS[kind]
        ticks: list[tuple[float, int]] = []  # (x, number of merged points)
        for point in points:
            x = self._scale.x(point.at_ns)
            if ticks and x - ticks[-1][0] < TOGETHER:
                tick_x, merged = ticks[-1]
                ticks[-1] = (tick_x, merged + 1)
            else:
                ticks.append((x, 1))
        lines = (
            f"M{number(x)} {box.strip_y + 1}v{number(min(longest, shortest + log2(count) * 1.5))}"
            for x, count in ticks
        )
        self._ink.raw(f'<g class="c{box.lane.key[1]}">')
        self._ink.path(look, "".join(lines))
        self._ink.raw("</g>")

    def _symbols(self, points: Sequence[Point], box: LaneBox, apart: float) -> None:
        """Draw a symbol for each point, skipping any within ``apart`` pixels of the last."""
        last = float("-inf")
        for point in points:
            x = self._scale.x(point.at_ns)
            if x - last >= apart:
                last = x
                self._symbol(point, x, box)

    def _symbol(self, point: Point, x: float, box: LaneBox) -> None:
        """Draw a diamond for an effect or a move, a triangle for a node's start, or a dot."""
        ink = self._ink
        colour = f"c{point.node}"
        at = number(x)
        bar = box.size.bar
        middle = box.bar_y + bar / 2
        match point.kind:
            case "effect":
                strip = number(box.strip_y + box.size.strip / 2)
                ink.path("effect", f"M{number(x)} {strip}m0 -6l6 6l-6 6l-6 -6z")
            case "started":
                ink.path(f"started {colour}", f"M{at} {box.strip_y + 2}l8 4.5l-8 4.5z")
            case "advanced":
                ink.dot(f"advanced {colour}", x, box.strip_y + 4, 2)
            case "moved":
                half = number(bar / 2 + 3)
                top = box.bar_y - 3
                ink.path(f"moved {colour}", f"M{at} {top}l6 {half}l-6 {half}l-6 -{half}z")
            case "opened":
                ink.dot(f"opened {colour}", x, middle, 4.5)
            case "closed":
                self._closed(point.form, x, middle)
            case _:
                return

    def _closed(self, status: str, x: float, y: float) -> None:
        """Draw the end of a run: a check mark if it has completed, and otherwise a cross."""
        self._ink.dot("closed", x, y, 6.5)
        if status == "completed":
            self._ink.path("closed-mark", f"M{number(x - 3)} {number(y)}l2.2 2.4l4 -4.6")
        else:
            self._ink.path("bad", f"M{number(x - 2.5)} {number(y - 2.5)}l5 5m0 -5l-5 5")
        name = status.replace("_", " ")
        if text_width(name) <= self._scale.room_after(x) - 14:
            self._ink.write("closed-name", x + 11, y + 0.5, name)

    # -- breaks -------------------------------------------------------------------------------

    def breaks(self, top: int, bottom: int) -> None:
        """Cover the breaks of the axis with strips that have torn edges."""
        for strip in self._scale.break_strips():
            left, right = (_torn(x, top, bottom) for x in (strip.left, strip.right))
            self._ink.path("break", f"M{'L'.join((*left, *reversed(right)))}z")
            for edge in (left, right):
                self._ink.path("break-edge", f"M{'L'.join(edge)}")


def _name_of(band: Band, room: float) -> str:
    """Return the longest name of the fault that fits into ``room``, or an empty string."""
    names = (band.source, band.kind)
    return next((name for name in names if text_width(name, 11 * BOLD) <= room), "")


def _ink_on(kind: str, style: str) -> str:
    """Return the CSS class for text on a bar."""
    if kind == "role":
        return f"on-{style}"
    return f"on-{kind}" if kind in {"absence", "owner"} else "on-bar"


def _torn(x: float, top: int, bottom: int) -> list[str]:
    """Corner points of a torn edge, from top to bottom."""
    heights = [*range(top, bottom, TOOTH), bottom]
    return [
        f"{number(x + (TEETH if corner % 2 else -TEETH))} {y}" for corner, y in enumerate(heights)
    ]


def _head(x0: float, y0: float, x1: float, y1: float) -> str:
    """Return the SVG path of an arrowhead at (x1, y1)."""
    length = hypot(x1 - x0, y1 - y0) or 1
    # (ux, uy) is the arrow's direction, and (bx, by) is the middle of the head's base.
    ux = (x1 - x0) / length
    uy = (y1 - y0) / length
    bx = x1 - ux * 6
    by = y1 - uy * 6
    corners = ((x1, y1), (bx - uy * 2.4, by + ux * 2.4), (bx + uy * 2.4, by - ux * 2.4))
    return "M" + "L".join(f"{number(x)} {number(y)}" for x, y in corners) + "z"
