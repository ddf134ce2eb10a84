"""Read-only views of workflow objects, for queries."""

import copy
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, Final

from flowactor.codec.old_wording import worded
from flowactor.errors import ReadOnlyViolation
from flowactor.workflow.engine.stand_ins import StandIns, fields_of

_ATOMS: Final = frozenset({str, int, float, bool, bytes, type(None)})
_COPIES: Final[dict[int, "_Copies"]] = {}
"""The copies of each live view, by its id. The view itself has only the user's attributes."""


@contextmanager
def read_only_view(instance: Any, caller: str, stand_ins: StandIns) -> Iterator[Any]:
    """A read-only view of the workflow object. An attribute is copied when it is first read, and
    setting one raises an error. Changes made in place are detected afterwards. The run never sees
    any of them. Use the view inside ``stand_ins.call``.

    Raises:
        ReadOnlyViolation: on leaving the block, if an attribute was changed in place.
    """
    view: Any = object.__new__(_view_class(instance.__class__, _kind_of(caller)))
    copies = _COPIES[id(view)] = _Copies(instance, stand_ins)
    weakref.finalize(view, _COPIES.pop, id(view))
    try:
        yield view
        for name, copied, value in copies.comparable:
            if not _equal(copied, value):
                raise ReadOnlyViolation(
                    f"{caller} changed {name!r}; {_kind_of(caller)} {worded('must be read-only')}"
                )
    except TypeError:  # which a stand-in may have caused
        stand_ins.give_up()
        raise
    finally:
        copies.forget()


class _Copies:
    """Copies attributes into one view on demand."""

    def __init__(self, instance: Any, stand_ins: StandIns) -> None:
        self._stand_ins: Final = stand_ins
        self._unread: Final = fields_of(instance)
        self._memo: Final[dict[int, Any]] = {}
        self.comparable: Final[list[tuple[str, Any, Any]]] = []

    def provide(self, view: Any, name: str) -> None:
        if name in self._unread:
            object.__setattr__(view, name, self._copied(name, self._unread.pop(name)))
        elif name in {"__dict__", "__getstate__", "__reduce_ex__"}:
            for each in list(self._unread):
                self.provide(view, each)

    def _copied(self, name: str, value: Any) -> Any:
        """A copy of an attribute, or of a part of it."""
        if type(value) in _ATOMS:
            return value
        memo = self._memo
        try:
            self._stand_ins.add(value, memo, partial(self._copied, name))
            if id(value) not in memo and _is_flat(value):
                memo[id(value)] = value.copy()
            copied = copy.deepcopy(value, memo)
        except Exception:  # noqa: BLE001  # scopes, nurseries and the like are shared
            self._stand_ins.check_failed_copy(value)
            return value
        if copied is not value and _equal(copied, value):
            self.comparable.append((name, copied, value))
        return copied

    def forget(self) -> None:
        """Drop the copies, because a copy that refers to the view would keep it alive forever."""
        self._memo.clear()
        self.comparable.clear()


def _kind_of(caller: str) -> str:
    return "a query" if caller.startswith("query") else "a validator"


def _is_flat(value: Any) -> bool:
    if type(value) is dict:
        return _ATOMS.issuperset(map(type, value)) and _ATOMS.issuperset(map(type, value.values()))
    return type(value) is list and _ATOMS.issuperset(map(type, value))


def _equal(left: Any, right: Any) -> bool:
    try:
        return bool(left == right)
    except Exception:  # noqa: BLE001  # a user's __eq__ failed; such values are not checked
        return False


@cache
def _view_class(cls: type, kind: str) -> type:
    def refuse(_self: Any, name: str, _value: Any = None) -> None:
        raise ReadOnlyViolation(f"{kind} set {name!r}; it {worded('must be read-only')}")

    def read(view: Any, name: str) -> Any:
        if copies := _COPIES.get(id(view)):
            copies.provide(view, name)
        return inherited(view, name)

    inherited: Callable[..., Any] = cls.__getattribute__
    namespace = {"__setattr__": refuse, "__delattr__": refuse, "__getattribute__": read}
    return type(cls.__name__, (cls,), namespace)
