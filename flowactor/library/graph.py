"""``fa.Graph``: functions whose arguments are the edges.

While a graph is being defined, a node is a ``NodeValue`` that can only be passed on. Any other use,
such as ``if stock:``, raises at import. Arguments come from earlier nodes, so a graph has no
cycles. A decision always has a value, so nothing can wait for a skipped node.
"""

import enum
import typing
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Generic, Literal, TypeVar, TypeVarTuple, overload

from flowactor.errors import ConfigurationError
from flowactor.library.annotations import (
    add_signals,
    check_async,
    check_call,
    fits,
    is_async,
    name_of,
    result_type,
    shown,
    union_of,
)
from flowactor.library.facts import OnNode
from flowactor.library.graph_nodes import (
    GraphNode,
    NodeValue,
    Way,
    call_each,
    check_hidden,
    choose,
    graph_of,
    node_of,
    nodes_in,
    recover,
)
from flowactor.library.graph_run import GraphPlan
from flowactor.library.graph_workflow import GraphWorkflow, SourceLine, make_workflow, receive
from flowactor.library.pictures import Form
from flowactor.workflow import worded

I = TypeVar("I")  # noqa: E741  # as short as the others
K = TypeVar("K")
R = TypeVar("R")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")


class Graph(Generic[I]):
    """A workflow declared as a graph. Build it at module level::

        g = fa.Graph("checkout", Order)
        stock = g.step(reserve, g.input)
        Checkout = g.returns(g.step(charge, g.input, stock))

    A node is a function: a step, or async workflow code, which may wait for days. Its arguments
    define its edges, and it starts as soon as all of them are available. Each method returns a node
    as a placeholder for the result, and type checkers see it as the result's type. You can only
    pass a node as an argument; any other use, such as ``if stock:``, raises ``ConfigurationError``.

    A node gets deep copies of its arguments, as in ``flows.flow``. A node that is never used raises
    ``ConfigurationError``.

    Args:
        name: the workflow type.
        input: the type of the argument of each run.
        version: each run stays on the version it started with. Increase it when you change the
            graph.
        on_node: workflow code that is called when a node has started, was processed, or failed. If
            it raises, the run fails.

    Attributes:
        input: the argument of a run.
    """

    input: I

    def __init__(
        self,
        name: str,
        input: type[I],  # noqa: A002
        *,
        version: int = 1,
        on_node: OnNode | None = None,
    ) -> None:
        self.name: Final = name
        self._on_node: Final = on_node
        self._version: Final = version
        self._input_type: Final[Any] = input
        self._nodes: Final[list[GraphNode]] = []
        # How often each name was used. A repeated name gets a number, as in "charge 2".
        self._names: Final[dict[str, int]] = {}
        self._signals: Final[dict[str, Any]] = {}
        self._is_complete = False
        self.input = self._add("input", Form.EDGE, result=input)

    def __repr__(self) -> str:
        return f"<graph {self.name}, whose workflow is the result of returns()>"

    # -- nodes ----------------------------------------------------------------------------------

    def step(
        self,
        function: Callable[[*Ts], Awaitable[R]],
        /,
        *args: *Ts,
        fallback: Callable[[*Ts, Exception], Awaitable[R]] | None = None,
    ) -> R:
        """Call ``function`` as soon as its arguments are available.

        Args:
            function: a step, async workflow code, or ``call`` of another graph.
            args: nodes, values, or lists, tuples and dictionaries of them.
            fallback: called if ``function`` raises, with the same arguments and the error.

        Raises:
            ConfigurationError: the function does not accept these arguments.
        """
        result = self._check(function, args)
        if fallback is None:
            value: R = self._add(
                name_of(function), Form.BOX, function, args, result, function=function
            )
            return value
        fallback_result = self._check(fallback, args, Exception)
        recovered: R = self._add(
            name_of(function),
            Form.BOX,
            recover(function, fallback),
            args,
            union_of(result, fallback_result),
            reports_progress=True,
            ways=(Way("", fallback, on_failure=True),),
            function=function,
        )
        return recovered

    def choose(
        self,
        condition: Callable[[*Ts], bool],
        /,
        *args: *Ts,
        then: Callable[[*Ts], Awaitable[R]],
        otherwise: Callable[[*Ts], Awaitable[R]],
    ) -> R:
        """Call one of two functions, depending on ``condition``. The condition is a synchronous
        function that runs as workflow code, and both functions receive the same arguments as it
        does.
        """
        cases: dict[Any, Callable[..., Awaitable[Any]]] = {True: then, False: otherwise}
        chosen: R = self._choice(
            condition, lambda *given: bool(condition(*given)), args, cases, None, ("yes", "no")
        )
        return chosen

    def match(
        self,
        value: Callable[[*Ts], K],
        /,
        *args: *Ts,
        cases: Mapping[K, Callable[[*Ts], Awaitable[R]]],
        otherwise: Callable[[*Ts], Awaitable[R]] | None = None,
    ) -> R:
        """Call the function for the case that ``value`` returns, or ``otherwise`` if no case
        matches. ``value`` is a synchronous function that runs as workflow code, and every case
        receives the same arguments as it does.

        Raises:
            ConfigurationError: ``value`` returns an enum, and a member has no case.
        """
        name = name_of(value)
        missing = [] if otherwise else [key for key in _keys_of(value) if key not in cases]
        if missing:
            listed = ", ".join(map(_key_name, missing))
            raise ConfigurationError(f"{self.name}: {name} has no case for {listed}")
        labels = tuple(map(_key_name, cases))
        chosen: R = self._choice(value, value, args, cases, otherwise, labels)
        return chosen

    def map(
        self,
        function: Callable[[T], Awaitable[R]],
        items: Iterable[T],
        /,
        *,
        limit: int | None = None,
    ) -> list[R]:
        """Call ``function`` for each item, at most ``limit`` at once. The results are in order."""
        if limit is not None and (type(limit) is not int or limit < 1):
            raise ConfigurationError(
                f"{self.name}: limit is {limit!r}, {worded('but it must be')} a positive integer"
            )
        given = self._type_of(items)
        if not fits(given, Iterable):
            raise ConfigurationError(
                f"{self.name}: map needs a list, but {self._names_in(items)} is {shown(given)}"
            )
        type_arguments = typing.get_args(given) if typing.get_origin(given) else ()
        element = type_arguments[0] if type_arguments else Any
        result: Any = self._check_types(
            function, [element], [f"an item of {self._names_in(items)}"]
        )
        call = call_each(function, limit)
        mapped: list[R] = self._add(
            name_of(function),
            Form.MANY,
            call,
            (items,),
            list[result],
            reports_progress=True,
        )
        return mapped

    def signal(self, name: str, type: type[T], /) -> T:  # noqa: A002  # as in fa.variable
        """Wait until somebody sends the signal: ``await run.signal("approve", decision)``."""
        if name in self._signals:
            raise ConfigurationError(f"{self.name}: the signal {name!r} already has a node")
        self._signals[name] = type

        async def wait() -> Any:
            return await receive(name)

        value: T = self._add(name, Form.WAIT, wait, (), type)
        return value

    # -- the end --------------------------------------------------------------------------------

    @overload
    def returns(self, value: R, /) -> type[GraphWorkflow[I, R]]: ...
    @overload
    def returns(self, *values: *Ts) -> type[GraphWorkflow[I, tuple[*Ts]]]: ...
    def returns(  # type: ignore[misc]  # mypy compares *Ts with *Any argument by argument
        self, *values: Any
    ) -> type[GraphWorkflow[Any, Any]]:
        """Finish the definition and return the workflow class. The workflow's result is the given
        value, or a tuple if you give several.

        Raises:
            ConfigurationError: the graph has no nodes, or a node's result is never used.
        """
        self._check_open()
        self._check_owned(values)
        # Node 0 is the input, which every graph has.
        if not values or len(self._nodes) == 1:
            raise ConfigurationError(f"{self.name} has no nodes")
        self._check_reached(values)
        types = [self._type_of(value) for value in values]
        result = types[0] if len(types) == 1 else tuple[tuple(types)]  # type: ignore[misc]
        made = make_workflow(
            GraphPlan(self.name, self._nodes, values, self._on_node),
            version=self._version,
            defined_at=SourceLine.of_caller(),
            input_type=self._input_type,
            result_type=result,
            signals=self._signals,
        )
        self._is_complete = True
        return made

    def _check_reached(self, values: Sequence[Any]) -> None:
        """Check that each node leads to a result."""
        reached = {node_of(value).number for value in nodes_in(tuple(values))}
        # ``after`` has the numbers of a node's arguments, which are lower, so one pass is enough.
        for node in reversed(self._nodes):
            if node.number in reached:
                reached.update(node.after)
        unused = [node.name for node in self._nodes[1:] if node.number not in reached]
        if unused:
            raise ConfigurationError(
                f"{self.name}: nothing uses {', '.join(unused)}: pass it on, or return it"
            )

    # -- checks ---------------------------------------------------------------------------------

    def _add(
        self,
        name: str,
        form: Form,
        call: Callable[..., Awaitable[Any]] | None = None,
        arguments: tuple[Any, ...] = (),
        result: Any = Any,
        *,
        reports_progress: bool = False,
        ways: tuple[Way, ...] = (),
        function: Callable[..., Any] | None = None,
    ) -> Any:
        """Append a node, and return the placeholder for its value.

        A run awaits ``call``, which first gets a callback for progress notes if it
        ``reports_progress``. ``form`` is the node's shape in diagrams, ``result`` is its type, and
        ``ways`` are the functions that it may branch to.
        """
        self._check_open()
        self._check_owned(arguments)
        count = self._names[name] = self._names.get(name, 0) + 1
        unique = name if count == 1 else f"{name} {count}"
        node = GraphNode(
            len(self._nodes),
            unique,
            form,
            call,
            arguments,
            result,
            reports_progress,
            ways,
            function,
        )
        self._nodes.append(node)
        return NodeValue(self, node)

    def _choice(
        self,
        shown: Callable[..., Any],
        key: Callable[..., Any],
        args: tuple[Any, ...],
        cases: Mapping[Any, Callable[..., Awaitable[Any]]],
        otherwise: Callable[..., Awaitable[Any]] | None,
        labels: tuple[str, ...],
    ) -> Any:
        """Add a node that calls the case which ``key`` returns. ``shown`` is the user's function
        behind ``key``, which gives the node its name.
        """
        name = name_of(shown)
        if is_async(shown):
            raise ConfigurationError(f"{self.name}: {name} must not be async: write 'def {name}'")
        self._check_types(shown, *self._described(args), wants_async=False)
        ways = [
            Way(label, function) for label, function in zip(labels, cases.values(), strict=True)
        ]
        if otherwise is not None:
            ways.append(Way("otherwise", otherwise))
        results = [self._check(way.function, args) for way in ways]
        call = choose(name, key, dict(cases), otherwise)
        return self._add(
            name,
            Form.CHOICE,
            call,
            args,
            union_of(*results),
            reports_progress=True,
            ways=tuple(ways),
        )

    def _check(self, function: Callable[..., Any], args: tuple[Any, ...], *more: Any) -> Any:
        """Check that a function accepts ``args``, and return the type of its result. For a
        fallback, ``more`` has the type of the error that follows the arguments.
        """
        types, names = self._described(args)
        return self._check_types(function, [*types, *more], [*names, *("the error" for _ in more)])

    def _described(self, args: tuple[Any, ...]) -> tuple[list[Any], list[str]]:
        """Return the types of the arguments, and their names for error messages."""
        return [self._type_of(arg) for arg in args], [self._names_in(arg) for arg in args]

    def _check_types(
        self,
        function: Callable[..., Any],
        types: Sequence[Any],
        names: Sequence[str],
        *,
        wants_async: bool = True,
    ) -> Any:
        """Check a call, register the signals of a nested graph, and return the result's type."""
        if wants_async:
            check_async(function, self.name)
        check_call(function, types, self.name, names)
        add_signals(self._signals, function, self.name)
        return result_type(function)

    def _type_of(self, argument: Any) -> Any:
        """The type that an argument will have in a run. ``Any`` for a container of nodes."""
        if type(argument) is NodeValue:
            return node_of(argument).result
        return Any if any(True for _ in nodes_in(argument)) else type(argument)

    def _names_in(self, argument: Any) -> str:
        names = [node_of(value).name for value in nodes_in(argument)]
        return " and ".join(names) or f"{argument!r:.40}"

    def _check_owned(self, arguments: tuple[Any, ...]) -> None:
        """Check that the nodes in the arguments belong to this graph, and are not hidden inside
        objects, where a run would not replace them with their values.
        """
        for argument in arguments:
            check_hidden(argument, self.name)
        for value in nodes_in(arguments):
            if graph_of(value) is not self:
                raise ConfigurationError(
                    f"{self.name} has no node {node_of(value).name}: it belongs to another graph"
                )

    def _check_open(self) -> None:
        if self._is_complete:
            raise ConfigurationError(f"{self.name} is complete: returns was called")


def _keys_of(value: Callable[..., Any]) -> tuple[Any, ...]:
    """All values that the function can return, if its type tells."""
    returned = result_type(value)
    if typing.get_origin(returned) is Literal:
        return typing.get_args(returned)
    if isinstance(returned, type) and issubclass(returned, enum.Enum):
        return tuple(returned)
    return (True, False) if returned is bool else ()


def _key_name(key: Any) -> str:
    return key.name if isinstance(key, enum.Enum) else str(key)
