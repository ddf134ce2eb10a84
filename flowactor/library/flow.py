"""``fa.flows.flow``: the workflow made of nodes and explicit edges."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Generic, TypeVar, cast

from attrs import frozen

from flowactor.library.annotations import generic
from flowactor.library.facts import OnNode, Outcome
from flowactor.library.flow_edges import Edge, Transition
from flowactor.library.flow_plan import FlowPlan
from flowactor.library.flow_run import FlowRun
from flowactor.library.graph_workflow import GraphWorkflow, SourceLine, make_workflow
from flowactor.library.pictures import Picture
from flowactor.workflow import query

A = TypeVar("A")
C = TypeVar("C", bound=Mapping[str, Any])


@frozen(eq=False)
class _DeclaredFlow:
    """Adapts a flow's plan to the ``Declared`` protocol, which ``make_workflow`` expects."""

    plan: FlowPlan

    @property
    def name(self) -> str:
        return self.plan.name

    def begin(self) -> FlowRun:
        return FlowRun(self.plan)

    def picture(self, prefix: str = "") -> Picture:
        return self.plan.picture(prefix)


class FlowWorkflow(GraphWorkflow[A, Outcome[C]], Generic[A, C]):
    """The workflow class of a flow. Use its queries to inspect a run:
    ``run.query(Agent.context)``.
    """

    _graph: FlowRun

    @query
    def context(self) -> C:
        """Return the current shared context."""
        return cast("C", self._graph.context())


def flow(
    name: str,
    start: Callable[[C, A], Awaitable[Transition[object]]],
    /,
    *edges: Edge[C],
    context: C,
    version: int = 1,
    on_node: OnNode | None = None,
) -> type[FlowWorkflow[A, C]]:
    """Build a workflow from nodes and edges.

    Each node gets deep copies of its input and of the context, so it can modify them, and a merge
    rule can work in place. Compare such values with ``==``, not with ``is``. Handles, promises,
    locks, exceptions, functions, enum members, objects without attributes, and objects that Python
    cannot copy are passed unchanged.

    Assign each ready-made node, such as ``task(charge)``, to a name before you use it in edges.

    Args:
        name: the workflow type.
        start: the first node, which receives the run's argument.
        edges: created with ``edge``, ``join`` and ``fallback``.
        context: the initial shared context. Its ``TypedDict`` defines the merge rules.
        version: each run stays on the version it started with. Increase it when you change the
            flow.
        on_node: workflow code that is called when a node has started, was processed, or failed. If
            it raises, the flow fails.

    Raises:
        ConfigurationError: a cycle is not declared, a node cannot be reached, or types do not
            match. The message names the nodes.
    """
    plan = FlowPlan(name, start, edges, context, on_node)
    made = make_workflow(
        _DeclaredFlow(plan),
        version=version,
        defined_at=SourceLine.of_caller(),
        input_type=plan.start.takes,
        result_type=generic(Outcome, plan.context_type),
        signals=plan.signals,
        base=FlowWorkflow,
    )
    return cast("type[FlowWorkflow[A, C]]", made)
