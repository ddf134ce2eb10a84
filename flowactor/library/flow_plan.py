"""The nodes and edges of a flow, checked when its module is imported.

A *flow* is a workflow in which values travel between *nodes*, which are async functions of
``(context, value)``. Besides plain edges, there are three kinds. A ``JOIN`` collects all values
into one list for its target, which is called a *join*. A ``FALLBACK`` passes on the input and the
error of a node that raised. A ``BACK`` edge closes a cycle, and the flow must be acyclic without
those. In this module, a ``way`` is one ``PlannedEdge``.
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
from flowactor.library.pictures import Arrow, Form, LineStyle, Picture, Shape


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
        edges: all but the one for errors, as declared.
        fallback: the node that gets its errors.
        joins_reached: names of the joins that its values may reach, in topological order.
        joins_below: those that they may reach without closing a cycle.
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
        found: dict[str, Any] = {}
        for node in self.nodes.values():
            function = node.function
            if isinstance(function, NodeFunction):
                found.update(function.signals)
        for node in self.nodes.values():
            add_signals(found, getattr(node.function, "inner", None), self.name)
        return found

    # -- building -------------------------------------------------------------------------------

    def _node(self, function: Callable[..., Any]) -> FlowNode:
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
        found = [self.start]
        for node in found:
            for target in (*(way.target for way in node.edges), *node.forward()):
                if target.name not in reached:
                    reached.add(target.name)
                    found.append(target)
        lost = [name for name in self.nodes if name not in reached]
        if lost:
            raise ConfigurationError(
                f"{self.name}: no edges lead from {self.start.name} to {', '.join(lost)}"
            )

    def _sorted(self) -> list[FlowNode]:
        """All nodes, each after those that lead to it without closing a cycle."""
        missing = Counter(target.name for node in self.nodes.values() for target in node.forward())
        order = [node for node in self.nodes.values() if not missing[node.name]]
        for node in order:
            for target in node.forward():
                missing[target.name] -= 1
                if not missing[target.name]:
                    order.append(target)  # the loop will visit it too
        if len(order) < len(self.nodes):
            done = {node.name for node in order}
            raise ConfigurationError(
                f"{self.name}: {self._cycle(done)} is a cycle: declare the edge that closes it "
                "with back=True"
            )
        return order

    def _cycle(self, done: set[str]) -> str:
        """The names of a cycle among the nodes that are not ``done``."""
        before = {
            target.name: node
            for node in self.nodes.values()
            if node.name not in done
            for target in node.forward()
        }
        node = next(node for node in self.nodes.values() if node.name not in done)
        way = [node.name]
        while way.count(node.name) < 2:
            node = before[node.name]
            way.append(node.name)
        return " -> ".join(reversed(way[way.index(node.name) :]))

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
        """Find the joins to which each node leads. Returns all of them."""
        joins = {way.target.name: way.target for node in order for way in node.edges if way.is_join}
        names = tuple(node.name for node in order if node.name in joins)
        before: dict[str, list[FlowNode]] = {node.name: [] for node in order}
        for node in order:
            for target in (*(way.target for way in node.edges), *node.forward()):
                before[target.name].append(node)
        # Search backwards from each join, along all edges. ``waiting`` grows during its loop.
        reached: dict[str, list[str]] = {node.name: [] for node in order}
        for name in names:
            found = {
                node.name: node
                for node in before[name]
                if any(way.is_join and way.target.name == name for way in node.edges)
            }
            waiting = list(found.values())
            for node in waiting:
                reached[node.name].append(name)
                more = {each.name: each for each in before[node.name] if each.name not in found}
                found |= more
                waiting += more.values()
        # The same without back edges, for which one pass in reverse order is enough.
        below: dict[str, set[str]] = {}
        for node in reversed(order):
            here = below[node.name] = {way.target.name for way in node.edges if way.is_join}
            for target in node.forward():
                here |= below[target.name]
            node.joins_below = tuple(name for name in names if name in here)
            node.joins_reached = tuple(reached[node.name])
        return names

    def _find_context_type(self) -> Any:
        found: dict[str, Any] = {}
        for node in self.nodes.values():
            kind = parameter_type(node.function, 0)
            if typing.is_typeddict(kind):
                found.setdefault(node.name, kind)
        if not found:
            return Any
        first, kind = next(iter(found.items()))
        for name, other in found.items():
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
                arrows.append(Arrow(ids[name], picture.shapes[0].id, "runs"))
        for name, node in self.nodes.items():
            for way in node.edges:
                if way.when:
                    label = name_of(way.when)
                elif way.is_join:
                    label = "all"
                else:
                    label = ""
                line = LineStyle.BACK if way.kind == EdgeKind.BACK else LineStyle.PLAIN
                arrows.append(Arrow(ids[name], ids[way.target.name], label, line))
            if node.fallback is not None:
                arrows.append(Arrow(ids[name], ids[node.fallback.name], "", LineStyle.FAILURE))
        return Picture(f"{prefix}graph", self.name, tuple(shapes), tuple(arrows), tuple(inner))


def _leads_to(node: FlowNode, wanted: FlowNode) -> bool:
    """True if there is a way without an edge that closes a cycle."""
    reached = {node.name}
    found = [node]
    for each in found:
        if each is wanted:
            return True
        for target in each.forward():
            if target.name not in reached:
                reached.add(target.name)
                found.append(target)
    return False
