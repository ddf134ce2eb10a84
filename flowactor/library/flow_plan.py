"""Collects and validates the nodes and edges of a flow when its module is imported.

Besides plain edges, there are three kinds. A ``JOIN`` collects all values into one list for its
target, which is called a *join*. A ``FALLBACK`` passes on the input and the error of a node that
raised. A ``BACK`` edge closes a cycle, and the flow must be acyclic without those. In this module,
a ``way`` is one ``PlannedEdge``.
"""

import typing
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from attrs import define, field, frozen

from flowactor._support.lazy_annotations import required_keys
from flowactor.errors import ConfigurationError
from flowactor.library.annotations import (
    add_signals,
    check_async,
    check_call,
    generic,
    graph_called_by,
    is_async,
    name_of,
    parameter_type,
    result_type,
    shown,
)
from flowactor.library.facts import OnNode
from flowactor.library.flow_edges import Edge, EdgeKind, emitted_by
from flowactor.library.flow_nodes import NodeFunction
from flowactor.library.pictures import Form, LineStyle, Picture, PictureArrow, Shape


@frozen
class PlannedEdge:
    """An edge to one target."""

    target: "FlowNode"
    kind: str
    when: Callable[[Any], bool] | None = None

    @property
    def is_join(self) -> bool:
        return self.kind == EdgeKind.JOIN


@define(eq=False)
class FlowNode:
    """A node of a flow.

    Attributes:
        edges: its outgoing edges in the order of declaration, without the fallback.
        fallback: the node that gets its errors.
        joins_reached: names of the joins that its values may reach, in topological order.
        joins_below: the joins that its values may reach without following a back edge.
        after: names of the nodes before it.
        uses_context: its function gets the context.
    """

    name: str
    function: Callable[..., Any]
    edges: list[PlannedEdge] = field(factory=list)
    fallback: "FlowNode | None" = None
    joins_reached: tuple[str, ...] = ()
    joins_below: tuple[str, ...] = ()
    after: dict[str, None] = field(factory=dict)
    uses_context: bool = field(init=False)

    @uses_context.default
    def _uses_context(self) -> bool:
        return not isinstance(self.function, NodeFunction)

    def forward(self) -> Iterator["FlowNode"]:
        """The next nodes, without those behind an edge that closes a cycle."""
        yield from (way.target for way in self.edges if way.kind != EdgeKind.BACK)
        if self.fallback is not None:
            yield self.fallback

    @property
    def takes(self) -> Any:
        """The type of its values."""
        function = self.function
        return function.takes if isinstance(function, NodeFunction) else parameter_type(function, 1)

    @property
    def gives(self) -> Any:
        """The type of what it passes on."""
        function = self.function
        if isinstance(function, NodeFunction):
            return function.gives
        return emitted_by(result_type(function))


class FlowPlan:
    """A flow as it was declared.

    Attributes:
        start: the first node.
        nodes: all nodes by name.
        joins: names of the nodes that wait for all values, in topological order.
        context_type: the ``TypedDict`` of the context, or ``Any``.

    Raises:
        ConfigurationError: a cycle is not declared, a node cannot be reached, or types do not fit.
    """

    def __init__(
        self,
        name: str,
        start: Callable[..., Any],
        edges: Sequence[Edge[Any]],
        context: Mapping[str, Any],
        on_node: OnNode | None,
    ) -> None:
        self.name: Final = name
        self.context: Final = context
        self.on_node: Final = on_node
        self.nodes: Final[dict[str, FlowNode]] = {}
        self.start: Final = self._node(start)
        for edge in edges:
            self._connect(edge)
        self._check_reached()
        order = self._sorted()
        self._check_cycles()
        self.joins: Final = self._find_joins(order)
        self.context_type: Final = self._find_context_type()

    @property
    def signals(self) -> dict[str, Any]:
        """The types of the signals for which nodes wait, by name."""
        signal_types: dict[str, Any] = {}
        for node in self.nodes.values():
            function = node.function
            if isinstance(function, NodeFunction):
                signal_types.update(function.signals)
        for node in self.nodes.values():
            add_signals(signal_types, getattr(node.function, "inner", None), self.name)
        return signal_types

    # -- building -------------------------------------------------------------------------------

    def _node(self, function: Callable[..., Any]) -> FlowNode:
        """Return the node of a function, and create it at its first mention."""
        name = name_of(function)
        node = self.nodes.get(name)
        if node is None:
            check_async(function, self.name)
            node = self.nodes[name] = FlowNode(name, function)
        elif node.function != function:
            raise ConfigurationError(
                f"{self.name} has two nodes named {name!r}: rename one; or if they are the same, "
                "assign it to a name and use that in all edges"
            )
        return node

    def _connect(self, edge: Edge[Any]) -> None:
        if not isinstance(edge, Edge):
            raise ConfigurationError(
                f"{self.name}: {edge!r:.80} is not an edge: create one with edge(), join() or"
                " fallback()"
            )
        source = self._node(edge.source)
        if edge.when is not None:
            self._check_guard(source, edge.when)
        for function in edge.targets:
            target = self._node(function)
            target.after[source.name] = None
            way = PlannedEdge(target, edge.kind, edge.when)
            if way in source.edges:
                raise ConfigurationError(
                    f"{self.name} has the same edge from {source.name} to {target.name} twice"
                )
            if edge.kind != EdgeKind.FALLBACK:
                source.edges.append(way)
            elif source.fallback is None:
                source.fallback = target
            else:
                raise ConfigurationError(f"{self.name}: {source.name} has two fallbacks")
            self._check_types(source, target, edge.kind)

    def _check_guard(self, source: FlowNode, guard: Callable[[Any], bool]) -> None:
        name = name_of(guard)
        if is_async(guard):  # what it returns would always be true
            raise ConfigurationError(f"{self.name}: {name} must not be async: write 'def {name}'")
        where = f"{self.name}: an edge of {source.name}"
        check_call(guard, [source.gives], where, [f"from {source.name}"])

    def _check_types(self, source: FlowNode, target: FlowNode, kind: str) -> None:
        given = source.gives
        if kind == EdgeKind.JOIN:
            given = generic(list, given)
        elif kind == EdgeKind.FALLBACK:
            given = generic(tuple, source.takes, Exception)
        where = f"{self.name}: {source.name} -> {target.name}"
        check_call(target.function, [Any, given], where, ["the context", f"from {source.name}"])

    # -- checks ---------------------------------------------------------------------------------

    def _check_reached(self) -> None:
        reached = {self.start.name}
        to_visit = [self.start]
        for node in to_visit:
            for target in (*(way.target for way in node.edges), *node.forward()):
                if target.name not in reached:
                    reached.add(target.name)
                    to_visit.append(target)
        unreachable = [name for name in self.nodes if name not in reached]
        if unreachable:
            raise ConfigurationError(
                f"{self.name}: no edges lead from {self.start.name} to {', '.join(unreachable)}"
            )

    def _sorted(self) -> list[FlowNode]:
        """Sort the nodes topologically, ignoring back edges. Raise if a cycle remains."""
        incoming = Counter(target.name for node in self.nodes.values() for target in node.forward())
        order = [node for node in self.nodes.values() if not incoming[node.name]]
        for node in order:
            for target in node.forward():
                incoming[target.name] -= 1
                if not incoming[target.name]:
                    order.append(target)  # the loop will visit it too
        if len(order) < len(self.nodes):
            done = {node.name for node in order}
            raise ConfigurationError(
                f"{self.name}: {self._cycle(done)} is a cycle: declare the edge that closes it "
                "with back=True"
            )
        return order

    def _cycle(self, done: set[str]) -> str:
        """Describe a cycle among the nodes that ``_sorted`` could not place, as in "a -> b -> a".

        Each of them has a predecessor that is not ``done``, so walking backwards must repeat a
        node.
        """
        predecessor = {
            target.name: node
            for node in self.nodes.values()
            if node.name not in done
            for target in node.forward()
        }
        node = next(node for node in self.nodes.values() if node.name not in done)
        path = [node.name]
        while path.count(node.name) < 2:
            node = predecessor[node.name]
            path.append(node.name)
        return " -> ".join(reversed(path[path.index(node.name) :]))

    def _check_cycles(self) -> None:
        """Check that each edge with ``back=True`` closes a cycle."""
        for node in self.nodes.values():
            for way in node.edges:
                if way.kind == EdgeKind.BACK and not _leads_to(way.target, node):
                    raise ConfigurationError(
                        f"{self.name}: {node.name} -> {way.target.name} does not close a cycle:"
                        " remove back=True"
                    )

    def _find_joins(self, order: Sequence[FlowNode]) -> tuple[str, ...]:
        """Set ``joins_reached`` and ``joins_below`` of each node, and return the names of all
        joins.
        """
        joins = {way.target.name: way.target for node in order for way in node.edges if way.is_join}
        names = tuple(node.name for node in order if node.name in joins)
        reached = _joins_reached(order, names)
        # Without back edges, one pass in reverse topological order is enough.
        below: dict[str, set[str]] = {}
        for node in reversed(order):
            here = below[node.name] = {way.target.name for way in node.edges if way.is_join}
            for target in node.forward():
                here |= below[target.name]
            node.joins_below = tuple(name for name in names if name in here)
            node.joins_reached = tuple(reached[node.name])
        return names

    def _find_context_type(self) -> Any:
        """Return the ``TypedDict`` that the nodes declare for their context, or ``Any``. They must
        agree, and the initial context must have all required keys.
        """
        context_types: dict[str, Any] = {}
        for node in self.nodes.values():
            kind = parameter_type(node.function, 0)
            if typing.is_typeddict(kind):
                context_types.setdefault(node.name, kind)
        if not context_types:
            return Any
        first, kind = next(iter(context_types.items()))
        for name, other in context_types.items():
            if other is not kind:
                raise ConfigurationError(
                    f"{self.name}: {first} has the context {shown(kind)}, but {name} has "
                    f"{shown(other)}"
                )
        missing = [name for name in required_keys(kind) if name not in self.context]
        if missing:
            listed = ", ".join(sorted(missing))
            raise ConfigurationError(f"{self.name}: the context has no {listed}")
        return kind

    # -- drawing --------------------------------------------------------------------------------

    def picture(self, prefix: str = "") -> Picture:
        """The drawing of the flow. ``prefix`` makes the ids of its shapes unique."""
        ids = {name: f"{prefix}n{number}" for number, name in enumerate(self.nodes)}
        shapes = []
        arrows = []
        inner = []
        for name, node in self.nodes.items():
            nested = graph_called_by(getattr(node.function, "inner", None))
            form = getattr(node.function, "form", Form.BOX)
            shapes.append(Shape(ids[name], name, form))
            if nested is not None:
                picture = nested.__flowactor_graph__.picture(f"{ids[name]}_")
                inner.append(picture)
                arrows.append(PictureArrow(ids[name], picture.shapes[0].id, "runs"))
        for name, node in self.nodes.items():
            for way in node.edges:
                if way.when:
                    label = name_of(way.when)
                elif way.is_join:
                    label = "all"
                else:
                    label = ""
                line = LineStyle.BACK if way.kind == EdgeKind.BACK else LineStyle.PLAIN
                arrows.append(PictureArrow(ids[name], ids[way.target.name], label, line))
            if node.fallback is not None:
                arrows.append(
                    PictureArrow(ids[name], ids[node.fallback.name], "", LineStyle.FAILURE)
                )
        return Picture(f"{prefix}graph", self.name, tuple(shapes), tuple(arrows), tuple(inner))


def _joins_reached(nodes: Sequence[FlowNode], joins: Sequence[str]) -> dict[str, list[str]]:
    """For each node's name, the joins that its values may reach along any edges, in order."""
    predecessors: dict[str, list[FlowNode]] = {node.name: [] for node in nodes}
    for node in nodes:
        for target in (*(way.target for way in node.edges), *node.forward()):
            predecessors[target.name].append(node)
    reached: dict[str, list[str]] = {node.name: [] for node in nodes}
    for join in joins:
        # Search backwards, beginning with the nodes that have a join edge to this join.
        seen = {
            node.name: node
            for node in predecessors[join]
            if any(way.is_join and way.target.name == join for way in node.edges)
        }
        to_visit = list(seen.values())
        for node in to_visit:  # the list grows during the loop
            reached[node.name].append(join)
            for earlier in predecessors[node.name]:
                if earlier.name not in seen:
                    seen[earlier.name] = earlier
                    to_visit.append(earlier)
    return reached


def _leads_to(node: FlowNode, wanted: FlowNode) -> bool:
    """True if a path without back edges leads from ``node`` to ``wanted``."""
    reached = {node.name}
    to_visit = [node]
    for each in to_visit:
        if each is wanted:
            return True
        for target in each.forward():
            if target.name not in reached:
                reached.add(target.name)
                to_visit.append(target)
    return False
