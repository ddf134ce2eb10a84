"""Sizes in pixels, shared by the picture and by the scripts of the page."""

from collections.abc import Collection, Iterable, Mapping
from types import MappingProxyType
from typing import Any, Final

from attrs import asdict, frozen

from flowactor.simulation.timeline.elements import CLIENT, FAULTS, NODE, RUN, TimelineLane

NAMES_WIDTH: Final = 196
"""Width of the column with the lane names, including its edge."""
MARGIN: Final = 14
"""Space to the right of everything."""
ARROWS_MAX: Final = 700
"""If more messages are visible, they are shown as density, because single arrows are unreadable."""
RARE_ARROWS_MAX: Final = 150
"""Even then, up to this many messages of rare types are drawn as arrows."""

LOST_LENGTH: Final = 24
"""Length of the arrow of a lost message, which ends between two lanes."""


@frozen
class Size:
    """Heights of the parts of a lane, from top to bottom.

    Attributes:
        first: space above the first lane of its kind.
        gap: space above each further one.
        pad: padding at the top and at the bottom.
        gutter: space for the names of faults, if there are any.
        bar: the main bar.
        strip: the strip for ticks and diamonds.
        row: each row of overlapping spans.
    """

    first: int
    gap: int
    pad: int
    gutter: int
    bar: int
    strip: int
    row: int


SIZES: Final[Mapping[str, Size]] = MappingProxyType(
    {
        FAULTS: Size(first=8, gap=0, pad=2, gutter=0, bar=0, strip=0, row=20),
        NODE: Size(first=28, gap=40, pad=4, gutter=14, bar=19, strip=15, row=18),
        RUN: Size(first=34, gap=2, pad=3, gutter=0, bar=16, strip=8, row=0),
        CLIENT: Size(first=30, gap=4, pad=3, gutter=0, bar=0, strip=0, row=19),
    }
)


def geometry() -> dict[str, Any]:
    """All sizes as plain data, for the page."""
    return {
        "names": NAMES_WIDTH,
        "margin": MARGIN,
        "arrows": ARROWS_MAX,
        "rare": RARE_ARROWS_MAX,
        "lost": LOST_LENGTH,
        "lanes": {kind: asdict(size) for kind, size in SIZES.items()},
    }


@frozen
class LaneBox:
    """Position of a lane.

    Attributes:
        lane: the lane.
        heads: True if it is the first of its kind.
        y, height: its full extent.
        gutter: height of the space for fault names at its top.
        bar_y, strip_y, rows_y: the tops of its main bar, of the strip for single events, and of the
            rows for overlapping spans.
        size: sizes for this kind of lane.
    """

    lane: TimelineLane
    heads: bool
    y: int
    height: int
    gutter: int
    bar_y: int
    strip_y: int
    rows_y: int
    size: Size

    @property
    def bottom(self) -> int:
        return self.y + self.height

    def row_y(self, row: int) -> int:
        """Top of a bar in this row."""
        return self.rows_y + row * self.size.row + 1


def arrange(lanes: Iterable[TimelineLane], struck: Collection[int], top: int) -> list[LaneBox]:
    """Position the lanes below each other.

    Args:
        lanes: from top to bottom.
        struck: nodes affected by faults.
        top: top of the first lane.
    """
    boxes: list[LaneBox] = []
    y = top
    before = ""
    for lane in lanes:
        kind, number = lane.key
        size = SIZES[kind]
        gutter = size.gutter if kind == NODE and number in struck else 0
        y += size.gap if kind == before else size.first
        bar_y = y + size.pad + gutter
        strip_y = bar_y + size.bar
        rows_y = strip_y + size.strip
        height = rows_y + lane.rows * size.row + size.pad - y
        boxes.append(LaneBox(lane, kind != before, y, height, gutter, bar_y, strip_y, rows_y, size))
        y += height
        before = kind
    return boxes
