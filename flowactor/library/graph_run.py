"""Runs a graph as workflow code: each node starts when its arguments are there.

``GraphRun`` counts the missing arguments of each node. When a node finishes, the nodes that were
waiting only for it become ready. The first continues in the same branch, and the others get new
branches. A chain of 10,000 nodes is therefore one loop, without recursion or polling. The path of a
branch, and so the key of a step, depends on which argument arrived last. That is safe, because a
replay gets the results in the recorded order.

The function ``notify`` calls the user's ``on_node``.

**Rejected alternatives.**

- *Skipped nodes.* Every later node would need a rule for missing arguments, like Airflow's trigger
  rules.
- *Running a graph outside the workflow.* It would need its own recovery and versioning, and could
  not wait for timers or signals.
- *A task for each node from the start.* Every event would have to check all the tasks.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

from flowactor.library.branches import Branches
from flowactor.library.copies import isolated
from flowactor.library.facts import (
    NodeError,
    NodeEvent,
    NodeProgress,
    OnNode,
    PendingWork,
    described,
    notify,
)
from flowactor.library.graph_nodes import GraphNode, ReportProgress, fill
from flowactor.library.graph_picture import draw
from flowactor.library.pictures import Picture
from flowactor.workflow import Nursery, Step


class GraphNodeState:
    """The progress of a node."""

    WAITING: Final = 0
    RUNNING: Final = 1
    DONE: Final = 2
    FAILED: Final = 3
    STOPPED: Final = 4
    """Another node failed, or the run was cancelled."""
    names: Final = ("waiting", "running", "done", "failed", "stopped")


class GraphPlan:
    """The nodes of a graph, ready to run.

    Attributes:
        nodes: in order; the first one is the input.
        followers: for each node, the numbers of the nodes that take its result.
        missing: for each node, how many nodes it waits for. Each run counts down its own copy.
        results: the arguments of ``Graph.returns``; a run returns one value if there is one, else a
            tuple.
    """

    def __init__(
        self,
        name: str,
        nodes: Sequence[GraphNode],
        results: tuple[Any, ...],
        on_node: OnNode | None = None,
    ) -> None:
        self.name: Final = name
        self.on_node: Final = on_node
        self.nodes: Final = tuple(nodes)
        self.results: Final = results
        followers: list[list[int]] = [[] for _ in nodes]
        for node in nodes:
            for number in node.after:
                followers[number].append(node.number)
        self.followers: Final = tuple(map(tuple, followers))
        self.missing: Final = tuple(len(node.after) for node in nodes)
        self.first: Final = tuple(node.number for node in nodes if node.number and not node.after)
        """Nodes that need nothing, not even the input."""

    def begin(self) -> "GraphRun":
        """A new run."""
        return GraphRun(self)

    def picture(self, prefix: str = "") -> Picture:
        """The drawing of the graph. ``prefix`` makes the ids of its shapes unique."""
        return draw(self.name, self.nodes, self.results, prefix)


class GraphRun:
    """The values and states of one run of a graph.

    ``values``, ``states`` and ``notes`` are indexed by node number. Node 0 is the graph's input.
    """

    __slots__ = ("_errors", "_missing", "_nursery", "_plan", "notes", "states", "values")

    def __init__(self, plan: GraphPlan) -> None:
        self._plan = plan
        self._missing = list(plan.missing)
        self._nursery: Nursery | None = None
        self.values: list[Any] = [None] * len(plan.nodes)
        self.states = bytearray(len(plan.nodes))
        self.notes: dict[int, str] = {}
        self._errors: list[NodeError] = []

    def __deepcopy__(self, _: object) -> "GraphRun":
        """Queries only read this, so they need no copy of all values."""
        return self

    async def run(self, value: Any) -> Any:
        """Run all nodes and return the results.

        Raises:
            Exception: the error of the first node which failed. Nodes that ran beside it are
                cancelled.
        """
        self.values[0] = value
        self.states[0] = GraphNodeState.DONE
        try:
            async with Branches() as self._nursery:
                for number in (*self._ready_after(0), *self._plan.first):
                    self._nursery.start_soon(self._follow, number)
        finally:
            self._nursery = None
            self.states = self.states.replace(
                bytes([GraphNodeState.RUNNING]), bytes([GraphNodeState.STOPPED])
            )
        results = tuple(fill(result, self.values) for result in self._plan.results)
        return results[0] if len(results) == 1 else results

    async def _follow(self, number: int) -> None:
        """Run a node, then one that waited for it, and so on. Others get branches of their own."""
        nursery = self._nursery
        assert nursery is not None
        while True:
            self.values[number] = await self._perform(self._plan.nodes[number])
            ready = self._ready_after(number)
            if not ready:
                return
            number = ready[0]
            for other in ready[1:]:
                nursery.start_soon(self._follow, other)

    async def _perform(self, node: GraphNode) -> Any:
        """Collect the arguments of a node, call it, and record its state."""
        values = self.values
        number = node.number
        # If every argument is simply a node, ``direct`` has their numbers. Otherwise ``fill``
        # replaces the nodes inside each argument with their values.
        direct = node.direct
        arguments = (
            [fill(argument, values) for argument in node.arguments]
            if direct is None
            else [values[each] for each in direct]
        )
        if not isinstance(node.call, Step):  # a step decodes its own copy
            arguments = [isolated(argument) for argument in arguments]
        if node.reports_progress:
            arguments.insert(0, self._progress_callback(number))
        assert node.call is not None
        self.states[number] = GraphNodeState.RUNNING
        if self._plan.on_node is not None:
            return await self._watched(node, arguments, self._plan.on_node)
        try:
            value = await node.call(*arguments)
        except BaseException as error:
            self._failed(node, error)
            raise
        self.states[number] = GraphNodeState.DONE
        return value

    async def _watched(self, node: GraphNode, arguments: list[Any], on_node: OnNode) -> Any:
        """Call a node, and report its start and its outcome to the ``on_node`` callback."""
        assert node.call is not None
        # If ``reports_progress`` is set, the first argument is the callback from
        # ``_progress_callback``. Skip it.
        first_argument = 1 if node.reports_progress else 0
        given = isolated(arguments[first_argument:])
        await notify(on_node, NodeEvent(node.name, "started", given))
        try:
            value = await node.call(*arguments)
        except Exception as error:
            self._failed(node, error)
            await notify(on_node, NodeEvent(node.name, "failed", given, error=error))
            raise
        except BaseException as error:
            self._failed(node, error)
            raise
        self.states[node.number] = GraphNodeState.DONE
        is_terminal = not self._plan.followers[node.number]
        await notify(on_node, NodeEvent(node.name, "processed", given, is_terminal=is_terminal))
        return value

    def _failed(self, node: GraphNode, error: BaseException) -> None:
        """Record how a node has ended. A cancellation is not listed as an error."""
        is_error = isinstance(error, Exception)
        self.states[node.number] = GraphNodeState.FAILED if is_error else GraphNodeState.STOPPED
        if is_error:
            self._errors.append(NodeError(node.name, described(error), recovered=False))

    def progress(self) -> list[NodeProgress]:
        """The progress of each node."""
        nodes = self._plan.nodes
        return [
            NodeProgress(
                node.name,
                GraphNodeState.names[self.states[node.number]],
                [nodes[number].name for number in node.after],
                self.notes.get(node.number, ""),
            )
            for node in nodes
        ]

    def pending(self) -> list[PendingWork]:
        """The nodes that run, with their arguments."""
        return [
            PendingWork(node.name, [fill(each, self.values) for each in node.arguments], "running")
            for node in self._plan.nodes
            if self.states[node.number] == GraphNodeState.RUNNING
        ]

    def errors(self) -> list[NodeError]:
        """The errors of nodes, the first one first."""
        return self._errors

    def metrics(self) -> dict[str, int]:
        """The number of nodes that have started, are done and have failed."""
        counts = Counter(self.states[1:])
        done, failed = counts[GraphNodeState.DONE], counts[GraphNodeState.FAILED]
        started = done + failed + counts[GraphNodeState.RUNNING] + counts[GraphNodeState.STOPPED]
        return {"started": started, "done": done, "failed": failed}

    def _progress_callback(self, number: int) -> ReportProgress:
        """Return the callback with which a node reports its progress or a handled error."""

        def note(text: str, failed: Exception | None = None, /) -> None:
            self.notes[number] = text
            if failed is not None:
                name = self._plan.nodes[number].name
                self._errors.append(NodeError(name, described(failed), recovered=True))

        return note

    def _ready_after(self, number: int) -> list[int]:
        """Count node ``number`` as finished, and return the nodes that now have all arguments."""
        missing = self._missing
        ready = []
        for follower in self._plan.followers[number]:
            missing[follower] -= 1
            if not missing[follower]:
                ready.append(follower)
        return ready
