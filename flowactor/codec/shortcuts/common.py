"""Code that the generated writers and readers of payloads share.

The reference codec is slow, so ``writers`` and ``readers`` generate a specialized Python function
for each type hint. Generated code is only a shortcut for ordinary values. It hands any unusual part
to the reference, and after an exception the reference processes the whole value again. The source
is made of the names of fields, never of data.

``tests/codec/shortcuts/test_generated_code.py`` compares bytes, values and errors with the
reference for random types.
"""

import dataclasses
import enum
import gc
import types
import typing
from collections.abc import Callable, Iterable
from typing import Any, Final

import attrs

from flowactor.codec.payloads.converter_registry import has_converter
from flowactor.codec.payloads.fields import has_cattrs_overrides, layout_of
from flowactor.codec.payloads.forms import DEPTH_MAX
from flowactor.codec.payloads.kinds import base_of
from flowactor.codec.payloads.models import declared_fields
from flowactor.codec.payloads.types import (
    BUILTIN,
    MAPPINGS,
    SEQUENCES,
    TEXTS,
    argument,
    bare,
    is_any,
    is_enum,
    is_fielded,
    is_model,
    is_tuple,
    is_typed_dict,
    is_union,
    origin_of,
)
from flowactor.limits import PAYLOAD_BYTES_MAX

Function = Callable[..., Any]

ATOMS: Final[frozenset[type]] = frozenset(BUILTIN)
KEYS: Final = frozenset({str, int})
"""Keys of these exact types are equal only if their bytes are. A ``StrEnum`` member, ``True`` and
``1.0`` are equal to keys that are stored differently.
"""
SAFE_DEPTH: Final = DEPTH_MAX - 10
"""Generated code overestimates the depth, and leaves anything deeper than this to the reference."""
DICT_DEPTH: Final = 3
"""The levels of nesting that a dict may take: with its order, it is a map in an array in a tag."""


class Unusual(Exception):
    """The reference must process the whole value."""


class HintShape(enum.Enum):
    """The kinds of type hint that have generated code. Each value is the name of a method of the
    two generators.
    """

    ANY = "any"
    ATOM = "atom"
    LITERAL = "literal"
    TEXT = "text"
    ENUM = "enum"
    LIST = "list"
    TUPLE = "tuple"
    DICT = "dict"
    TYPED_DICT = "typed_dict"
    UNION = "union"
    OBJECT = "object"
    MODEL = "model"


def shape_of(hint: Any) -> HintShape | None:
    """The shape of a bare hint, or None if only the reference handles the type."""
    origin = origin_of(hint)
    if has_converter(hint):
        return None
    tests: tuple[tuple[HintShape, Callable[[], bool]], ...] = (
        (HintShape.ANY, lambda: is_any(hint)),
        (HintShape.ATOM, lambda: hint in ATOMS),
        (HintShape.TEXT, lambda: hint in TEXTS),
        (HintShape.LITERAL, lambda: origin is typing.Literal and _are_keys(typing.get_args(hint))),
        (HintShape.UNION, lambda: is_union(hint)),
        (HintShape.LIST, lambda: origin in SEQUENCES),
        (HintShape.TUPLE, lambda: is_tuple(hint)),
        (HintShape.DICT, lambda: origin in MAPPINGS and bool(key_types(hint))),
        (HintShape.TYPED_DICT, lambda: is_typed_dict(hint)),
        (HintShape.ENUM, lambda: is_enum(hint) and _is_simple_enum(hint)),
        (HintShape.MODEL, lambda: is_model(hint) and _is_simple_model(hint)),
        (HintShape.OBJECT, lambda: is_fielded(hint) and object_hints(hint) is not None),
    )
    return next((shape for shape, test in tests if test()), None)


def _are_keys(values: Iterable[Any]) -> bool:
    return KEYS.issuperset(map(type, values))


def _is_simple_enum(cls: Any) -> bool:
    values = (member.value for member in cls.__members__.values())
    return type(cls) is enum.EnumType and not is_fielded(cls) and _are_keys(values)


def _is_simple_model(cls: Any) -> bool:
    """True for a model that can be created without running code of its class."""
    return (
        not (is_fielded(cls) or base_of(cls) or hasattr(cls, "__del__"))
        and cls.__new__ is object.__new__
        and cls.__getattribute__ is object.__getattribute__
        and not getattr(cls, "__pydantic_root_model__", True)
    )


def key_types(hint: Any) -> frozenset[type]:
    """The types of keys that generated code accepts in a mapping of this type."""
    key = bare(argument(hint, 0))
    return KEYS if is_any(key) else KEYS & {key}


def atom_types(hint: Any) -> frozenset[type]:
    """The types whose values are their own wire form where the bare ``hint`` is declared."""
    if is_any(hint):
        return ATOMS
    return ATOMS.intersection(map(bare, typing.get_args(hint)) if is_union(hint) else (hint,))


def model_hints(cls: Any) -> dict[str, Any]:
    return {name: bare(field.annotation) for name, field in declared_fields(cls).items()}


def slot_of(cls: Any, name: str) -> Any:
    """The descriptor of a model's attribute, which sets it without running code of the class."""
    return next(vars(base)[name] for base in cls.__mro__ if name in vars(base))


def object_hints(cls: Any) -> dict[str, Any] | None:
    """The bare types of the fields of a plain dataclass or attrs class. None for any other class,
    and if cattrs would have to decide what a type means.
    """
    if not isinstance(cls, type) or base_of(cls) or is_enum(cls) or not layout_of(cls).is_plain:
        return None
    if issubclass(cls, typing.Generic):
        return None
    try:
        resolved = typing.get_type_hints(cls, include_extras=True)
    except Exception:  # noqa: BLE001  # a hint is an arbitrary expression
        return None
    fields: Any = (
        attrs.fields(cls) if attrs.has(cls) else dataclasses.fields(typing.cast("Any", cls))
    )
    hints = {field.name: resolved.get(field.name, field.type) for field in fields}
    if has_cattrs_overrides(cls) or any(x is None or isinstance(x, str) for x in hints.values()):
        return None
    return {name: bare(hint) for name, hint in hints.items()}


# -- plain trees ----------------------------------------------------------------------------------

_TREE: Final = ATOMS | {list, dict}
_SIZED: Final = frozenset({list, dict, bytes})
_STRINGS: Final = frozenset({str})


def _are_referents_complete() -> bool:
    """True if ``gc.get_referents`` returns all contents of lists and dicts. In Python 3.13.5 and
    3.14.0, it omits the values of an object's ``__dict__``.
    """

    class Probe:
        def __init__(self) -> None:
            self.value = 0.5

    probe = Probe()
    return {0.5, 1, 2, 3} <= {*gc.get_referents(vars(probe), {1: 2}, [3])}


def _referents_of_copies(*parts: Any) -> list[Any]:
    """The fallback for such versions: a copy of a ``__dict__`` reports all of its values."""
    return gc.get_referents(*[part.copy() if type(part) is dict else part for part in parts])


referents: Final = gc.get_referents if _are_referents_complete() else _referents_of_copies


def tree_parts(value: Any) -> list[Any] | None:
    """The lists, dicts and byte strings in a value. None unless it is a plain tree, without any
    subclasses.

    It inspects one level of nesting at a time, so that all loops run in C. The referents of a list
    are its items. The referents of a dict are its values, and also its keys unless they are all
    plain strings.
    """
    items = [value]
    budget = PAYLOAD_BYTES_MAX
    parts: list[Any] = []
    for _ in range(SAFE_DEPTH // DICT_DEPTH - 1):
        kinds = set(map(type, items))
        if not kinds <= _TREE:
            return None
        if kinds.isdisjoint(_SIZED):  # nothing is nested any deeper
            return parts
        if not kinds <= _SIZED:
            items = [item for item in items if type(item) in _SIZED]
        parts += items
        budget -= sum(map(len, items))  # a list may contain itself many times
        if budget < 0:
            return None
        items = referents(*items)
    return None


def tree_test(hint: Any) -> Callable[[Any], list[Any] | None] | None:
    """Return a function like ``tree_parts`` that also checks a value against the bare ``hint``.

    This works for ``Any``, ``dict``, ``dict[str, Any]`` and lists of them, which constrain only the
    top of the tree. For any other hint, the result is None.
    """
    if is_any(hint):
        return tree_parts
    if are_dicts := _dicts_test(hint):
        return lambda value: tree_parts(value) if are_dicts((value,)) else None
    if origin_of(hint) not in SEQUENCES:
        return None
    element = bare(argument(hint, 0))
    if is_any(element):
        return lambda value: tree_parts(value) if type(value) is list else None
    if are_rows := _dicts_test(element):
        return lambda value: tree_parts(value) if type(value) is list and are_rows(value) else None
    return None


def _dicts_test(hint: Any) -> Callable[[Any], bool] | None:
    """For ``dict`` and ``dict[str, Any]``, a function that checks several values at once."""
    if origin_of(hint) not in MAPPINGS or not is_any(argument(hint, 1)):
        return None
    if is_any(key := bare(argument(hint, 0))):
        return lambda values: {*map(type, values)} <= {dict}
    if key is not str:
        return None
    return lambda values: (
        {*map(type, values)} <= {dict} and _STRINGS.issuperset(map(type, set().union(*values)))
    )


# -- generating functions -------------------------------------------------------------------------


class Functions(dict[Any, Function]):
    """Functions that are made at their first use. Two threads may make the same one twice."""

    def __init__(self, make: Callable[[Any], Function]) -> None:
        self._make: Final = make

    def __missing__(self, key: Any) -> Function:
        function = self[key] = self._make(key)
        return function


class Source:
    """The globals of one generated function.

    Args:
        functions: the functions for other type hints.
        objects: what the function refers to, by name.
    """

    def __init__(self, functions: Functions, objects: dict[str, Any]) -> None:
        self._functions: Final = functions
        self._objects: Final = {**objects, "NoneType": types.NoneType, "__name__": __name__}
        """The module name marks the code as flowactor's own."""

    def name(self, value: object) -> str:
        """Return a name by which the function can use ``value``."""
        name = f"c{len(self._objects)}"
        self._objects[name] = value
        return name

    def link(self, hint: Any) -> str:
        """Return the name of the function for another hint. That function is looked up at its first
        call, so types may be recursive.
        """

        def first_call(*args: Any) -> Any:
            function = self._objects[name] = self._functions[hint]
            return function(*args)

        name = self.name(first_call)
        return name

    def function(self, parameters: str, body: list[str]) -> Function:
        """Compile the function."""
        text = "\n".join([f"def generated({parameters}):", *indented(body)])
        exec(compile(text, "<codec of payloads>", "exec"), self._objects)  # noqa: S102
        made: Function = self._objects["generated"]
        return made


def indented(lines: Iterable[str]) -> list[str]:
    return [f"    {line}" for line in lines]
