"""Builds the workflow class that runs a graph or a flow."""

import contextvars
import sys
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Final, Generic, Protocol, TypeVar

from attrs import frozen

from flowactor.errors import ConfigurationError, WorkflowMisuse
from flowactor.library.facts import NodeError, NodeProgress, PendingWork
from flowactor.library.pictures import Picture, to_dot, to_mermaid
from flowactor.workflow import must_await, query, signal, wait_condition, workflow

I = TypeVar("I")  # noqa: E741  # as short as the others
R = TypeVar("R")

# The values of the signals that the current run has received but not yet consumed, by signal name.
_SIGNALS: Final[contextvars.ContextVar[dict[str, list[Any]]]] = contextvars.ContextVar(
    "flowactor_graph_signals"
)


class Running(Protocol):
    """A graph or flow while it runs."""

    async def run(self, value: Any, /) -> Any: ...
    def progress(self) -> list[NodeProgress]: ...
    def pending(self) -> list[PendingWork]: ...
    def errors(self) -> list[NodeError]: ...
    def metrics(self) -> dict[str, int]: ...


class Declared(Protocol):
    """A graph or flow as it was declared."""

    @property
    def name(self) -> str: ...
    def begin(self) -> Running: ...
    def picture(self, prefix: str = "") -> Picture: ...


@frozen
class SourceLine:
    """A line of users' code."""

    module: str
    line: int

    @classmethod
    def of_caller(cls) -> "SourceLine":
        """The source line that calls the function which calls this."""
        frame = sys._getframe(2)  # noqa: SLF001  # as collections.namedtuple does
        return cls(str(frame.f_globals.get("__name__", "__main__")), frame.f_lineno)


class GraphWorkflow(Generic[I, R]):
    """A workflow like any other: ``client.start(Checkout.run, order)``. Made by ``Graph.returns``
    and by ``fa.flows.flow``.
    """

    __flowactor_graph__: ClassVar[Declared]
    __flowactor_signals__: ClassVar[Mapping[str, Any]]
    """The types of the signals for which it waits, by name."""

    def __init__(self) -> None:
        self._graph = type(self).__flowactor_graph__.begin()
        self._signals: dict[str, list[Any]] = {name: [] for name in self.__flowactor_signals__}

    async def run(self, input: I, /) -> R:  # noqa: A002  # as users see it in messages
        """Run the graph."""
        _SIGNALS.set(self._signals)
        result: R = await self._graph.run(input)
        return result

    @classmethod
    @must_await
    async def call(cls, input: I, /) -> R:  # noqa: A002
        """Run the graph as a part of the workflow that calls this. In another graph:
        ``g.step(Checkout.call, order)``.
        """
        result: R = await cls.__flowactor_graph__.begin().run(input)
        return result

    @query
    def progress(self) -> list[NodeProgress]:
        """Return the progress of each node, in declaration order."""
        return self._graph.progress()

    @query
    def pending(self) -> list[PendingWork]:
        """Return the values that nodes are processing, and the values waiting at a flow's joins."""
        return self._graph.pending()

    @query
    def errors(self) -> list[NodeError]:
        """Return the errors that nodes raised, oldest first, including errors that a fallback
        handled.
        """
        return self._graph.errors()

    @query
    def metrics(self) -> dict[str, int]:
        """Count how many times nodes have ``started``, are ``done`` and have ``failed``."""
        return self._graph.metrics()

    @classmethod
    def mermaid(cls) -> str:
        """Draw the graph as a Mermaid flowchart. The output is deterministic."""
        return to_mermaid(cls.__flowactor_graph__.picture())

    @classmethod
    def dot(cls) -> str:
        """Draw the graph in Graphviz's DOT language. The output is deterministic."""
        return to_dot(cls.__flowactor_graph__.picture())


async def receive(name: str) -> Any:
    """Wait for the next signal ``name`` of the run, and return its value."""
    signals = _SIGNALS.get(None)
    if signals is None or name not in signals:
        raise WorkflowMisuse(
            f"a graph that waits for the signal {name!r} cannot be called by a workflow that does "
            "not have it: start it as a run of its own"
        )
    received = signals[name]
    await wait_condition(lambda: received)
    return received.pop(0)


def make_workflow(
    declared: Declared,
    *,
    version: int,
    defined_at: SourceLine,
    input_type: Any,
    result_type: Any,
    signals: Mapping[str, Any],
    base: type[GraphWorkflow[Any, Any]] = GraphWorkflow,
) -> type[GraphWorkflow[Any, Any]]:
    """The workflow class of a graph.

    Args:
        declared: the graph.
        version: see ``fa.workflow``.
        defined_at: where it is defined.
        input_type: the type of the argument of ``run``.
        result_type: the type of its result.
        signals: the types of the signals for which it waits, by name.
        base: the class with its queries.

    Raises:
        ConfigurationError: the name or the version is invalid.
    """
    name = declared.name

    async def run(self: GraphWorkflow[Any, Any], input: Any) -> Any:  # noqa: A002
        return await GraphWorkflow.run(self, input)

    run.__annotations__ = {"input": input_type, "return": result_type}
    run.__qualname__, run.__module__ = f"{name}.run", defined_at.module
    # Histories name the source line that asked for a step. For a graph that is its definition.
    run.__code__ = run.__code__.replace(
        co_qualname=run.__qualname__, co_firstlineno=defined_at.line
    )
    namespace: dict[str, Any] = {
        "__module__": defined_at.module,
        "__doc__": f"The graph {name}.",
        "__flowactor_graph__": declared,
        "__flowactor_signals__": dict(signals),
        "run": run,
    }
    for signal_name, kind in signals.items():
        if hasattr(base, signal_name) or signal_name in namespace:
            raise ConfigurationError(f"{name}: a signal cannot have the name {signal_name!r}")
        namespace[signal_name] = signal(name=signal_name)(_receiver(signal_name, kind))
    made: type[GraphWorkflow[Any, Any]] = type(name, (base,), namespace)
    return workflow(version=version, name=name)(made)


def _receiver(name: str, kind: Any) -> Callable[..., None]:
    """Create a signal handler that queues values of the type ``kind`` for ``receive``."""

    def receiver(self: GraphWorkflow[Any, Any], value: Any) -> None:
        self._signals[name].append(value)

    receiver.__name__ = name
    receiver.__annotations__ = {"value": kind, "return": None}
    return receiver
