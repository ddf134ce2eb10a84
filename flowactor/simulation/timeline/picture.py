"""Renders a timeline as a single SVG picture.

Shows the whole run if it fits, otherwise the time before the failure. Notes below the picture list
what was left out.

``cut(text, width, font_size)`` shortens a label. Later elements are drawn over earlier ones.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

from flowactor.simulation.timeline.assets import part
from flowactor.simulation.timeline.axis import Axis
from flowactor.simulation.timeline.elements import FAULTS, NODE, RUN, Arrow, LaneKey, TimelineLane
from flowactor.simulation.timeline.layout import (
    ARROWS_MAX,
    MARGIN,
    NAMES_WIDTH,
    RARE_ARROWS_MAX,
    LaneBox,
    arrange,
)
from flowactor.simulation.timeline.legend import legend_svg
from flowactor.simulation.timeline.model import Timeline, facts_of
from flowactor.simulation.timeline.scale import BOLD, Scale, cut, text_width
from flowactor.simulation.timeline.strokes import Strokes
from flowactor.simulation.timeline.svg_writer import Ink, number
from flowactor.simulation.timeline.wording import seconds_text

NAMESPACE: Final = 'xmlns="http://www.w3.org/2000/svg"'
WIDTH: Final = 1600
EDGE: Final = 18
RULER_HEIGHT: Final = 50
RUNS_MAX: Final = 30
MESSAGES_MAX: Final = 450
ITEMS_MAX: Final = 4_000
"""Maximum number of messages and other elements shown before a failure."""
LEFT_SHARE: Final = 80
RIGHT_SHARE: Final = 16
"""Each side of the window is extended by its length divided by this, to leave space for labels."""
HEADINGS: Final = {NODE: "NODES", RUN: "RUNS", "client": "CLIENTS"}
LINE_HEIGHT: Final = 18
FAILURE_LINES_MAX: Final = 6


def render_svg(timeline: Timeline) -> str:
    """Render the run as SVG, with light and dark styles. Equal timelines give equal text."""
    begin_ns, end_ns = _window(timeline)
    # ``quiet`` has the idle periods that may become breaks. ``axis.distance`` converts a time to
    # its distance along the axis, on which the breaks are shortened.
    axis = Axis.of(timeline.quiet, begin_ns, end_ns)
    drawn_ns = axis.distance(end_ns) - axis.distance(begin_ns)
    scale = Scale(
        begin_ns - drawn_ns // LEFT_SHARE,
        end_ns + drawn_ns // RIGHT_SHARE,
        NAMES_WIDTH,
        WIDTH - MARGIN,
        axis,
    )
    lanes, runs_left_out = _lanes(timeline, scale)
    # The lanes of nodes with faults need extra space for the names of those faults.
    struck = {node for band in timeline.bands for node in band.nodes}
    ink = Ink()
    top = _caption(ink, timeline)
    boxes = arrange(lanes, struck, top + RULER_HEIGHT)
    bottom = max((box.bottom for box in boxes), default=top + RULER_HEIGHT) + 20
    notes = _notes(begin_ns, end_ns, runs_left_out)
    _ruler(ink, timeline, scale, top, bottom)
    notes += _content(ink, timeline, scale, boxes, bottom)
    _names(ink, boxes, top + RULER_HEIGHT, bottom)
    ink.raw(legend_svg(EDGE, bottom + 22))
    for line, note in enumerate(notes):
        ink.write("note", EDGE, bottom + 52 + line * LINE_HEIGHT, note)
    return _file(ink, bottom + 52 + len(notes) * LINE_HEIGHT, boxes, top, bottom)


def _file(ink: Ink, height: int, boxes: Sequence[LaneBox], top: int, bottom: int) -> str:
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    plot_width = WIDTH - NAMES_WIDTH + 8
    clip = f'<rect x="{NAMES_WIDTH - 8}" y="{top}" width="{plot_width}" height="{bottom - top}"/>'
    label = f"Timeline of a simulated run, {len(boxes)} lanes"
    return "\n".join(
        (
            f'<svg {NAMESPACE} class="picture" role="img" {size} aria-label="{label}">',
            f"<style>\n{part('picture.css')}\n</style>",
            part("patterns.svg"),
            f'<clipPath id="window">{clip}</clipPath>',
            f'<rect class="ground" width="{WIDTH}" height="{height}"/>',
            ink.text(),
            "</svg>\n",
        )
    )


# -- what is shown ----------------------------------------------------------------------------


def _window(timeline: Timeline) -> tuple[int, int]:
    """The time to show: the whole run, or its end if it failed after too many events."""
    end_ns = max(timeline.end_ns, 1_000)
    if timeline.failure is None:
        return 0, end_ns
    starts = [arrow.sent_ns for arrow in timeline.arrows]
    items = [span.begin_ns for span in timeline.spans] + [p.at_ns for p in timeline.points]
    begins = (
        _begin_of_last(starts, MESSAGES_MAX, timeline.failed_ns),
        _begin_of_last(items, ITEMS_MAX, timeline.failed_ns),
    )
    return min(max(begins), end_ns - 1_000), end_ns


def _begin_of_last(times: Iterable[int], most: int, until_ns: int) -> int:
    """Return when the last ``most`` events up to ``until_ns`` begin, or 0 if all events fit."""
    before = sorted(at_ns for at_ns in times if at_ns <= until_ns)
    return before[-most] if len(before) > most else 0


def _lanes(timeline: Timeline, scale: Scale) -> tuple[list[TimelineLane], int]:
    """The lanes to show, and the number of omitted runs. Shows the runs that were active last."""
    last_active_ns: dict[LaneKey, int] = {}
    for span in timeline.spans:
        if span.lane[0] == RUN and scale.sees(span.begin_ns, span.end_ns):
            last_active_ns[span.lane] = span.end_ns
    runs = sorted(last_active_ns, key=lambda key: (-last_active_ns[key], key))
    shown = set(runs[:RUNS_MAX])
    lanes = [lane for lane in timeline.lanes if lane.key[0] != RUN or lane.key in shown]
    return lanes, sum(lane.key[0] == RUN for lane in timeline.lanes) - len(shown)


def _notes(begin_ns: int, end_ns: int, runs_left_out: int) -> list[str]:
    notes = []
    if begin_ns:
        notes.append(
            f"This picture shows {seconds_text(begin_ns)} to {seconds_text(end_ns)}, the end of the"
            f" run; the first {seconds_text(begin_ns)} are omitted."
        )
    if runs_left_out:
        notes.append(f"{runs_left_out} runs that ended their activity earlier are omitted.")
    return notes


# -- heading, ruler and names -----------------------------------------------------------------


def _caption(ink: Ink, timeline: Timeline) -> int:
    """Draw title and failure. Returns the top of the ruler."""
    ink.write("caption", EDGE, 28, cut(timeline.title, WIDTH - 2 * EDGE, 18 * BOLD))
    ink.write("note", EDGE, 52, "  ·  ".join(facts_of(timeline)))
    y = 70
    if timeline.failure is not None:
        said = f"{timeline.failure.checker} at {seconds_text(timeline.failed_ns)}: "
        lines = _wrapped(said + timeline.failure.message, WIDTH - 2 * EDGE - 24)
        height = len(lines) * LINE_HEIGHT + 10
        ink.bar("failure-box", EDGE, y, WIDTH - 2 * EDGE, height, 5)
        ink.bar("failure-flag", EDGE, y, 5, height)
        for line in lines:
            ink.write("in-failure", EDGE + 16, y + 14, line)
            y += LINE_HEIGHT
        y += 18
    return y


def _wrapped(text: str, width: float) -> list[str]:
    """Break a failure message into at most ``FAILURE_LINES_MAX`` lines of ``width`` pixels."""
    lines = []
    line = ""
    for word in text.split():
        longer = f"{line} {word}".strip()
        if text_width(longer) > width and line:
            lines.append(line)
            longer = word
        line = cut(longer, width) or longer[:1]
    lines.append(line)
    if len(lines) > FAILURE_LINES_MAX:
        lines[FAILURE_LINES_MAX - 1 :] = [lines[FAILURE_LINES_MAX - 1] + " …"]
    return lines


def _ruler(ink: Ink, timeline: Timeline, scale: Scale, top: int, bottom: int) -> None:
    """Draw the time axis with its phases, its grid and the flag of the failure."""
    ink.write("heading", EDGE, top + 36, "VIRTUAL TIME")
    ink.raw('<g clip-path="url(#window)">')
    flag_left = scale.right
    if timeline.failure is not None:
        flag_left = _flag(ink, timeline, scale, top)
    for phase in timeline.phases:
        x0, x1 = scale.within(phase.begin_ns), scale.within(phase.end_ns)
        if x1 - x0 < 1:
            continue
        ink.bar("phase", x0, top + 24, x1 - x0, RULER_HEIGHT - 24)
        ink.path("phase-edge", f"M{number(x0)} {top + 24}V{bottom}")
        name = f"phase: {phase.name}"
        if max(x0, scale.left) + text_width(name) + 10 < min(x1, flag_left):
            ink.write("phase-name", max(x0, scale.left) + 5, top + 14, name)
    ticks = list(scale.ticks())
    ink.path("grid", "".join(f"M{number(x)} {top + RULER_HEIGHT}V{bottom}" for x, _ in ticks))
    ink.path("tick", "".join(f"M{number(x)} {top + 43}v7" for x, _ in ticks))
    _times(ink, scale, ticks, top)
    ink.raw("</g>")


def _times(ink: Ink, scale: Scale, ticks: Iterable[tuple[float, str]], top: int) -> None:
    """Draw the lengths of breaks, and the times of ticks as far as there is space."""
    label_extents: list[tuple[float, float]] = []
    strips = list(scale.break_strips())
    breaks = [((strip.left + strip.right) / 2, strip.text, "break-name") for strip in strips]
    for strip in strips:
        ink.bar("break", strip.left, top + 24, strip.right - strip.left, RULER_HEIGHT - 24)
    for x, text, css_class in chain(breaks, ((x, time, "time") for x, time in ticks)):
        half = text_width(text) / 2
        begin, end = x - half, x + half
        overlaps = any(begin < right + 5 and end > left - 5 for left, right in label_extents)
        if begin > NAMES_WIDTH - 12 and end < WIDTH and not overlaps:
            label_extents.append((begin, end))
            ink.write(css_class, x, top + 35, text, "middle")


def _flag(ink: Ink, timeline: Timeline, scale: Scale, top: int) -> float:
    """Draw the failure message on top of its red line. Returns its left edge."""
    assert timeline.failure is not None
    x = scale.x(timeline.failed_ns)
    room = max(x - scale.left, scale.right - x) - 20
    said = f"{timeline.failure.checker}: {timeline.failure.message}"
    text = cut(said, min(room, 620), 11 * BOLD)
    width = text_width(text, 11 * BOLD) + 14
    left = x if scale.right - x > width else x - width
    ink.bar("failure-flag", left, top + 4, width, 19, 3)
    ink.write("on-failure", left + 7, top + 14, text)
    ink.path("failure-line", f"M{number(x)} {top + 4}V{top + RULER_HEIGHT}")
    return left


def _names(ink: Ink, boxes: Sequence[LaneBox], top: int, bottom: int) -> None:
    """Draw the left column, with the title of each lane."""
    ink.path("names-edge", f"M{NAMES_WIDTH - 8} {top}V{bottom}")
    for box in boxes:
        kind, node = box.lane.key
        if box.heads and kind in HEADINGS:
            ink.write("heading", EDGE, box.y - 11, HEADINGS[kind])
        middle = box.y + min(box.height / 2, 13)
        x = EDGE
        if kind == NODE:
            middle = box.bar_y + box.size.bar / 2
            x = EDGE + 17
            ink.bar(f"swatch c{node}", EDGE, middle - 5, width=10, height=10, radius=3)
        room = NAMES_WIDTH - 16 - x
        title = "Faults" if kind == FAULTS else cut(box.lane.title, room * 0.66, 12.5)
        ink.write("title", x, middle, title)
        used = text_width(title, 13.4) + 6
        if subtitle := cut(box.lane.subtitle, room - used, 10.5):
            ink.write("subtitle", x + used, middle, subtitle)


# -- lanes ------------------------------------------------------------------------------------


def _content(
    ink: Ink, timeline: Timeline, scale: Scale, boxes: Sequence[LaneBox], bottom: int
) -> list[str]:
    """Draw the lanes. Returns notes about simplifications."""
    strokes = Strokes(ink, scale, boxes)
    shown = {box.lane.key for box in boxes}
    bands = [band for band in timeline.bands if scale.sees(band.begin_ns, band.end_ns)]
    arrows = [a for a in timeline.arrows if scale.sees(a.sent_ns, a.received_ns)]
    arrows = [a for a in arrows if {(NODE, a.sender), (NODE, a.receiver)} <= shown]
    single_arrows, dense = _apart(arrows)
    ink.raw('<g clip-path="url(#window)">')
    strokes.band_between(bands)
    strokes.density(dense)
    strokes.arrows(single_arrows)
    x0, x1 = scale.within(0), scale.within(timeline.end_ns)
    for box in boxes:
        lane_kind, _ = box.lane.key
        if lane_kind == FAULTS:
            strokes.fault_bars(bands, box)
        elif lane_kind != RUN:
            ink.bar("body", x0, box.y, x1 - x0, box.height, 5)
    strokes.band_lanes(bands)
    if timeline.failure is not None:
        top = boxes[0].y - boxes[0].size.first if boxes else 0
        ink.path("failure-line", f"M{number(scale.x(timeline.failed_ns))} {top}V{bottom}")
    strokes.spans(
        span
        for span in timeline.spans
        if span.lane in shown and scale.sees(span.begin_ns, span.end_ns)
    )
    strokes.points(
        point
        for point in timeline.points
        if point.lane in shown and scale.sees(point.at_ns, point.at_ns)
    )
    strokes.breaks(boxes[0].y if boxes else bottom, bottom)
    ink.raw("</g>")
    if not dense:
        return []
    kinds = ", ".join(dict.fromkeys(arrow.what for arrow in dense))
    share = f"{len(dense):,} of {len(arrows):,} messages"
    return [f"{share} ({kinds}) are shown as density below their sender; the page shows each."]


def _apart(arrows: Sequence[Arrow]) -> tuple[list[Arrow], list[Arrow]]:
    """Split messages into (drawn as arrows, shown as density). Rare types stay arrows."""
    if len(arrows) <= ARROWS_MAX:
        return list(arrows), []
    kinds = Counter(arrow.what for arrow in arrows)
    rare = set()
    drawn = 0
    rarest_first = sorted(kinds, key=lambda what: (kinds[what], what))
    for what in rarest_first:
        drawn += kinds[what]
        if drawn <= RARE_ARROWS_MAX:
            rare.add(what)
    return [a for a in arrows if a.what in rare], [a for a in arrows if a.what not in rare]
