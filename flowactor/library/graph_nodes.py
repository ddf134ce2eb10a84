"""The nodes of a graph: what they call, what they wait for, and how they are drawn.

A graph is built once, at import, and all its runs share it::

    stock = g.step(reserve, g.input)
    g.step(charge, [stock], 5)

Each line adds a ``GraphNode``, and returns a ``NodeValue`` as a placeholder for its result. A run
keeps the real results in a list, by node number. Once ``reserve`` has finished, ``fill`` replaces
the placeholder in ``[stock]``, and the run awaits the second node's ``call``.
"""

import copy
import dataclasses
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NoReturn, Protocol

from attrs import field, fields, frozen, has

from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.library.annotations import name_of
from flowactor.library.branches import Branches
from flowactor.library.copies import isolated
from flowactor.library.pictures import Form
from flowactor.workflow import worded


class ReportProgress(Protocol):
    """Sets a node's progress note, such as "3 of 10". ``failed`` is a handled error."""

    def __call__(self, note: str, failed: Exception | None = None, /) -> None: ...


@frozen
class Way:
    """A function that a node may call, with the label of the arrow that leads there."""

    label: str
    function: Callable[..., Any]
    on_failure: bool = False


@frozen(eq=False)
class GraphNode:
    """A node of a graph.

    Attributes:
        number: its index in the graph; arguments come from lower ones.
        name: unique in the graph.
        form: its shape in diagrams.
        function: the function that was given to ``Graph.step``. ``call`` is the same function, or
            a wrapper that adds the fallback.
        call: called with ``ReportProgress`` first if ``reports_progress``, then with the arguments.
        arguments: values, some of which are or contain a ``NodeValue``.
        after: the numbers of the nodes in the arguments, in order, each once.
        result: the type of its value.
        ways: the functions between which it decides; none if it calls a single one.
    """

    number: int
    name: str
    form: Form
    call: Callable[..., Awaitable[Any]] | None = None
    arguments: tuple[Any, ...] = ()
    result: Any = Any
    reports_progress: bool = False
    ways: tuple[Way, ...] = ()
    function: Callable[..., Any] | None = None
    after: tuple[int, ...] = field(init=False)
    direct: tuple[int, ...] | None = field(init=False)
    """The numbers of the arguments, if each is the value of a node. A run then skips ``fill``."""

    @after.default
    def _after(self) -> tuple[int, ...]:
        return tuple(dict.fromkeys(node_of(value).number for value in nodes_in(self.arguments)))

    @direct.default
    def _direct(self) -> tuple[int, ...] | None:
        if all(type(argument) is NodeValue for argument in self.arguments):
            return tuple(node_of(argument).number for argument in self.arguments)
        return None


class NodeValue:
    """Stands for the value that a node will have in each run. It can only be passed on."""

    __slots__ = ("_flowactor_graph", "_flowactor_node")

    def __init__(self, graph: object, node: GraphNode) -> None:
        self._flowactor_graph = graph
        self._flowactor_node = node

    def __repr__(self) -> str:
        return f"<node {self._flowactor_node.name}>"

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        _refuse(self, f".{name}")

    def __format__(self, _spec: str) -> NoReturn:
        _refuse(self, f" {worded('in a string')}")

    __hash__ = object.__hash__


def _refuse(value: NodeValue, what: str) -> NoReturn:
    name = value._flowactor_node.name  # noqa: SLF001  # one module, one owner
    raise ConfigurationError(
        f"{name}{what}: the node {name} has a value only when the graph runs. Pass it on to a "
        "function, or decide with choose"
    )


def _refusing(what: str) -> Callable[..., NoReturn]:
    """Return a special method for ``NodeValue`` that raises. ``what`` describes the misuse."""

    def refuse(self: NodeValue, *_: object) -> NoReturn:
        _refuse(self, what)

    return refuse


_USES: Final = {
    "__bool__": " as a condition",
    "__iter__": " in a loop",
    "__len__": " in len()",
    "__getitem__": "[...]",
    "__contains__": " with 'in'",
    "__call__": "(...)",
    "__await__": " with await",
    "__int__": " as a number",
    "__float__": " as a number",
    "__index__": " as a number",
    "__neg__": " with -",
    "__enter__": " in a with block",
    **{f"__{name}__": " in a comparison" for name in ("eq", "ne", "lt", "le", "gt", "ge")},
    **{
        f"__{side}{name}__": " in a calculation"
        for side in ("", "r")
        for name in ("add", "sub", "mul", "truediv", "floordiv", "mod", "pow", "and", "or", "xor")
    },
}
"""Uses of a value that can only be mistakes when the graph is built."""
for _name, _what in _USES.items():
    setattr(NodeValue, _name, _refusing(_what))


def node_of(value: NodeValue) -> GraphNode:
    return value._flowactor_node  # noqa: SLF001  # one module, one owner


def graph_of(value: NodeValue) -> object:
    return value._flowactor_graph  # noqa: SLF001  # one module, one owner


def nodes_in(argument: Any) -> Iterator[NodeValue]:
    """The nodes in an argument: itself, or inside lists, tuples and the values of dictionaries."""
    if type(argument) is NodeValue:
        yield argument
    elif type(argument) in (list, tuple):
        for item in argument:
            yield from nodes_in(item)
    elif type(argument) is dict:
        for item in argument.values():
            yield from nodes_in(item)


def check_hidden(argument: Any, where: str) -> None:
    """Check that there are no nodes where no run would replace them by their values.

    Raises:
        ConfigurationError: an object, a set or a key contains one.
    """
    kind = type(argument)
    if kind is NodeValue:
        return
    if kind in (list, tuple, dict):
        for item in argument.values() if kind is dict else argument:
            check_hidden(item, where)
        hidden = list(argument) if kind is dict else []
    else:
        hidden = _contents(argument)
    seen = set[int]()  # objects may refer to each other
    for item in hidden:  # the list grows during the loop
        if type(item) is NodeValue:
            name = node_of(item).name
            raise ConfigurationError(
                f"{where}: the node {name} is inside {kind.__name__}(...), which is made before "
                f"there is a value: make it in a function that gets {name}"
            )
        if id(item) not in seen:
            seen.add(id(item))
            hidden.extend(_contents(item))


def _contents(value: Any) -> list[Any]:
    """The items of a container, or the fields of an object."""
    kind = type(value)
    if isinstance(value, dict):
        return [*value, *value.values()]
    if isinstance(value, list | tuple | set | frozenset):
        return list(value)
    if has(kind):
        return [getattr(value, each.name, None) for each in fields(kind)]
    if dataclasses.is_dataclass(kind):
        return [getattr(value, each.name, None) for each in dataclasses.fields(kind)]
    return []


def fill(argument: Any, values: Sequence[Any]) -> Any:
    """The argument with the values of its nodes. Containers and objects are new for each call, as
    all runs share the graph's originals, and a function may change what it gets.
    """
    kind = type(argument)
    if kind is NodeValue:
        return values[node_of(argument).number]
    if kind is list:
        return [fill(item, values) for item in argument]
    if kind is tuple:
        return tuple(fill(item, values) for item in argument)
    if kind is dict:
        return {key: fill(item, values) for key, item in argument.items()}
    return copy.deepcopy(argument) if has(kind) or dataclasses.is_dataclass(kind) else argument


# -- what nodes do ------------------------------------------------------------------------------


def choose(
    name: str,
    key: Callable[..., Any],
    cases: Mapping[Any, Callable[..., Awaitable[Any]]],
    otherwise: Callable[..., Awaitable[Any]] | None,
) -> Callable[..., Awaitable[Any]]:
    """Call the function of the case that ``key`` returns."""

    async def call(report_progress: ReportProgress, *args: Any) -> Any:
        case_key = key(*args)
        chosen = cases.get(case_key, otherwise)
        if chosen is None:
            listed = ", ".join(map(repr, cases))
            raise InvalidInput(
                f"{name} returned {case_key!r:.80}{worded(', but the cases are')}: {listed}"
            )
        report_progress(name_of(chosen))
        return await chosen(*args)

    return call


def recover(
    function: Callable[..., Awaitable[Any]], fallback: Callable[..., Awaitable[Any]]
) -> Callable[..., Awaitable[Any]]:
    """Call ``function``, and if it raises, ``fallback`` with the same arguments and the error."""

    async def call(report_progress: ReportProgress, *args: Any) -> Any:
        try:
            return await function(*map(isolated, args))
        except Exception as error:  # noqa: BLE001  # the fallback gets whatever it is
            failed = error
        try:
            report_progress(name_of(fallback), failed)
            return await fallback(*args, failed)
        finally:
            del failed  # its traceback refers to this frame

    return call


def call_each(
    function: Callable[[Any], Awaitable[Any]], limit: int | None
) -> Callable[..., Awaitable[list[Any]]]:
    """Call ``function`` for each item, ``limit`` at once, and return the results in order."""

    async def call(report_progress: ReportProgress, items: Iterable[Any]) -> list[Any]:
        waiting = list(items)
        results: list[Any] = [None] * len(waiting)
        report_progress(f"0 of {len(waiting)}")
        # All branches share this iterator, so each takes the next item as soon as it is free.
        numbered = iter(enumerate(waiting))
        done = 0

        async def work() -> None:
            nonlocal done
            for index, item in numbered:
                results[index] = await function(isolated(item))
                done += 1
                report_progress(f"{done} of {len(waiting)}")

        async with Branches() as nursery:
            for _ in range(min(limit or len(waiting), len(waiting))):
                nursery.start_soon(work)
        return results

    return call
