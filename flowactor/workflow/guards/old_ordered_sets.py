"""Orders sets in runs that began below level ``ONLY_SET_ORDER``, as their histories expect.

These runs get a sorted copy of a set wherever it is passed to a class or a function written in C.
The functions correspond to the ones in ``ordered_sets``, and ``set_helpers`` chooses between them.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput
from flowactor.workflow.guards.element_order import sort_naturally
from flowactor.workflow.guards.ordered_sets import PYTHONS, SETS, call_with_order


def ordered(value: Any, caller: Any) -> Any:
    if not issubclass(type(value), SETS) or not isinstance(caller, PYTHONS):
        return value
    return _Ordered(value) if isinstance(value, set) else _OrderedFrozen(value)


def method(function: Any, iterated: tuple[int, ...], is_path: bool) -> Any:
    caller = function if is_path else list
    if not isinstance(caller, PYTHONS):
        return function
    return partial(call_with_order, function, iterated, partial(ordered, caller=caller))


def added(value: Any, target: Any) -> Any:  # noqa: ARG001  # any target gets a copy
    return ordered(value, list)


def shown(value: Any, caller: Any) -> Any:
    return ordered(value, caller)


def pop_of(value: set[Any]) -> Callable[..., Any]:
    return partial(_pop_first, value)


def _pop_first(value: set[Any]) -> Any:
    first = _in_order(value)[0]
    value.remove(first)
    return first


class _Ordered(set[Any]):
    """A copy of a set that is iterated in a fixed order."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(_in_order(set().union(self)))  # code may have changed it

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"


class _OrderedFrozen(frozenset[Any]):
    """A copy of a frozenset that is iterated in a fixed order."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(_in_order(frozenset().union(self)))

    def __repr__(self) -> str:
        return f"frozenset({{{', '.join(map(repr, self))}}})" if self else "frozenset()"


def _in_order(value: set[Any] | frozenset[Any]) -> list[Any]:
    """Sort strings and numbers naturally, and other values by their encoding. Elements that cannot
    be stored stay in the order of the set.
    """
    if sort_naturally(value):
        return sorted(value)
    try:
        return sorted(value, key=lambda item: payloads.encode_bare(item, None, ""))
    except InvalidInput:
        return list(value)
