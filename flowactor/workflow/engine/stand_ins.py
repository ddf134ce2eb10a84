"""Stand-ins for large collections, so that a query or a validator copies only what it reads.

A stand-in answers ``len``, ``in``, ``[key]`` and ``get`` from the run's collection, and hands out
copies of its items. Any other use needs the whole collection. It ends the attempt, and the function
is called again with a real copy. A lazy subclass of ``list`` would avoid the second call, but C
code reads its items directly, and would pass the run's own objects to the function.
"""

import copy
import dis
import inspect
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from types import CodeType, FunctionType
from typing import Any, Final, NoReturn, TypeVar

T = TypeVar("T")

_ITEMS_MIN: Final = 32
_ATTEMPTS: Final = 3
_PLAIN_KEYS: Final = frozenset({str, int})
_ENDED: Final = "this collection belongs to a query or validator that has ended"
_PROBES: Final = frozenset({"__class__", "__pydantic_serializer__"})
"""Errors from these are ignored. Pydantic would then warn the user about an unexpected value."""
_own: Final = object.__getattribute__


class StandIns:
    """Decides which collections get a stand-in.

    Attributes:
        is_allowed: false if the function calls ``type``, and in the last attempt. Then everything
            that it reads is copied.
        is_spoiled: the current attempt has used a stand-in in a way that it does not support.
    """

    def __init__(self, *, is_allowed: bool = True) -> None:
        self.is_allowed = is_allowed
        self.is_spoiled = False
        self._is_used = False
        self._whole: Final[set[int]] = set()

    def call(self, attempt: Callable[[], T]) -> T:
        """Repeat ``attempt`` until the stand-ins have made no difference to its outcome."""
        for _ in range(_ATTEMPTS):
            self.is_spoiled = self._is_used = False
            try:
                result = attempt()
            except Exception:
                if not self._is_used:
                    raise
                if not self.is_spoiled:
                    break  # the error may contain a stand-in
            else:
                if not self.is_spoiled:
                    return result
        self.is_allowed = False
        return attempt()

    def give_up(self) -> None:
        """Use real copies from now on, and repeat the attempt if it had a stand-in."""
        self.is_allowed, self.is_spoiled = False, self._is_used

    def check_failed_copy(self, value: Any) -> None:
        """End the attempt if ``value`` can be copied without stand-ins. Its class may need the
        collections to rebuild an object, for example in ``__setstate__``.
        """
        if not self._is_used:
            return
        try:
            copy.deepcopy(value)
        except Exception:  # noqa: BLE001  # it can never be copied
            return
        self.give_up()
        raise RuntimeError(_ENDED)

    def spoil(self, collection: object) -> None:
        """Repeat the attempt with a real copy of the collection."""
        self._whole.add(id(collection))
        self.is_spoiled = True

    def add(self, value: Any, memo: dict[int, Any], copied: Callable[[Any], Any]) -> None:
        """Put stand-ins for the large collections in ``value`` into the memo of ``deepcopy``."""
        waiting, seen = [value] * self.is_allowed, {*self._whole}
        while waiting:
            part = waiting.pop()
            if id(part) in seen or id(part) in memo:
                continue
            seen.add(id(part))
            if (cls := _CLASSES.get(type(part))) and len(part) >= _ITEMS_MIN:
                memo[id(part)], self._is_used = cls(part, self, copied), True
            else:
                waiting += _parts_of(part)


@cache
def calls_type(function: Callable[..., Any], cls: type) -> bool:
    """True if a method, or a method or function of its module that it names, uses the builtin
    ``type``. That is the one use of a stand-in which it cannot notice.
    """
    functions = [function]
    for each in functions:
        if not isinstance(each := inspect.unwrap(each), FunctionType):
            continue
        codes = [each.__code__]
        for code in codes:
            codes += [inner for inner in code.co_consts if isinstance(inner, CodeType)]
            loaded = {x.argval for x in dis.get_instructions(code) if x.opname == "LOAD_GLOBAL"}
            if "type" in loaded:
                return True
            members = (inspect.getattr_static(cls, name, None) for name in code.co_names)
            for found in (*map(each.__globals__.get, loaded), *members):
                named: Any = found.fget if isinstance(found, property) else found
                is_function = isinstance(named, FunctionType | staticmethod | classmethod)
                if (
                    is_function
                    and named not in functions
                    and named.__module__ in {each.__module__, cls.__module__}
                ):
                    functions.append(named)
    return False


def _parts_of(value: Any) -> Iterable[Any]:
    cls = type(value)
    if cls in _CLASSES:
        return value.values() if isinstance(value, dict) else value
    is_model = hasattr(cls, "__pydantic_fields_set__")
    if callable(value) or cls.__module__ == "builtins":
        return ()
    return fields_of(value).values() if is_model or not hasattr(cls, "__deepcopy__") else ()


def fields_of(instance: Any) -> dict[str, Any]:
    """The attributes of an object, by name."""
    slots = [name for cls in type(instance).__mro__ for name in getattr(cls, "__slots__", ())]
    values = {
        name: getattr(instance, name)
        for name in slots
        if hasattr(instance, name) and name[:2] != "__"
    }
    return values | dict(getattr(instance, "__dict__", {}))


class _StandIn:
    """C code that needs the exact type raises ``TypeError``, after which the view gives up."""

    def __init__(self, real: Any, owner: StandIns, copied: Callable[[Any], Any]) -> None:
        _own(self, "__dict__").update(real=real, owner=owner, copied=copied)

    def __len__(self) -> int:
        return len(_own(self, "real"))

    def __contains__(self, item: object) -> bool:
        return _has(self, item)

    def __eq__(self, other: object) -> bool:
        """The view compares its copies with their originals."""
        return other is _own(self, "real") or _needs_whole(self)

    def __getattribute__(self, name: str) -> Any:
        if name == "get" and type(self) is _Mapping:
            return _own(self, name)
        _spoil(self)
        return type(self) if name in _PROBES else _needs_whole(self)

    def __repr__(self) -> str:
        _spoil(self)
        return "..."

    def __hash__(self) -> int:
        return _needs_whole(self)


def _spoil(stand_in: _StandIn) -> None:
    _own(stand_in, "owner").spoil(_own(stand_in, "real"))


def _needs_whole(stand_in: _StandIn, *_args: object) -> NoReturn:
    _spoil(stand_in)
    raise RuntimeError(_ENDED)


def _has(stand_in: _StandIn, item: Any) -> bool:
    """An object that is compared by identity is found only among the copies."""
    if item in _own(stand_in, "real"):
        return True
    if type(item) not in _PLAIN_KEYS and [item] != [copy.deepcopy(item)]:
        _needs_whole(stand_in)
    return False


for _name in ("add", "sub", "mul", "and", "or", "xor"):
    setattr(_StandIn, f"__{_name}__", _needs_whole)
    setattr(_StandIn, f"__r{_name}__", _needs_whole)
for _name in ("iter", "reversed", "dir", "setattr", "setitem", "delitem", "lt", "le", "gt", "ge"):
    setattr(_StandIn, f"__{_name}__", _needs_whole)


@Sequence.register  # for ``match``
class _Sequence(_StandIn):
    def __getitem__(self, index: Any) -> Any:
        part, copied = _own(self, "real")[index], _own(self, "copied")
        return type(part)(map(copied, part)) if type(index) is slice else copied(part)


@Mapping.register
class _Mapping(_StandIn):
    def __getitem__(self, key: Any) -> Any:
        real = _own(self, "real")
        if not _has(self, key) and type(real) is defaultdict:
            _needs_whole(self)  # it would add the key
        return _own(self, "copied")(real[key])

    def get(self, key: Any, default: Any = None, /) -> Any:
        return self[key] if _has(self, key) else default


_CLASSES: Final[dict[type, type[_StandIn]]] = {
    **dict.fromkeys((list, tuple, deque), _Sequence),
    **dict.fromkeys((dict, defaultdict, OrderedDict, Counter), _Mapping),
    **dict.fromkeys((set, frozenset), _StandIn),
}
