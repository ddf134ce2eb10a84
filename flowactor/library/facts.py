"""Progress reports for the nodes of a graph or flow."""

from collections.abc import Awaitable, Callable
from typing import Any, Generic, Literal, TypeVar

from attrs import field, frozen

C = TypeVar("C")


@frozen
class Outcome(Generic[C]):
    """The result of a flow.

    Attributes:
        context: the shared context at the end.
        outputs: the values emitted by nodes that have no outgoing edges, in order.
    """

    context: C
    outputs: list[Any]


@frozen
class NodeProgress:
    """The progress of one node in a graph or flow.

    Attributes:
        name: the name of the node.
        state: ``"waiting"``, ``"running"``, ``"done"``, ``"failed"`` or ``"stopped"``.
        after: the nodes from which it receives values.
        note: the decision that the node made, or how many items it has finished.
    """

    name: str
    state: str
    after: list[str] = field(factory=list)
    note: str = ""


@frozen
class NodeEvent:
    """The event passed to the ``on_node`` callback of a graph or flow.

    Attributes:
        node: the name of the node.
        kind: ``"started"``, ``"processed"`` or ``"failed"``.
        value: the input of the node; in a graph, the list of its arguments.
        is_terminal: True if the node was processed and nothing follows it.
        error: why it failed.
    """

    node: str
    kind: Literal["started", "processed", "failed"]
    value: Any
    is_terminal: bool = False
    error: Exception | None = None


OnNode = Callable[[NodeEvent], Awaitable[None] | None]


async def notify(on_node: OnNode, event: NodeEvent) -> None:
    """Call the callback of a graph or flow."""
    answer = on_node(event)
    if isinstance(answer, Awaitable):
        await answer


def described(error: BaseException) -> str:
    """An error in one line."""
    return f"{type(error).__name__}: {error}"


@frozen
class PendingWork:
    """A value that a node is processing, or that is waiting at a join for the other values."""

    node: str
    value: Any
    state: Literal["running", "waiting"]


@frozen
class NodeError:
    """An error raised by a node. ``recovered`` is True if a fallback handled it."""

    node: str
    error: str
    recovered: bool
