"""Gives each node of a graph or flow its own copy of a value, as if the node were a step.

Without copies, a node that changes its input would affect other nodes that received the same
object. ``copy.deepcopy`` alone is not enough, because *shared* parts, such as a lock or a handle,
must keep their identity. Its ``memo`` maps the ``id`` of each original to its copy, so entering a
part there as its own copy makes ``deepcopy`` leave that part alone.

``ISOLATED_NODES`` is the feature level that introduced these copies.
"""

import copy
import dataclasses
import datetime as dt
import enum
import gc
import types
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final, TypeVar
from uuid import UUID

import attrs

from flowactor.levels import ISOLATED_NODES
from flowactor.workflow import Log, Map, has_level

T = TypeVar("T")

_ATOMS: Final = frozenset(
    {str, int, float, bool, bytes, type(None), Decimal, UUID, dt.datetime, dt.date, dt.timedelta}
)
_NOT_DATA: Final = (
    BaseException,
    enum.Enum,
    dt.tzinfo,
    type,
    types.ModuleType,
    types.FunctionType,
    types.BuiltinFunctionType,
    types.MethodType,
    types.GeneratorType,
    types.CoroutineType,
    types.AsyncGeneratorType,
)


def isolated(value: T) -> T:
    """A deep copy of the value. Runs that started below ``ISOLATED_NODES`` get the value itself.

    Parts whose identity matters stay the same objects: handles, locks and other objects of the
    workflow API, exceptions, functions, sentinels, and whatever Python cannot copy.
    """
    if type(value) in _ATOMS or not has_level(ISOLATED_NODES):
        return value
    made: T = _copy(value, {})
    return made


def _copy(value: Any, memo: dict[int, Any]) -> Any:
    """Like ``copy.deepcopy``, which is several times slower for the most common types."""
    kind: Any = type(value)
    if kind in _ATOMS:
        return value
    if id(value) in memo:
        return memo[id(value)]
    if kind is list:
        items = memo[id(value)] = value.copy()
        if not _ATOMS.issuperset(map(type, value)):
            items[:] = [_copy(item, memo) for item in value]
        return items
    if kind is dict and _ATOMS.issuperset(map(type, value)):
        entries = memo[id(value)] = value.copy()
        if not _ATOMS.issuperset(map(type, value.values())):
            entries.update({key: _copy(item, memo) for key, item in value.items()})
        return entries
    if kind is tuple and _ATOMS.issuperset(map(type, value)):
        return value
    if kind is Map:
        return Map({key: _copy(item, memo) for key, item in value.items()})
    if kind is Log:
        return Log([_copy(item, memo) for item in value])
    if _is_shared(value):
        return value
    # A model or a dataclass: copy it shallowly, and then replace its fields with copies.
    if dict_names := _state_dictionaries(kind):
        duplicate = memo[id(value)] = copy.copy(value)
        for state in filter(None, (getattr(duplicate, name, None) for name in dict_names)):
            state.update({name: _copy(item, memo) for name, item in state.items()})
        return duplicate
    return _deep_copy(value, memo)


def _deep_copy(value: Any, memo: dict[int, Any]) -> Any:
    """Use ``copy.deepcopy``. If it fails, try again and share the parts that cannot be copied."""
    parts = _mark_shared(value, memo)
    size_before = len(memo)
    try:
        return copy.deepcopy(value, memo)
    except (TypeError, copy.Error):
        while len(memo) > size_before:  # these copies are incomplete
            memo.popitem()
        memo.update((id(part), part) for part in parts if not _can_be_copied(part))
        return copy.deepcopy(value, memo)


def _mark_shared(value: Any, memo: dict[int, Any]) -> list[Any]:
    """Enter the shared parts of a value in ``memo`` as their own copies. Returns the others."""
    others = [value]
    seen = {id(value)}
    # The list grows during the loop, which makes this a breadth-first search.
    for whole in others:
        for part in gc.get_referents(whole):
            if type(part) in _ATOMS or id(part) in seen or id(part) in memo:
                continue
            seen.add(id(part))
            if _is_shared(part):
                memo[id(part)] = _copy(part, memo)  # the part itself, unless it is a Map or a Log
            else:
                others.append(part)
    return others


def _is_shared(value: Any) -> bool:
    """True for types that are never copied, frozen objects of simple values, and sentinels."""
    kind: Any = type(value)
    if _is_never_copied(kind):
        return True
    if (names := _frozen_fields(kind)) is not None:
        return all(type(getattr(value, name, None)) in _ATOMS for name in names)
    is_plain_object = kind.__eq__ is object.__eq__ and kind.__new__ is object.__new__
    return is_plain_object and object.__getstate__(value) is None  # a sentinel


@lru_cache(1024)
def _is_never_copied(kind: type) -> bool:
    return issubclass(kind, _NOT_DATA) or kind.__module__.startswith("flowactor.workflow.")


@lru_cache(1024)
def _state_dictionaries(kind: type) -> tuple[str, ...]:
    """The attributes that hold all the state of a Pydantic model, or of an ordinary dataclass."""
    if hasattr(kind, "__pydantic_fields_set__") and hasattr(kind, "model_fields"):
        return ("__dict__", "__pydantic_extra__", "__pydantic_private__")
    special = ("__slots__", "__copy__", "__deepcopy__", "__setstate__", "__reduce__", "__new__")
    is_ordinary = not any(name in vars(base) for base in kind.__mro__[:-1] for name in special)
    return ("__dict__",) if dataclasses.is_dataclass(kind) and is_ordinary else ()


@lru_cache(1024)
def _frozen_fields(kind: Any) -> tuple[str, ...] | None:
    """The fields of a frozen dataclass or attrs class. None for any other class."""
    if dataclasses.is_dataclass(kind) and vars(kind).get("__dataclass_params__"):
        is_frozen = vars(kind)["__dataclass_params__"].frozen
        return tuple(field.name for field in dataclasses.fields(kind)) if is_frozen else None
    if attrs.has(kind) and kind.__setattr__ is _Frozen.__setattr__:
        return tuple(field.name for field in attrs.fields(kind))
    return None


@attrs.frozen
class _Frozen:
    """All frozen attrs classes have the same ``__setattr__``."""


def _can_be_copied(value: Any) -> bool:
    try:
        copy.copy(value)
    except (TypeError, copy.Error):
        return False
    return True
