"""Checks the type hints of a graph's or a flow's functions when their module is imported.

These checks help users who do not run a type checker. They reject only connections that certainly
cannot work, such as passing a ``str`` to a function that takes an ``int``.
"""

import collections.abc
import functools
import inspect
import types
import typing
from collections.abc import Awaitable, Coroutine, Hashable, Mapping, Sequence
from typing import Any, Final

from flowactor._support.lazy_annotations import read_signature
from flowactor.errors import ConfigurationError
from flowactor.library.graph_workflow import GraphWorkflow
from flowactor.workflow import Step, worded

_AWAITABLES: Final = (Awaitable, Coroutine, collections.abc.Awaitable, collections.abc.Coroutine)
_WIDER: Final[dict[Any, tuple[type, ...]]] = {float: (int,), complex: (int, float)}
"""The types that a type checker accepts although they are not subclasses."""


def graph_called_by(function: Any) -> type[GraphWorkflow[Any, Any]] | None:
    """``Checkout`` if the function is ``Checkout.call``, or a decorator wraps that."""
    function = inspect.unwrap(function, stop=_is_graph_method)
    is_call = _is_graph_method(function) and function.__func__ is GraphWorkflow.call.__func__  # type: ignore[attr-defined]
    return function.__self__ if is_call else None


def _is_graph_method(function: Any) -> bool:
    owner = getattr(function, "__self__", None)
    return isinstance(owner, type) and issubclass(owner, GraphWorkflow)


def add_signals(known: dict[str, Any], function: Any, where: str) -> None:
    """Add the signals for which ``function`` waits, if it runs another graph or flow.

    Raises:
        ConfigurationError: one is known with another type.
    """
    graph = graph_called_by(function)
    if graph is None:
        return
    for name, kind in graph.__flowactor_signals__.items():
        if known.setdefault(name, kind) != kind:
            raise ConfigurationError(
                f"{where}: the signal {name!r} is {shown(known[name])}, but {graph.__name__}"
                f" expects {shown(kind)}"
            )


def plain_function(function: Any) -> Any:
    """The function that a step, a ``partial`` or a decorator wraps."""
    while True:
        graph = graph_called_by(function)
        if graph is not None:
            return types.MethodType(graph.run, graph)
        if isinstance(function, Step):
            function = function.function
        elif isinstance(function, functools.partial):
            function = function.func
        else:
            return inspect.unwrap(function)


def name_of(function: Any) -> str:
    """The name of a function as people know it."""
    if isinstance(function, Step):
        return function.name
    graph = graph_called_by(function)
    if graph is not None:
        return graph.__name__
    inner = plain_function(function)
    return getattr(inner, "__name__", None) or type(inner).__name__


def is_async(function: Any) -> bool:
    """True if a call returns something to await, as far as one can tell."""
    if isinstance(function, Step) or inspect.iscoroutinefunction(function):
        return True
    inner = plain_function(function)
    if not callable(inner):
        return False
    call = inspect.unwrap(type(inner).__call__)  # of an object with an async ``__call__``
    if inspect.iscoroutinefunction(inner) or inspect.iscoroutinefunction(call):
        return True
    return typing.get_origin(hints_of(inner).get("return")) in _AWAITABLES


def check_async(function: Any, where: str = "") -> None:
    """Check that the function of a node is one that can be awaited.

    Raises:
        ConfigurationError: it is not async, or was called already.
    """
    start = f"{where}: " if where else ""
    if inspect.iscoroutine(function):
        name = function.__name__
        function.close()  # or Python warns that it was never awaited
        raise ConfigurationError(f"{start}pass the function {name}, not a call of it")
    if not callable(function):
        raise ConfigurationError(f"{start}{function!r:.80} {worded('is not a function')}")
    if not is_async(function):
        name = name_of(function)
        raise ConfigurationError(
            f"{start}{name} is not async: write 'async def {name}', or make it a step"
        )


def hints_of(function: Any) -> Mapping[str, Any]:
    """The resolved type hints.

    Raises:
        ConfigurationError: a hint names a type that does not exist yet.
    """
    return _hints_of(function) if isinstance(function, Hashable) else _find_hints(function)


def _find_hints(function: Any) -> Mapping[str, Any]:
    target = function if inspect.isroutine(function) else getattr(function, "__call__", function)  # noqa: B004
    try:
        return typing.get_type_hints(target, include_extras=True)
    except NameError as error:
        raise ConfigurationError(
            f"{name_of(function)}: {error}; define the types of a node above it, at the top of a "
            "module"
        ) from error
    except TypeError:
        return {}


def _find_signature(function: Any) -> inspect.Signature | None:
    try:
        return read_signature(function)
    except (TypeError, ValueError):
        return None


_hints_of: Final = functools.lru_cache(maxsize=1024)(_find_hints)
_signature_of: Final = functools.lru_cache(maxsize=1024)(_find_signature)
"""Both are kept because a graph may have thousands of nodes with the same function."""


def signature_of(function: Any) -> inspect.Signature | None:
    """The parameters that are left for a call. A ``partial`` has given some of them already."""
    if isinstance(function, functools.partial):
        return _find_signature(function)
    inner = plain_function(function)
    return _signature_of(inner) if isinstance(inner, Hashable) else _find_signature(inner)


def result_type(function: Any) -> Any:
    """The type of the awaited result."""
    hint = hints_of(plain_function(function)).get("return", Any)
    if typing.get_origin(hint) in _AWAITABLES:
        return typing.get_args(hint)[-1]
    return hint


def parameter_type(function: Any, index: int) -> Any:
    """The type of the parameter at this position."""
    inner = plain_function(function)
    signature = signature_of(function)
    names = list(signature.parameters) if signature is not None else []
    return hints_of(inner).get(names[index], Any) if index < len(names) else Any


def check_call(function: Any, given: Sequence[Any], where: str, names: Sequence[str]) -> None:
    """Check that ``function`` can be called with arguments of the types ``given``.

    Args:
        function: the function of a node.
        given: the types of the arguments.
        where: names the node in error messages.
        names: names the arguments in error messages.

    Raises:
        ConfigurationError: there are too many or too few, or one has another type.
    """
    inner = plain_function(function)
    signature = signature_of(function)
    if signature is None:
        return
    try:
        # Bind the positions instead of values, to learn which parameter gets which argument.
        bound = signature.bind(*range(len(given)))
    except TypeError as error:
        raise ConfigurationError(f"{where}: {name_of(function)}{signature}: {error}") from None
    hints = hints_of(inner)
    for parameter, index in bound.arguments.items():
        wanted = hints.get(parameter, Any)
        # A ``*args`` parameter has a tuple of positions, and is not checked.
        if type(index) is int and not fits(given[index], wanted):
            raise ConfigurationError(
                f"{where}: {name_of(function)} wants {parameter}: {shown(wanted)}, but "
                f"{names[index]} is {shown(given[index])}"
            )


def shown(hint: Any) -> str:
    """A type as one writes it, without its modules."""
    if isinstance(hint, type) and not typing.get_args(hint):
        return hint.__name__
    arguments = typing.get_args(hint)
    if is_union(hint):
        return " | ".join(shown(member) for member in arguments)
    origin = typing.get_origin(hint)
    if origin is typing.Annotated:
        return shown(arguments[0])
    if isinstance(origin, type) and arguments:
        return f"{origin.__name__}[{', '.join(shown(each) for each in arguments)}]"
    return "..." if hint is Ellipsis else str(hint).removeprefix("typing.")


def generic(origin: Any, *arguments: Any) -> Any:
    """``origin[arguments]``, for types that are known only at run time."""
    return origin[arguments if len(arguments) > 1 else arguments[0]]


def union_of(*hints: Any) -> Any:
    """The type of a value that has one of these types."""
    different = list(dict.fromkeys(hints))
    return Any if Any in different else typing.Union[tuple(different)]  # noqa: UP007


def is_union(hint: Any) -> bool:
    return typing.get_origin(hint) is typing.Union or isinstance(hint, types.UnionType)


def fits(given: Any, wanted: Any) -> bool:
    """False if a value of type ``given`` can never be used as a ``wanted``. True if in doubt.

    For example, ``int | None`` fits ``int``, but ``list[str]`` does not fit ``list[int]``.
    """
    if given is wanted:
        return True
    given, wanted = _bare(given), _bare(wanted)
    if given is Any or wanted is Any or wanted is object:
        return True
    if is_union(given):
        return any(fits(member, wanted) for member in typing.get_args(given))
    if is_union(wanted):
        return any(fits(given, member) for member in typing.get_args(wanted))
    given_class = typing.get_origin(given) or given
    wanted_class = typing.get_origin(wanted) or wanted
    if not (isinstance(given_class, type) and isinstance(wanted_class, type)):
        return True
    if _is_structural(given_class, wanted_class):
        return True
    if not _is_subclass(given_class, wanted_class):
        return given_class in _WIDER.get(wanted_class, ())
    given_args, wanted_args = typing.get_args(given), typing.get_args(wanted)
    if (
        given_class is not wanted_class
        or len(given_args) != len(wanted_args)
        or Ellipsis in (*given_args, *wanted_args)
    ):
        return True
    return all(fits(one, other) for one, other in zip(given_args, wanted_args, strict=True))


def _is_subclass(left: type, right: type) -> bool:
    try:
        return issubclass(left, right)
    except TypeError:
        return True


def _is_structural(left: type, right: type) -> bool:
    """True if the classes say little about what fits: protocols and typed dictionaries."""
    protocol = getattr(right, "_is_protocol", False)
    return protocol or typing.is_typeddict(left) or typing.is_typeddict(right)


def _bare(hint: Any) -> Any:
    """Strip ``NewType`` and ``Annotated`` from a hint. A type variable becomes ``Any``."""
    while True:
        if isinstance(hint, typing.NewType):
            hint = hint.__supertype__
        elif typing.get_origin(hint) is typing.Annotated:
            hint = typing.get_args(hint)[0]
        elif isinstance(hint, typing.TypeVar):
            return Any
        elif hint is None:
            return types.NoneType
        else:
            return hint
