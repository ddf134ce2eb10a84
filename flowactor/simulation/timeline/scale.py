"""Maps virtual time to pixels, and estimates the width of strings. ``drawing.js`` implements the
same rules.

Labels must not overlap a break.
"""

from collections.abc import Iterator
from typing import Final

from attrs import frozen

from flowactor.simulation.timeline.axis import Axis
from flowactor.simulation.timeline.wording import length_text

BOLD: Final = 1.1
"""Width of bold text relative to normal text."""
# The smallest distance between two ticks of the ruler, in pixels.
TICK_DISTANCE: Final = 92
SYMBOL_INSET: Final = 0.22
"""Part of a break that is left free on each side."""
# The pixels between a break's strip and a label that follows it.
AFTER_SYMBOL: Final = 6
TO_SCALE: Final = Axis()
"""An axis without breaks."""
SECOND: Final = 1_000_000_000
SECOND_STEPS: Final = (
    *(1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1200, 1800, 3600, 7200, 10800, 21600, 43200, 86400),
    *(172800, 432000, 864000, 2592000, 8640000, 31536000),
)
# ``UNITS[n]`` is the value in nanoseconds of the nth decimal of a second.
UNITS: Final[tuple[int, ...]] = tuple(10**power for power in range(9, -1, -1))
STEPS: Final[tuple[int, ...]] = (
    *(digit * unit for unit in reversed(UNITS[1:]) for digit in (1, 2, 5)),
    *(seconds * SECOND for seconds in SECOND_STEPS),
)
"""Readable distances between ticks, in nanoseconds."""

NARROW: Final = frozenset("iljtf.,:;'|!()[] ")
WIDE: Final = frozenset("mwMW\N{EM DASH}")
LATIN_LAST: Final = 0x7F
IDEOGRAPHS_FIRST: Final = 0x2E80


def text_width(text: str, size: float = 11) -> float:
    """Approximate width of a string in pixels; rather too large than too small."""
    return size * sum(map(_share, text))


def _share(character: str) -> float:
    """The approximate width of a character, as a fraction of the font size."""
    code = ord(character)
    if code >= IDEOGRAPHS_FIRST:
        return 1.05
    if code > LATIN_LAST:
        return 0.66
    if character in NARROW:
        return 0.36
    if character in WIDE:
        return 0.92
    return 0.7 if "A" <= character <= "Z" else 0.6


def cut(text: str, width: float, size: float = 11) -> str:
    """The text, shortened to fit. Empty if almost nothing would be left."""
    if text_width(text, size) <= width:
        return text
    shown = text
    while shown and text_width(shown + "\N{HORIZONTAL ELLIPSIS}", size) > width:
        shown = shown[:-1]
    return shown + "\N{HORIZONTAL ELLIPSIS}" if len(shown) > 2 else ""


@frozen
class BreakStrip:
    """A break of the axis as it is drawn. Nothing else is visible within it.

    Attributes:
        left, right: its edges in pixels.
        text: its length.
    """

    left: float
    right: float
    text: str


@frozen
class Scale:
    """A window of virtual time, mapped to a range of pixels.

    Attributes:
        from_ns, to_ns: the window.
        left, right: the range in pixels.
        axis: the axis with its breaks.
    """

    from_ns: int
    to_ns: int
    left: float
    right: float
    axis: Axis = TO_SCALE

    def x(self, at_ns: int) -> float:
        """Position of a time, also outside of the window."""
        # ``axis.distance`` converts a time to its distance along the axis, on which breaks are
        # shortened.
        begin = self.axis.distance(self.from_ns)
        share = (self.axis.distance(at_ns) - begin) / (self.axis.distance(self.to_ns) - begin)
        return self.left + share * (self.right - self.left)

    def within(self, at_ns: int) -> float:
        """Position of a time, limited to the window plus a few pixels."""
        return min(max(self.x(at_ns), self.left - 4), self.right + 4)

    def sees(self, begin_ns: int, end_ns: int) -> bool:
        """True if any part of this time is in the window."""
        return begin_ns <= self.to_ns and end_ns >= self.from_ns

    def break_strips(self) -> Iterator[BreakStrip]:
        """The breaks. Some space is left on both sides for labels next to them."""
        for gap in self.axis.breaks:
            x0, x1 = self.x(gap.begin_ns), self.x(gap.end_ns)
            room = (x1 - x0) * SYMBOL_INSET
            yield BreakStrip(x0 + room, x1 - room, length_text(gap.length_ns))

    def rooms(self, begin: float, end: float) -> Iterator[tuple[float, float]]:
        """The ranges between two positions in which text is possible: outside of breaks."""
        for strip in self.break_strips():
            if strip.right > begin and strip.left < end:
                yield begin, strip.left
                begin = strip.right + AFTER_SYMBOL
        yield begin, min(end, self.right)

    def room_after(self, x: float) -> float:
        """Width available for text from a position on."""
        _, end = next(self.rooms(x, self.right))
        return end - x

    def ticks(self) -> Iterator[tuple[float, str]]:
        """(position, time) of each tick on the ruler."""
        step = self._step()
        # The pieces are the periods between the breaks.
        for begin_ns, end_ns in self.axis.pieces(self.from_ns, self.to_ns):
            at_ns = max(0, -(-begin_ns // step) * step)  # round up to a multiple of ``step``
            while at_ns <= end_ns:
                yield self.x(at_ns), _clock(at_ns, step)
                at_ns += step

    def _step(self) -> int:
        """Return the shortest time between ticks that leaves room for their labels."""
        drawn_ns = self.axis.distance(self.to_ns) - self.axis.distance(self.from_ns)
        least = drawn_ns * TICK_DISTANCE / max(self.right - self.left, 1)
        return next((step for step in STEPS if step >= least), STEPS[-1])


def _clock(at_ns: int, step_ns: int) -> str:
    """Format a tick's time, with as many decimals as the distance between ticks needs."""
    digits = _digits(step_ns)
    fraction = f"{at_ns % SECOND // UNITS[digits]:0{digits}}" if digits else ""
    whole = at_ns // SECOND
    if step_ns < 60 * SECOND and at_ns < 3600 * SECOND:
        return f"{whole}.{fraction} s" if fraction else f"{whole} s"
    days = whole // 86400
    hours = whole // 3600 % 24
    minutes = whole // 60 % 60
    text = f"{hours}:{minutes:02}:{whole % 60:02}" + (f".{fraction}" if fraction else "")
    return f"{days} d {text}" if days else text


def _digits(step_ns: int) -> int:
    return next(digits for digits, unit in enumerate(UNITS) if step_ns >= unit)
