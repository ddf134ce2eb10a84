"""Tracks which classes the program has declared as values.

A client's payload can name any class, and building an object runs that class's code. To keep
clients from running arbitrary code on a node, that is allowed only for declared classes.

A class is declared if a type hint of a workflow, handler, step or promise names it, or if
``App(values=...)`` lists it. So are its subclasses, and the classes of its fields. Hints are
resolved when they are first needed, because they may name classes that are defined later.
"""

import sys
import threading
import typing
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final
from weakref import WeakSet

from flowactor._support.lazy_annotations import read_annotations
from flowactor.codec.payloads.fields import field_hints
from flowactor.codec.payloads.types import (
    bare,
    is_fielded,
    is_model,
    is_named_tuple,
    is_typed_dict,
    origin_of,
)

_LOCK: Final = threading.RLock()
_DECLARED: Final[WeakSet[type]] = WeakSet()
_FUNCTIONS: Final[WeakSet[Callable[..., Any]]] = WeakSet()
"""Functions whose hints are not in ``_DECLARED`` yet."""
_HINTS: Final[set[Any]] = set()
"""Hints whose classes are in ``_DECLARED``."""
_SENT: Final[WeakSet[type]] = WeakSet()
"""The classes that clients in this process have sent; see ``note_sent``."""


def declare(hint: Any) -> None:
    """Declare the classes that a type hint names."""
    try:
        if hint in _HINTS:
            return
    except TypeError:  # the metadata of ``Annotated`` need not be hashable
        pass
    with _LOCK:
        _DECLARED.update(classes_in(hint))
        with suppress(TypeError):
            _HINTS.add(hint)


def declare_hints_of(function: Callable[..., Any]) -> None:
    """Declare the classes of a function's parameters and result."""
    with suppress(TypeError):  # builtins have no weak references, and no hints
        _FUNCTIONS.add(function)


def is_declared(cls: type) -> bool:
    """True if the program has declared this class or one of its bases."""
    if cls in _DECLARED:
        return True
    with _LOCK:
        while _FUNCTIONS:
            for hint in hints_of(_FUNCTIONS.pop()):
                declare(hint)
    return cls in _DECLARED or any(
        base in _DECLARED and _includes_subclasses(base) for base in cls.__mro__
    )


def note_sent(cls: type) -> None:
    """Remember that a client in this process has passed an object of this class."""
    if cls not in _SENT:
        _SENT.update(classes_in(cls))


def was_sent(cls: type) -> bool:
    """True if a client in this process has sent this class, for example to an embedded node."""
    return cls in _SENT


def classes_in(*hints: Any) -> set[type]:
    """The classes that hints name, with their subclasses and the classes of their fields."""
    classes: set[type] = set()
    waiting = list(hints)
    seen = {}
    while waiting:
        item = waiting.pop()
        if id(item) in seen:
            continue
        seen[id(item)] = item  # keeps it alive, so that its id is not reused
        with suppress(Exception):  # hints are users' code, and one may name what does not exist
            item = bare(item)
            waiting.extend(typing.get_args(item))
            cls = origin_of(item)
            if isinstance(cls, type) and cls not in classes:
                classes.add(cls)
                waiting.extend(_related_to(cls))
    return classes


def _related_to(cls: Any) -> Iterator[Any]:
    if _includes_subclasses(cls):
        yield from type.__subclasses__(cls)
    if is_model(cls):
        if not cls.__pydantic_complete__:
            cls.model_rebuild()
        yield from (field.annotation for field in cls.model_fields.values())
    elif is_fielded(cls) or is_typed_dict(cls) or is_named_tuple(cls):
        yield from field_hints(cls).values()


def _includes_subclasses(cls: type) -> bool:
    """False for bases such as ``object``, ``dict`` and ``BaseModel``, which declare nothing."""
    package = cls.__module__.partition(".")[0]
    if package == "__main__":
        return True
    is_library = package in sys.stdlib_module_names or package in ("pydantic", "typing_extensions")
    return not is_library


def hints_of(function: Callable[..., Any]) -> list[Any]:
    """The hints of a function's parameters and result, as far as they can be resolved."""
    try:
        return list(typing.get_type_hints(function).values())
    except Exception:  # noqa: BLE001  # reported where the function is called
        return list(read_annotations(function).values())
