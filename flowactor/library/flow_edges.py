"""The return values of nodes, and the edges between nodes."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, Generic, Never, TypeVar, get_args, get_origin

from attrs import field, frozen

from flowactor.errors import ConfigurationError
from flowactor.library.annotations import is_union, union_of

A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C", bound=Mapping[str, Any])
T = TypeVar("T")
B_co = TypeVar("B_co", covariant=True)


class Transition(ABC, Generic[B_co]):
    """The return value of a node: which values to pass on, and how to change the context.

    ``update`` holds the context fields to change, which are merged according to the context's
    rules. To abort, raise an exception.
    """

    update: Mapping[str, object]

    @property
    @abstractmethod
    def passed_on(self) -> list[B_co]:
        """The values that are passed along the edges."""


@frozen
class Next(Transition[B_co]):
    """Pass ``value`` along each outgoing edge. If the node has none, the value becomes an output of
    the flow.
    """

    value: B_co
    update: Mapping[str, object] = field(factory=dict)

    @property
    def passed_on(self) -> list[B_co]:
        return [self.value]


def _listed(values: Iterable[T]) -> list[T]:
    return list(values)


@frozen
class NextAll(Transition[B_co]):
    """Pass on each of ``values``. They are processed concurrently."""

    values: list[B_co] = field(converter=_listed)
    update: Mapping[str, object] = field(factory=dict)

    @property
    def passed_on(self) -> list[B_co]:
        return self.values


@frozen
class Hold(Transition[Never]):
    """Pass nothing on. A flow ends when there are no values left to process."""

    update: Mapping[str, object] = field(factory=dict)

    @property
    def passed_on(self) -> list[Never]:
        return []


# -- edges --------------------------------------------------------------------------------------


class EdgeKind:
    """The kinds of edges."""

    PLAIN: Final = "plain"
    BACK: Final = "back"
    JOIN: Final = "join"
    FALLBACK: Final = "fallback"


@frozen(eq=False)
class Edge(Generic[C]):
    """An edge, made by ``edge``, ``join`` or ``fallback``."""

    source: Callable[..., Any]
    targets: tuple[Callable[..., Any], ...]
    kind: str
    when: Callable[[Any], bool] | None = None


def edge(
    source: Callable[[C, A], Awaitable[Transition[B]]],
    /,
    *targets: Callable[[C, B], Awaitable[Transition[object]]],
    when: Callable[[B], bool] | None = None,
    back: bool = False,
) -> Edge[C]:
    """Pass each value of ``source`` on to all ``targets``.

    Args:
        source: a node.
        targets: other nodes. Each gets the value.
        when: a synchronous predicate. A value takes this edge only if the predicate returns true
            for it.
        back: set this if the edge closes a cycle.
    """
    if not targets:
        raise ConfigurationError(f"edge({source!r}) has no target")
    return Edge(source, targets, EdgeKind.BACK if back else EdgeKind.PLAIN, when)


def join(
    source: Callable[[C, A], Awaitable[Transition[B]]],
    target: Callable[[C, list[B]], Awaitable[Transition[object]]],
    /,
) -> Edge[C]:
    """Collect all values from ``source`` and pass them to ``target`` together, in order, once no
    more can arrive. If several nodes join the same target, it receives the values from all of them.

    A join collects the values of all branches, and in a cycle, each round has its own join. To join
    each branch separately, make the branch a flow and call it with ``task(Branch.call)``.
    """
    return Edge(source, (target,), EdgeKind.JOIN)


def fallback(
    source: Callable[[C, A], Awaitable[Transition[object]]],
    target: Callable[[C, tuple[A, Exception]], Awaitable[Transition[object]]],
    /,
) -> Edge[C]:
    """If ``source`` raises, pass its input and the error on to ``target``. Without this, the flow
    fails.
    """
    return Edge(source, (target,), EdgeKind.FALLBACK)


def emitted_by(hint: Any) -> Any:
    """``T`` for a node annotated ``-> Next[T]`` or ``-> Next[T] | Hold``."""
    if is_union(hint):
        members = [member for member in get_args(hint) if member is not Hold]
        return union_of(*map(emitted_by, members))
    if get_origin(hint) in (Next, NextAll, Transition):
        return get_args(hint)[0]
    return Any
