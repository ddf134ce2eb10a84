"""Draws a graph: a shape for each function, and one for its input and its result."""

from collections.abc import Sequence
from typing import Any

from flowactor.library.annotations import graph_called_by, name_of, shown
from flowactor.library.graph_nodes import GraphNode, node_of, nodes_in
from flowactor.library.pictures import Form, LineStyle, Picture, PictureArrow, Shape


def draw(name: str, nodes: Sequence[GraphNode], results: tuple[Any, ...], prefix: str) -> Picture:
    """The drawing of a graph.

    Args:
        name: the name of the graph.
        nodes: all nodes in the order of their numbers. Node 0 is the graph's input.
        results: what it returns.
        prefix: makes the ids of the shapes unique.
    """
    drawing = _Drawing(prefix)
    for node in nodes:
        drawing.add(node)
    end = f"{prefix}result"
    drawing.shapes.append(Shape(end, "result", Form.EDGE))
    for value in dict.fromkeys(node_of(value).number for value in nodes_in(results)):
        drawing.connect(value, end)
    shapes = drawing.shapes
    arrows = drawing.arrows
    inner = drawing.inner
    return Picture(f"{prefix}graph", name, tuple(shapes), tuple(arrows), tuple(inner))


class _Drawing:
    def __init__(self, prefix: str) -> None:
        self.shapes: list[Shape] = []
        self.arrows: list[PictureArrow] = []
        self.inner: list[Picture] = []
        self._prefix = prefix
        self._exits: list[list[str]] = []
        """For each node, the shapes from which its value comes."""

    def add(self, node: GraphNode) -> None:
        id = f"{self._prefix}n{node.number}"  # noqa: A001  # the shape's id
        nested = graph_called_by(node.function)
        if nested is None:
            label = node.name if node.number else shown(node.result)
            self.shapes.append(Shape(id, label, node.form))
            entry = id
            exits = [] if node.form is Form.CHOICE else [id]
        else:
            picture = nested.__flowactor_graph__.picture(f"{id}_")
            self.inner.append(picture)
            entry = f"{id}_n0"
            exits = [f"{id}_result"]
        for number in node.after:
            self.connect(number, entry)
        # Each of a node's ``ways`` is a function that it may call, such as a branch of a choice.
        for count, way in enumerate(node.ways, 1):
            target = f"{id}_{count}"
            self.shapes.append(Shape(target, name_of(way.function)))
            line = LineStyle.FAILURE if way.on_failure else LineStyle.PLAIN
            self.arrows.append(PictureArrow(entry, target, way.label, line))
            exits.append(target)
        self._exits.append(exits)

    def connect(self, number: int, target: str) -> None:
        """Draw an arrow from each shape of a node."""
        self.arrows += [PictureArrow(source, target) for source in self._exits[number]]
