"""Runs a flow as workflow code, by passing values from node to node along its edges.

Suppose that ``split`` passes three pages to ``fetch``, which is joined to ``merge``. Each page
becomes a *piece of work*, and the three run concurrently. Their results wait at the join, whose
``busy`` count falls as they end. At zero, ``merge`` gets all three results in the order of the
pages.

``FlowRun`` moves pieces of work along the edges. Each piece has a node, a value, and the
``Position`` that it would have if everything ran sequentially. Joined values, outputs and context
updates are sorted by position, so their order does not depend on which branch was faster.

A join runs when no remaining work could bring it another value. Values that wait at one join can
hold up another join, but only along edges that close no cycle, so two joins never wait for each
other.

A flow ends when no work is left. A value that no edge takes raises ``FlowStalled``, so nothing is
lost silently. Joins do not count in the context, because two steps that finish together would both
see one value missing.

**What a change must preserve.** The successors of a piece of work must be registered before
``_end`` releases its joins, or a join would run with values missing. The order in which branches
start decides the keys of their steps, which replays must reproduce. See
``tests/library/test_random_flows.py``.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from attrs import define, field

from flowactor.errors import FlowStalled, InvalidInput
from flowactor.levels import ISOLATED_NODES
from flowactor.library.branches import Branches
from flowactor.library.copies import isolated
from flowactor.library.facts import (
    NodeError,
    NodeEvent,
    NodeProgress,
    Outcome,
    PendingWork,
    described,
    notify,
)
from flowactor.library.flow_context import Position, Positions, SharedContext, partly_copied
from flowactor.library.flow_edges import Transition
from flowactor.library.flow_emit import EMIT
from flowactor.library.flow_plan import FlowNode, FlowPlan, PlannedEdge
from flowactor.workflow import Nursery, has_level


@define(eq=False)
class _Work:
    """One call of a node with one value.

    ``emitted`` counts the values that it has passed on, once for each edge. ``is_terminal`` stays
    True until one of them goes to another node.
    """

    node: FlowNode
    value: Any
    position: Position
    emitted: int = 0
    is_terminal: bool = True


@define(eq=False)
class _Join:
    """The values that wait at a join until no more can come.

    ``number`` counts the flow's joins from 1. ``busy`` counts the pieces of work and the waiting
    joins that may still bring a value. Each of ``values`` is ``(position, arrival number, value)``.
    """

    node: FlowNode
    number: int
    busy: int = 0
    values: list[tuple[Position, int, Any]] = field(factory=list)


class FlowRun:
    """One run of a flow."""

    def __init__(self, plan: FlowPlan) -> None:
        self._plan: Final = plan
        self._shared: Final = SharedContext(plan.context_type, plan.context)
        self._working: Final[dict[_Work, None]] = {}
        self._positions: Final = Positions(len(plan.joins))
        self._joins: Final = {
            name: _Join(plan.nodes[name], number) for number, name in enumerate(plan.joins, 1)
        }
        # The values that have reached the end of the flow, in the same form as ``_Join.values``.
        self._outputs: Final[list[tuple[Position, int, Any]]] = []
        self._errors: Final[list[NodeError]] = []
        self._counts: Final[dict[str, Counter[str]]] = {name: Counter() for name in plan.nodes}
        self._number = 0  # the latest arrival number, which orders values with the same position
        self._nursery: Nursery | None = None

    def __deepcopy__(self, _: object) -> "FlowRun":
        """Queries only read this, so they need no copy."""
        return self

    async def run(self, value: Any) -> Outcome[Any]:
        """Work until nothing is left to do.

        Raises:
            Exception: the error of a node without a fallback. All other work is cancelled.
            FlowStalled: no edge takes a value.
        """
        first = self._begin(self._plan.start, isolated(value), (0,))
        try:
            async with Branches() as self._nursery:
                self._nursery.start_soon(self._follow, first)
        finally:
            self._nursery = None
            self._stop()
        self._outputs.sort(key=_sort_key)
        return Outcome(self._shared.values(), [value for _, _, value in self._outputs])

    def _stop(self) -> None:
        """Mark everything that is still in progress as cancelled."""
        for counts in self._counts.values():
            counts["stopped"] = counts["started"] - counts["done"] - counts["failed"]
        self._working.clear()
        for join in self._joins.values():
            join.values.clear()

    async def _follow(self, work: _Work) -> None:
        """Do a piece of work, then one that follows from it. Others get branches of their own."""
        while True:
            following = await self._do(work)
            if not following:
                return
            work = following[0]
            self._spawn(following[1:])

    def _spawn(self, works: Iterable[_Work]) -> None:
        assert self._nursery is not None
        for work in works:
            self._nursery.start_soon(self._follow, work)

    # -- a piece of work ------------------------------------------------------------------------

    async def _do(self, work: _Work) -> list[_Work]:
        """Run one node on one value, and return the work that can start as a result."""
        is_watched = self._plan.on_node is not None
        if is_watched:
            await self._notify(work, "started")
        outcome = await self._call(work, self._shared.values() if work.node.uses_context else {})
        if isinstance(outcome, Transition):
            try:
                following = self._take(work, outcome, is_last=True)
            except Exception as error:
                await self._fail(work, error, recovered=False)
                raise
            self._counts[work.node.name]["done"] += 1
            if is_watched:
                await self._notify(work, "processed", is_terminal=work.is_terminal)
        else:
            try:
                following = await self._recover(work, outcome)
            finally:
                del outcome  # if it is raised, its traceback refers to this frame
        following += self._end(work)
        self._shared.settle(self._being_worked_on)
        try:
            return following
        finally:
            del following  # it may have the error, whose frames keep their callers in Python 3.12

    async def _call(self, work: _Work, context: dict[str, Any]) -> Transition[Any] | Exception:
        """Call the function of the node, and return its transition or its error.

        Raising the error would add the callers' frames to its traceback. Those frames refer to the
        error, which would create a reference cycle.
        """
        # ``pass_on`` calls this to emit values while the node is running.
        EMIT.set(lambda transition: self._spawn(self._take(work, transition)))
        # The fallback and the callback get the input as it was before the node changed it.
        is_needed_later = work.node.fallback is not None or self._plan.on_node is not None
        value = isolated(work.value) if is_needed_later else work.value
        try:
            return _checked(work.node.name, await work.node.function(context, value))
        except Exception as error:  # noqa: BLE001  # the fallback gets it, or it is raised again
            return error

    async def _recover(self, work: _Work, error: Exception) -> list[_Work]:
        """Pass the input and the error on to the fallback. Raises the error if there is none."""
        fallback = work.node.fallback
        await self._fail(work, error, recovered=fallback is not None)
        if fallback is None:
            try:
                raise error
            finally:
                del error
        # The fallback's input counts as the node's last value, after any that it has passed on.
        position = self._positions.child(work.position, work.emitted, work.emitted + 1)
        return [self._begin(fallback, (work.value, error), position)]

    async def _fail(self, work: _Work, error: Exception, *, recovered: bool) -> None:
        name = work.node.name
        self._counts[name]["failed"] += 1
        self._errors.append(NodeError(name, described(error), recovered))
        await self._notify(work, "failed", error=error)

    def _take(
        self, work: _Work, transition: Transition[Any], *, is_last: bool = False
    ) -> list[_Work]:
        """Apply a node's transition: merge its context update, pass its values along the edges, and
        return the new work. ``is_last`` is True if the node has returned the transition, and False
        if it has called ``pass_on`` and is still running.
        """
        node = work.node
        if transition.update:
            self._shared.merge(node.name, work.position, transition.update)
        deliveries = [
            (_for_edge(value, number), edge)
            for value in transition.passed_on
            for number, edge in enumerate(self._edges(node, value))
        ]
        # A node that is still running may emit more, so leave room for a further value.
        count = work.emitted + len(deliveries) + (0 if is_last else 1)
        following = []
        for value, edge in deliveries:
            position = self._positions.child(work.position, work.emitted, count)
            work.emitted += 1
            if edge is None:
                self._outputs.append((position, self._next_number(), value))
                continue
            work.is_terminal = False
            if edge.is_join:
                self._wait(edge.target.name, position, value)
            else:
                following.append(self._begin(edge.target, value, position))
        return following

    def _edges(self, node: FlowNode, value: Any) -> Sequence[PlannedEdge | None]:
        """The edges that take a value. None stands for the end of the flow."""
        if not node.edges:
            return [None]
        taken = [edge for edge in node.edges if edge.when is None or edge.when(value)]
        if not taken:
            listed = ", ".join(edge.target.name for edge in node.edges)
            raise FlowStalled(
                f"{self._plan.name}: no edge of {node.name} takes {value!r:.200}; they lead to: "
                f"{listed}"
            )
        return taken

    async def _notify(self, work: _Work, kind: Any, **more: Any) -> None:
        """Report an event to the flow's ``on_node`` callback, if it has one."""
        if self._plan.on_node is not None:
            event = NodeEvent(work.node.name, kind, isolated(work.value), **more)
            await notify(self._plan.on_node, event)

    # -- what is in progress ----------------------------------------------------------------------

    def _begin(self, node: FlowNode, value: Any, position: Position) -> _Work:
        """Register a piece of work, and make every join that it could reach wait for it."""
        work = _Work(node, value, position)
        self._working[work] = None
        self._counts[node.name]["started"] += 1
        for name in node.joins_reached:
            self._joins[name].busy += 1
        return work

    def _end(self, work: _Work) -> list[_Work]:
        """The work has ended. Returns the work of the joins which waited for it."""
        del self._working[work]
        return list(self._release(work.node.joins_reached))

    def _release(self, names: Iterable[str]) -> Iterator[_Work]:
        """Decrement ``busy`` for these joins, and yield the work of each that is now complete."""
        joins = [self._joins[name] for name in names]
        for join in joins:
            join.busy -= 1
        for join in joins:  # in topological order: an earlier one may keep others waiting
            if join.values and not join.busy:
                values = sorted(join.values, key=_sort_key)
                join.values = []
                position = self._position_of(join, values)
                yield self._begin(join.node, [value for _, _, value in values], position)
                # Undo the counts from ``_wait``. The new work now holds up the later joins.
                yield from self._release(join.node.joins_below)

    def _wait(self, name: str, position: Position, value: Any) -> None:
        """Keep a value for a join. As long as it waits there, joins behind it wait, too: but not
        those that it reaches only over a cycle, or two joins might wait for each other.
        """
        join = self._joins[name]
        if not join.values:
            for below in join.node.joins_below:
                self._joins[below].busy += 1
        join.values.append((position, self._next_number(), value))

    def _next_number(self) -> int:
        self._number += 1
        return self._number

    def _being_worked_on(self) -> Iterator[Position]:
        """Yield the positions of all running work, and of the joins at which values wait."""
        yield from (work.position for work in self._working)
        for join in self._joins.values():
            if join.values:
                yield self._position_of(join, join.values)

    def _position_of(self, join: _Join, values: list[tuple[Position, int, Any]]) -> Position:
        return self._positions.after_all((position for position, _, _ in values), join.number)

    # -- what people see ------------------------------------------------------------------------

    def progress(self) -> list[NodeProgress]:
        """The progress of each node."""
        waiting = {name: len(join.values) for name, join in self._joins.items()}
        unrecovered = {error.node for error in self._errors if not error.recovered}
        reports = []
        for name, node in self._plan.nodes.items():
            counts = self._counts[name]
            running = counts["started"] - counts["done"] - counts["failed"] - counts["stopped"]
            states = {
                "running": running,
                "failed": name in unrecovered,
                "stopped": counts["stopped"],
                "done": counts["done"] or counts["failed"],  # its fallback took the errors
            }
            state = next((state for state, applies in states.items() if applies), "waiting")
            shown = {"running": running, **counts, "waiting": waiting.get(name, 0)}
            note = ", ".join(
                f"{shown[key]} {key}"
                for key in ("running", "waiting", "done", "failed", "stopped")
                if shown.get(key)
            )
            reports.append(NodeProgress(name, state, list(node.after), note))
        return reports

    def context(self) -> dict[str, Any]:
        """The shared context."""
        return self._shared.values()

    def pending(self) -> list[PendingWork]:
        """The values that nodes are processing, and those that wait at joins."""
        running = [PendingWork(work.node.name, work.value, "running") for work in self._working]
        return running + [
            PendingWork(name, value, "waiting")
            for name, join in self._joins.items()
            for _, _, value in join.values
        ]

    def errors(self) -> list[NodeError]:
        """All errors of nodes, the first one first."""
        return self._errors

    def metrics(self) -> dict[str, int]:
        """The number of times that nodes have started, ended and failed."""
        total: Counter[str] = Counter()
        for counts in self._counts.values():
            total.update(counts)
        return {name: total[name] for name in ("started", "done", "failed")}


def _for_edge(value: Any, number: int) -> Any:
    """The value for the ``number``-th edge that takes a value. Its target may change it."""
    if has_level(ISOLATED_NODES):
        return isolated(value)
    # Older runs give the original to the first edge, and their replays must do the same.
    return partly_copied(value) if number else value


def _checked(name: str, returned: object) -> Transition[Any]:
    if not isinstance(returned, Transition):
        raise InvalidInput(f"{name} returned {returned!r:.80}, not Next, NextAll or Hold")
    return returned


def _sort_key(item: tuple[Position, int, Any]) -> tuple[Position, int]:
    return item[:2]
