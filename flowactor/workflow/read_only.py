"""Read-only views of workflow objects, for queries."""

import copy
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from flowactor.errors import ReadOnlyViolation

__all__ = ["fields_of", "read_only_view"]


@contextmanager
def read_only_view(instance: Any, caller: str) -> Iterator[Any]:
    """A read-only view of the workflow object. Attributes are copies, and setting one raises an
    error. Changes made in place are detected afterwards. The run never sees any of them.

    Raises:
        ReadOnlyViolation: on leaving the block, if an attribute was changed in place.
    """
    fields = fields_of(instance)
    memo: dict[int, Any] = {}
    view: Any = object.__new__(_view_class(instance.__class__, _kind_of(caller)))
    comparable: list[tuple[str, Any]] = []
    for name, value in fields.items():
        copied = _copied(value, memo)
        object.__setattr__(view, name, copied)
        if copied is not value and _equal(copied, value):
            comparable.append((name, copied))
    yield view
    for name, copied in comparable:
        if not _equal(copied, fields[name]):
            raise ReadOnlyViolation(f"{caller} changed {name!r}; {_kind_of(caller)} may only look")


def _kind_of(caller: str) -> str:
    return "a query" if caller.startswith("query") else "a validator"


def fields_of(instance: Any) -> dict[str, Any]:
    """The attributes of an object, by name."""
    slots = [name for cls in type(instance).__mro__ for name in getattr(cls, "__slots__", ())]
    values = {
        name: getattr(instance, name)
        for name in slots
        if hasattr(instance, name) and name[:2] != "__"
    }
    return values | dict(getattr(instance, "__dict__", {}))


def _copied(value: Any, memo: dict[int, Any]) -> Any:
    try:
        return copy.deepcopy(value, memo)
    except Exception:  # noqa: BLE001  # scopes, nurseries and the like cannot be copied and are shared
        return value


def _equal(left: Any, right: Any) -> bool:
    try:
        return bool(left == right)
    except Exception:  # noqa: BLE001  # a user's __eq__ failed; such values are not checked
        return False


@cache
def _view_class(cls: type, kind: str) -> type:
    def refuse(_self: Any, name: str, _value: Any = None) -> None:
        raise ReadOnlyViolation(f"{kind} set {name!r}; it may only look")

    namespace: dict[str, Callable[..., None]] = {"__setattr__": refuse, "__delattr__": refuse}
    return type(cls.__name__, (cls,), namespace)
