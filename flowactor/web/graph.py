"""Lays out the drawing of a graph or flow, which shows the progress of each node.

The run's ``progress`` query returns the nodes. Each has a ``name``, a ``state``, a ``note``, and in
``after`` the names of the nodes that it depends on. All sizes are in pixels.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from attrs import define, frozen

from flowactor.client import WorkflowHandle
from flowactor.errors import FlowactorError, NotFound
from flowactor.protocol.refusal_kinds import is_unknown_query
from flowactor.protocol.run_views import RunView
from flowactor.web.groups import Group, grouped
from flowactor.web.visit import Site

_WIDTH: Final = 188
_HEIGHT: Final = 44
_COLUMN: Final = 236
_ROW: Final = 62
_MARGIN: Final = 2
_GAP: Final = _COLUMN - _WIDTH
_BEND: Final = 8
"""How far below a shape a line passes it."""


@define
class PlacedShape:
    """A node: ``x`` and ``y`` are its upper left corner."""

    name: str
    state: str
    note: str
    x: float
    y: float


@frozen
class DrawnEdge:
    """A line between two nodes, as the path of an SVG."""

    path: str
    is_done: bool


@frozen
class GraphDrawing:
    """Shapes and edges in pixels."""

    width: float
    height: float
    shapes: Sequence[PlacedShape]
    edges: Sequence[DrawnEdge]
    shape_width: int = _WIDTH
    shape_height: int = _HEIGHT


async def graph_of(site: Site, handle: WorkflowHandle[Any], run: RunView) -> GraphDrawing | None:
    """The drawing, or None if the run is not a graph. Types without the query are asked once."""
    key = (run.workflow_type, run.version)
    if key in site.without_graph:
        return None
    try:
        nodes = await handle.query_json("progress", "[]")
    except NotFound as error:
        if is_unknown_query(error):  # a missing run says nothing about its type
            site.without_graph.add(key)
        return None
    except FlowactorError:  # its code cannot run at present, which the page says elsewhere
        return None
    is_graph = isinstance(nodes, list) and all(map(_is_node, nodes))
    return draw_graph(without_repetitions(nodes)) if nodes and is_graph else None


def _is_node(node: Any) -> bool:
    """Check the shape of an item, because a user's workflow may have its own ``progress`` query."""
    return isinstance(node, dict) and node.keys() >= {"name", "state", "after", "note"}


def without_repetitions(nodes: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Replace many nodes of one step (``fetch``, ``fetch 2``, ...) with one that counts them."""
    joined: list[Mapping[str, Any]] = []
    renamed: dict[str, str] = {}
    for item in grouped(nodes, lambda node: (_step_of(node),), lambda node: str(node["state"])):
        if not isinstance(item, Group):
            joined.append(item)
            continue
        name = _step_of(item.members[0])
        renamed |= {member["name"]: name for member in item.members}
        # The group shows the first of these states that any member has.
        states = ("failed", "running", "stopped", "waiting")
        state = next((each for each in states if each in item.counts), "done")
        after = [source for member in item.members for source in member["after"]]
        joined.append({"name": name, "state": state, "after": after, "note": item.text})

    def sources(node: Mapping[str, Any]) -> list[str]:
        names = dict.fromkeys(renamed.get(name, name) for name in node["after"])
        # Dependencies within a group would become an edge from the group to itself.
        return [name for name in names if name != node["name"] or name not in renamed]

    return [{**node, "after": sources(node)} for node in joined]


def _step_of(node: Mapping[str, Any]) -> str:
    return re.sub(r" \d+$", "", str(node["name"]))


def draw_graph(nodes: Sequence[Mapping[str, Any]]) -> GraphDrawing:
    """Place each node to the right of those whose values it gets."""
    # Only sources that come earlier in the list affect a node's position, so cycles are harmless.
    columns: dict[str, int] = {}
    for node in nodes:
        before = [columns[name] for name in node["after"] if name in columns]
        columns[node["name"]] = 1 + max(before, default=-1)
    shapes: dict[str, PlacedShape] = {}
    taken_ys: dict[int, list[float]] = {}
    for node in nodes:
        column = columns[node["name"]]
        sources = [shapes[name].y for name in node["after"] if name in shapes]
        wanted_y = sum(sources) / len(sources) if sources else 0  # level with its sources
        y = _free_row(taken_ys.setdefault(column, []), wanted_y)
        x = _MARGIN + column * _COLUMN
        shapes[node["name"]] = PlacedShape(node["name"], node["state"], node["note"], x, y)
    top = min(shape.y for shape in shapes.values()) - _MARGIN
    for shape in shapes.values():
        shape.y -= top
    edges = [
        DrawnEdge(
            _path(shapes[name], shapes[node["name"]], shapes.values()), _is_done(shapes[name])
        )
        for node in nodes
        for name in node["after"]
        if name in shapes
    ]
    return GraphDrawing(
        max(shape.x for shape in shapes.values()) + _WIDTH + _MARGIN,
        max(shape.y for shape in shapes.values()) + _HEIGHT + _BEND + _MARGIN,
        tuple(shapes.values()),
        edges,
    )


def _is_done(shape: PlacedShape) -> bool:
    return shape.state == "done"


def _free_row(used: list[float], wanted: float) -> float:
    """Reserve and return the free y position in a column that is nearest to ``wanted``."""
    candidates = [wanted, *(y + way for y in used for way in (-_ROW, _ROW))]
    free = [y for y in candidates if all(abs(y - other) >= _ROW for other in used)]
    # Of two equally near positions, take the one further down the page.
    chosen = min(free, key=lambda y: (abs(y - wanted), -y))
    used.append(chosen)
    return chosen


def _path(source: PlacedShape, target: PlacedShape, shapes: Iterable[PlacedShape]) -> str:
    """The SVG path from ``source`` to ``target``. It passes below any shapes in its way."""
    x0 = source.x + _WIDTH
    y0 = source.y + _HEIGHT / 2
    x1 = target.x
    y1 = target.y + _HEIGHT / 2
    top = min(y0, y1) - _HEIGHT / 2
    bottom = max(y0, y1) + _HEIGHT / 2
    between = [each for each in shapes if min(x0, x1) <= each.x < max(x0, x1) - _WIDTH]
    crossed = [each for each in between if top - _HEIGHT < each.y < bottom]
    if x0 < x1 and not crossed:
        middle = (x0 + x1) / 2
        return f"M{x0} {y0}C{middle} {y0} {middle} {y1} {x1} {y1}"
    # A detour: curve down to ``low``, run horizontally, and curve up to the target.
    low = max([each.y + _HEIGHT for each in crossed] + [bottom]) + _BEND
    into = x0 + _GAP
    out = x1 - _GAP
    return (
        f"M{x0} {y0}C{into} {y0} {x0} {low} {into} {low}"
        f"L{out} {low}C{x1} {low} {out} {y1} {x1} {y1}"
    )
