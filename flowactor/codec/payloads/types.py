"""The types that users can store, and helpers that classify their type hints.

Other languages can read the wire form without knowing anything about Python:

=====================================  =======================================================
None, bool, int, float, str, bytes      themselves
list, and any sequence hint             array
dict                                    map
attrs class, dataclass                  map of field name to value
tuple, set, frozenset                   array (a set's is sorted by its elements' bytes)
datetime, date, time                    ISO 8601 text
timedelta                               decimal seconds, as in ``"90.5s"``
Decimal, UUID                           text
Enum                                    its value
=====================================  =======================================================

If the hint does not determine the type - under ``Any``, in a union of several types, for a subclass
of the class in the hint - the types below ``dict`` in the table are wrapped in CBOR tag 27 ("object
with a type name"): ``27([name, wire form])``.

The results of ``type_name``, ``tag_of`` and ``describe`` are stored in payloads, so they must not
change. ``STORED_NAMES`` and ``CURRENT_NAMES`` translate the names of flowactor's own classes that
have moved.
"""

import collections
import dataclasses
import datetime as dt
import decimal
import enum
import pathlib
import re
import sys
import types
import typing
import uuid
from collections import abc
from collections.abc import Callable
from itertools import islice
from typing import Any, Final

import attrs
import cattrs
from cbor2 import CBORTag

from flowactor._support.lazy_names import import_everything
from flowactor.codec.moved_classes import CURRENT_NAMES, STORED_NAMES
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.forms import ARRAYS, OBJECT_TAG, is_annotated
from flowactor.codec.truncation import shown

_OTHERS_MAX: Final = 50
"""A form shows all its errors at once, but nobody reads thousands of them."""


class TypeMismatch(ValueError):
    """A value does not match its declared type. ``path`` is its position (``.order.amount``,
    ``[3]``).

    ``unencodable`` is true if the value cannot be stored with any hint. ``others`` are further
    mismatches that the reader has found in a caller's JSON.
    """

    others: "tuple[TypeMismatch, ...]" = ()

    def __init__(
        self,
        text: str,
        path: str = "",
        *,
        unencodable: bool = False,
        others: "abc.Iterable[TypeMismatch]" = (),
    ) -> None:
        super().__init__(text)
        self.text = text
        self.path = path
        self.unencodable = unencodable
        if CALL.source == "json":  # a run records the attributes of its errors, so it gets none
            self.others = tuple(islice(others, _OTHERS_MAX))


def type_name(cls: Any) -> str:
    """The stored name of a class: ``module.QualifiedName``, without the module for builtins."""
    module = getattr(cls, "__module__", "builtins")
    name = getattr(cls, "__qualname__", None) or str(cls)
    qualified = name if module == "builtins" else f"{module}.{name}"
    return STORED_NAMES.get(qualified, qualified)


def expected(what: str, value: Any) -> TypeMismatch:
    """The error for a value of the wrong type."""
    is_object = isinstance(value, CBORTag) and isinstance(value.value, tuple) and value.value
    text = f"an object {value.value[0]!r}" if is_object else shown(value)
    return TypeMismatch(f"expected {what}, got {text}")


def inside(segment: str, error: Exception) -> TypeMismatch:
    """The same error with ``segment`` prepended to its path."""
    inner = first_mismatch(error)
    others = (TypeMismatch(other.text, segment + other.path) for other in inner.others)
    path = segment + inner.path
    return TypeMismatch(inner.text, path, unencodable=inner.unencodable, others=others)


def first_mismatch(error: BaseException) -> TypeMismatch:
    """Reduce the tree of exception groups that cattrs raises to one path and one message."""
    if isinstance(error, TypeMismatch):
        return error
    if isinstance(error, cattrs.ForbiddenExtraKeysError):
        names: set[Any] = error.extra_fields  # a caller's keys need not be strings
        extra = ", ".join(
            map(shown, sorted(names, key=lambda x: x if type(x) is str else shown(x)))
        )
        return TypeMismatch(f"{type_name(error.cl)} has no field {extra}")
    if isinstance(error, cattrs.BaseValidationError):
        count = 1 + _OTHERS_MAX if CALL.source == "json" else 1
        first, *rest = map(_located, error.exceptions[:count])
        if not rest:
            return first
        others = (*first.others, *(x for each in rest for x in (each, *each.others)))
        return TypeMismatch(first.text, first.path, unencodable=first.unencodable, others=others)
    if isinstance(error, KeyError):
        return TypeMismatch(f"the field {shown(error.args[0])} is missing")
    return TypeMismatch(str(error) or type(error).__name__)


def _located(error: Exception) -> TypeMismatch:
    """A member of a group that cattrs has raised, with the path that cattrs has noted."""
    for note in getattr(error, "__notes__", ()):
        if isinstance(note, cattrs.AttributeValidationNote):
            found = inside(f".{note.name}", error)
        elif isinstance(note, cattrs.IterableValidationNote):
            found = inside(f"[{note.index}]", error)
        else:
            continue
        return TypeMismatch(found.text, found.path, others=found.others)
    return first_mismatch(error)


_DURATION: Final = re.compile(r"(-?)(\d+)(?:\.(\d{1,6}))?s")


def duration_text(value: dt.timedelta) -> str:
    """The stored form of a duration, such as ``90.5s``."""
    total = value // dt.timedelta(microseconds=1)
    seconds, fraction = divmod(abs(total), 1_000_000)
    tail = f".{fraction:06}".rstrip("0") if fraction else ""
    return f"{'-' if total < 0 else ''}{seconds}{tail}s"


def _duration(text: str) -> dt.timedelta:
    match = _DURATION.fullmatch(text)
    if match is None:
        raise ValueError(text)
    sign, seconds, fraction = match.groups()
    total = int(seconds) * 1_000_000 + int((fraction or "").ljust(6, "0"))
    return dt.timedelta(microseconds=-total if sign else total)


def unfrozen(cls: Any) -> Any:
    """The class that ``cls`` stands for. While freezegun is active, ``datetime`` and ``date`` name
    its subclasses in every module, including this one.
    """
    return cls.__mro__[1] if getattr(cls, "__module__", "") == "freezegun.api" else cls


TEXTS: Final[dict[type, tuple[str, Callable[[Any], str], Callable[[str], Any]]]] = {
    **{
        cls: (cls.__name__, cls.isoformat, cls.fromisoformat)
        for cls in map(unfrozen, (dt.datetime, dt.date))
    },
    dt.time: ("time", dt.time.isoformat, dt.time.fromisoformat),
    dt.timedelta: ("timedelta", duration_text, _duration),
    decimal.Decimal: ("Decimal", str, decimal.Decimal),
    uuid.UUID: ("UUID", str, uuid.UUID),
}
"""Types encoded as text: (tag name, to text, from text)."""

BUILTIN: Final = (str, int, float, bool, bytes, types.NoneType)
_BUILTIN_SET: Final = frozenset(BUILTIN)


def is_flat(items: "abc.Iterable[Any]") -> bool:
    """True if all items are numbers, strings and the like. This is much faster than a loop."""
    return _BUILTIN_SET.issuperset(map(type, items))


SEQUENCES: Final = (list, abc.Sequence, abc.MutableSequence, abc.Iterable, abc.Collection)
MAPPINGS: Final = (dict, abc.Mapping, abc.MutableMapping)
SETS: Final = (set, frozenset, abc.Set, abc.MutableSet)
TAGGED: Final[dict[str, Any]] = {
    "tuple": tuple[Any, ...],
    "set": set[Any],
    "frozenset": frozenset[Any],
    **{name: cls for cls, (name, _, _) in TEXTS.items()},
}
"""The hint with which a tagged value of a standard type is decoded, by the name in its tag."""


_QUALIFIERS: Final = ("Final", "ClassVar", "Required", "NotRequired", "ReadOnly")
"""The variants from both ``typing`` and ``typing_extensions``."""


def bare(hint: Any) -> Any:
    """Strip ``Annotated``, ``NewType``, ``Final`` and type aliases from a hint, and replace a
    ``TypeVar`` with its bound.
    """
    if type(hint) in (type, types.GenericAlias, types.UnionType) or hint is Any:
        return hint  # the common case
    while True:
        if isinstance(hint, typing.NewType):
            hint = hint.__supertype__
        elif typing.get_origin(hint) is typing.Annotated:
            hint = hint.__origin__
        elif getattr(typing.get_origin(hint), "_name", None) in _QUALIFIERS:
            hint = typing.get_args(hint)[0]
        elif type(hint).__name__ == "TypeAliasType":  # ``type X = ...`` of Python 3.12
            hint = hint.__value__
        elif isinstance(hint, typing.TypeVar):
            hint = hint.__bound__ or Any
        else:
            return unfrozen(hint)


def origin_of(hint: Any) -> Any:
    """The hint without its arguments: ``list`` for both ``list[int]`` and ``list``."""
    return hint if type(hint) is type else typing.get_origin(hint) or hint


def is_any(hint: Any) -> bool:
    """True for a hint that accepts every value, so that values must name their own types."""
    if hint is Any or hint is object or isinstance(hint, typing.TypeVar):
        return True
    return _ARRAY_LIKE in sys.modules and is_union(hint) and _has_array_like(hint)


_ARRAY_LIKE: Final = "numpy._typing._array_like"


def _has_array_like(union: Any) -> bool:
    """``numpy.typing.ArrayLike`` is a union of protocols, which cannot be checked."""
    return any(getattr(x, "__module__", "") == _ARRAY_LIKE for x in typing.get_args(union))


def is_union(hint: Any) -> bool:
    return origin_of(hint) is typing.Union or isinstance(hint, types.UnionType)


def is_fielded(hint: Any) -> bool:
    """True for a dataclass or an attrs class."""
    origin = origin_of(hint)
    return isinstance(origin, type) and (attrs.has(origin) or dataclasses.is_dataclass(origin))


def has_named_attributes(hint: Any) -> bool:
    """True for a dataclass, an attrs class, a Pydantic model or a named tuple."""
    return is_fielded(hint) or is_model(hint) or is_named_tuple(hint)


def is_model(hint: Any) -> bool:
    """True for a Pydantic model. If Pydantic has not been imported, no class can be a model."""
    base = getattr(sys.modules.get("pydantic"), "BaseModel", None)
    return base is not None and isinstance(hint, type) and issubclass(hint, base)


def is_url(cls: Any) -> bool:
    """True for Pydantic's URL classes, whose objects can be rebuilt from their string."""
    return isinstance(cls, type) and cls.__module__ == "pydantic.networks" and hasattr(cls, "host")


def is_typed_dict(hint: Any) -> bool:
    """Also handles the variants from ``typing_extensions``."""
    return hasattr(origin_of(hint), "__required_keys__")


def is_named_tuple(hint: Any) -> bool:
    origin = origin_of(hint)
    return isinstance(origin, type) and issubclass(origin, tuple) and hasattr(origin, "_fields")


def is_mapping(hint: Any) -> bool:
    origin = origin_of(hint)
    return origin in MAPPINGS or (
        isinstance(origin, type) and issubclass(origin, dict) and not is_typed_dict(hint)
    )


def is_foreign(hint: Any) -> bool:
    """True for any class but a ``TypedDict``. The codec registers this test with the lowest
    priority, so it catches the classes that have no hook of their own, such as abstract bases.
    """
    return isinstance(hint, type) and not is_typed_dict(hint)


def is_instance(value: Any, cls: Any) -> bool:
    """``isinstance``. Protocols that cannot be checked accept everything."""
    try:
        return isinstance(value, cls)
    except TypeError:
        return True


def is_tuple(hint: Any) -> bool:
    return origin_of(hint) in (tuple, typing.Tuple)  # noqa: UP006  # users still write the old alias


def is_enum(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, enum.Enum)


def argument(hint: Any, index: int) -> Any:
    """The type of a collection's items. A recursive alias such as Pydantic's ``JsonValue`` names
    itself as a string, which cannot be resolved here, so those items may have any type.
    """
    arguments = typing.get_args(hint)
    found = arguments[index] if index < len(arguments) else Any
    return Any if isinstance(found, str | typing.ForwardRef) else found


def is_typed_pattern(hint: Any) -> bool:
    """True for ``re.Pattern[str]`` and ``re.Pattern[bytes]``."""
    return typing.get_origin(hint) is re.Pattern


def tag_of(hint: Any) -> str | None:
    """The type name that identifies a member of a union; None if its wire form is unambiguous."""
    hint = bare(hint)
    origin = origin_of(hint)
    if origin in TEXTS:
        return TEXTS[origin][0]
    if origin in (tuple, set, frozenset):
        return str(origin.__name__)
    if is_fielded(hint) or is_enum(hint) or is_model(hint):
        return type_name(origin)
    return None


def same_name(tag: Any, name: str) -> bool:
    """True if both names refer to the same type, also if its module moved or was run as
    ``__main__``.
    """
    return tag == name or (
        isinstance(tag, str) and tag.rpartition(".")[2] == name.rpartition(".")[2]
    )


def members_of(hint: Any) -> tuple[list[Any], bool]:
    """Return the bare members of a union other than None, and whether None is a member."""
    members = [bare(member) for member in typing.get_args(hint)]
    rest = [member for member in members if member is not types.NoneType]
    return rest, len(rest) < len(members)


_LISTS: Final = (*SEQUENCES, *SETS, tuple, collections.deque)


def _shape(hint: Any) -> str | None:
    """How a member of a union looks when it is stored. Members with the same shape, such as
    ``list[int]`` and ``list[Decimal]``, cannot be told apart without their full name.
    """
    origin = origin_of(hint)
    if is_fielded(hint) or is_enum(hint):
        return str(origin.__name__)
    if is_mapping(hint) or is_typed_dict(hint):
        return "{}"
    return "[]" if origin in _LISTS or is_named_tuple(hint) else None


def look_alikes(members: list[Any]) -> list[bool]:
    """For each member of a union, whether another one has the same shape. A ``Path`` is stored as a
    plain string, so it looks like any ``str`` member.
    """
    shapes = [_shape(member) for member in members]
    has_text = any(isinstance(member, type) and issubclass(member, str) for member in members)
    return [
        has_text if member is pathlib.Path else shape is not None and shapes.count(shape) > 1
        for member, shape in zip(members, shapes, strict=True)
    ]


def has_choice(hint: Any) -> bool:
    """Whether the hint contains a union with members of the same shape."""
    is_choice = is_union(hint) and any(look_alikes(members_of(hint)[0]))
    return is_choice or any(map(has_choice, typing.get_args(hint)))


def converts_items(hint: Any) -> bool:
    """Whether plain items would come back as another type, as ``[1]`` does as a list of an
    ``IntEnum``. A union tries such members last.
    """
    return any(
        (isinstance(item, type) and item not in BUILTIN and issubclass(item, tuple(BUILTIN)))
        or converts_items(item)
        for item in typing.get_args(hint)
    )


def known_to(cls: Any, value: Any) -> Any:
    """Return ``value``. An enum with a builtin base also takes the plain values of its members.

    Raises:
        TypeMismatch: it is the value of no member, so nobody could read it.
    """
    if type(value) in BUILTIN:
        try:
            cls(value)
        except (ValueError, TypeError):
            raise expected(type_name(cls), value) from None
    return value


def describe(hint: Any) -> str:
    """The hint as a string, for error messages and as the stored label of a union's member."""
    if isinstance(hint, type) and not typing.get_args(hint):
        return type_name(hint)
    return re.sub(
        r"\btyping\.|\bNoneType\b", lambda m: "None" if m[0] == "NoneType" else "", str(hint)
    )


def describes(name: str, hint: Any) -> bool:
    """True if ``name`` is what ``describe`` returns for the hint on some version of Python. Since
    3.14, ``list[Optional[int]]`` is shown as ``list[int | None]``.
    """
    own = describe(hint)
    if name == own:
        return True
    return len(name) <= _NAME_GROWTH_MAX * len(own) and _with_bars(name) == _with_bars(own)


_NAME_GROWTH_MAX: Final = 4
"""No other spelling is this much longer. It limits the work for a name that a caller has chosen."""
_CLOSINGS: Final = {"Optional[": " | None", "Union[": "", "[": "]"}
"""For each opening bracket, the text that replaces its closing bracket in ``_with_bars``."""


def _with_bars(name: str) -> str:
    """The description of a hint, with all its unions written with ``|``."""
    parts = []
    opened = []
    for part in re.split(r"((?<![\w.])(?:Optional|Union)\[|\[|\]|, )", name):
        if part in _CLOSINGS:
            opened.append(part)
            parts.append(part if part == "[" else "")
        elif part == "]" and opened:
            parts.append(_CLOSINGS[opened.pop()])
        elif part == ", " and opened[-1:] == ["Union["]:
            parts.append(" | ")
        else:
            parts.append(part)
    return "".join(parts)


def object_in(tag: CBORTag) -> tuple[str, Any]:
    """Split ``27([name, wire form])`` into its two parts, or raise ``TypeMismatch``."""
    if tag.tag != OBJECT_TAG or not isinstance(tag.value, ARRAYS) or len(tag.value) != 2:
        raise TypeMismatch(f"unknown kind of value: CBOR tag {tag.tag}")
    name, plain = tag.value
    if not isinstance(name, str):
        raise TypeMismatch("an object whose type has no name")
    return name, plain


def untagged(value: Any, name: str) -> Any:
    """The inner value, if a writer without a hint wrapped it with this type name."""
    if isinstance(value, CBORTag) and not is_annotated(value):
        found, plain = object_in(value)
        if same_name(found, name):
            return plain
    return value


def class_named(name: str) -> type:
    """The class with fields or the enum of this name, if its module is already imported."""
    found = find_imported(name)
    if isinstance(found, type) and (is_fielded(found) or is_enum(found) or is_model(found)):
        return found
    raise TypeMismatch(f"the type {name!r} is not known in this process")


def find_imported(name: str) -> object | None:
    """The object named ``module.Qualified.Name``, or None. The only modules that it imports are
    flowactor's own.

    A name that a caller has chosen is refused if looking it up would run code, such as a lazy
    import or a property.
    """
    if "<locals>" in name:
        return None
    parts = CURRENT_NAMES.get(name, name).split(".", _NAME_PARTS_MAX)
    if parts[0] == "flowactor" and ".".join(parts[:-1]) not in sys.modules:
        import_everything()
    is_from_caller = bool(CALL.source)
    # The name does not say where the module ends, so try the longest module name first.
    for cut in range(len(parts) - 1, 0, -1):
        found: Any = sys.modules.get(".".join(parts[:cut]))
        for part in parts[cut:]:
            if found is None:
                break
            found = _defined_in(found, part) if is_from_caller else getattr(found, part, None)
            if found is _COMPUTED:
                # This refuses the whole value, even if another member of a union accepts it.
                CALL.refusal = CALL.refusal or f"the type {name!r} is not known in this process"
                return None
        if found is not None:
            return typing.cast("object", found)
    return None


_NAME_PARTS_MAX: Final = 32
"""No real name has more. The search takes quadratic time in their number."""
_COMPUTED: Final = object()
"""Returned by ``_defined_in`` for a name that is unsafe to look up for a caller."""


def _defined_in(owner: Any, name: str) -> Any:
    """The class or module that a class or module contains. None if there is nothing of this name,
    and ``_COMPUTED`` if there is something else, or only code could tell.
    """
    kind: Any = type(owner)
    if issubclass(kind, type):
        found = next((vars(x)[name] for x in owner.__mro__ if name in vars(x)), _COMPUTED)
    elif kind.__getattribute__ is types.ModuleType.__getattribute__:
        is_lazy = kind is not types.ModuleType or "__getattr__" in vars(owner)
        found = vars(owner).get(name, _COMPUTED if is_lazy else None)
    else:
        return _COMPUTED
    return found if found is None or issubclass(type(found), _NAMESPACES) else _COMPUTED


_NAMESPACES: Final = (type, types.ModuleType)
