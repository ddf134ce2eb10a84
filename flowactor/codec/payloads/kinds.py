"""Stores standard types that have no fields and no CBOR equivalent, and subclasses of builtins.

Such values are written as an annotation, ``27([type name, first form, rest])`` (see
``payloads.forms``). This module produces and reads ``rest`` for three groups of types:

- ``KINDS`` lists fractions, ranges, paths, addresses and the like. Each has a pair of functions to
  and from builtins: ``range(1, 9)`` is stored as ``[1, 9, 1]``.
- A ``datetime`` or ``time`` is ISO 8601 text, and ``rest`` adds its zone and ``fold``.
- A subclass of a builtin, such as ``defaultdict``, is stored as the builtin, and ``rest`` adds its
  other state. It is rebuilt without calling the subclass's constructor.

``class_for`` finds the class that a stored type name refers to.

``check_methods`` refuses a client's value if those methods would run code of a class that the app
has not declared. It does nothing for recorded values.
"""

import collections
import datetime as dt
import fractions
import functools
import ipaddress
import pathlib
import re
import types
import typing
import zoneinfo
from collections.abc import Callable, Mapping
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.guard import OBJECT_HOOKS, check_methods, has_large_exponent
from flowactor.codec.payloads.types import (
    TEXTS,
    TypeMismatch,
    describes,
    expected,
    find_imported,
    is_any,
    is_enum,
    is_fielded,
    is_model,
    is_typed_dict,
    is_url,
    origin_of,
    same_name,
    type_name,
)
from flowactor.limits import PATTERN_CHARACTERS_MAX


@frozen
class WireKind:
    """A type with a wire form of its own. ``write`` returns builtins; ``read`` gets them back, and
    raises ``ValueError`` or ``TypeError`` if they are something else.
    """

    write: Callable[[Any], Any]
    read: Callable[[Any], Any]


def _complex(plain: Any) -> complex:
    real, imaginary = plain
    return complex(float(real), float(imaginary))


def _fraction(plain: Any) -> fractions.Fraction:
    if type(plain) not in (str, int, float) or has_large_exponent(plain):
        raise expected("fractions.Fraction", plain)
    return fractions.Fraction(plain)


def _bytearray(plain: Any) -> bytearray:
    if not isinstance(plain, bytes | list | tuple):
        raise expected("bytearray", plain)  # ``bytearray(n)`` would allocate n bytes
    return bytearray(plain)


_WIDE_RANGE: Final = re.compile(r"-(?:[^\x00-\u0fff]|\\[uUN])")
"""Finds what may be the end of a character range with thousands of members, in a user's pattern."""


def _pattern(plain: Any) -> re.Pattern[Any]:
    source = plain[0]
    flags = 0 if len(plain) == 1 else plain[1]
    # ``source`` and ``work`` of ``CALL`` are set for a caller's input. Recorded values have no
    # limits.
    if CALL.source and (len(source) > PATTERN_CHARACTERS_MAX or flags & re.DEBUG):
        raise TypeMismatch(
            f"a pattern may have at most {PATTERN_CHARACTERS_MAX} characters, and not re.DEBUG"
        )
    if CALL.work:  # the compiler visits every character of a range
        CALL.work.spend(3 * len(source) + 10_000 * len(_WIDE_RANGE.findall(str(source))))
    return re.compile(source, flags)


def _timezone(plain: Any) -> dt.timezone:
    microseconds, name = plain
    offset = dt.timedelta(microseconds=microseconds)
    if name is None:
        return dt.timezone(offset) if offset else dt.UTC
    return dt.timezone(offset, name)


def _timezone_parts(zone: dt.timezone) -> list[Any]:
    """Return the offset in microseconds, and the name of the zone, or None for its default name."""
    offset = zone.utcoffset(None)
    name = zone.tzname(None)
    has_name = name != dt.timezone(offset).tzname(None)
    return [offset // dt.timedelta(microseconds=1), name if has_name else None]


def _zone(key: Any) -> zoneinfo.ZoneInfo:
    try:
        return zoneinfo.ZoneInfo(key)
    except (zoneinfo.ZoneInfoNotFoundError, OSError):
        raise TypeMismatch(
            f"the time zone {key!r} is not known on this machine: install the package tzdata"
        ) from None


def _zone_key(zone: zoneinfo.ZoneInfo) -> str:
    if not zone.key:
        raise TypeMismatch("a ZoneInfo without a key cannot be stored", unencodable=True)
    return zone.key


_POSIX, _WINDOWS = pathlib.PurePosixPath, pathlib.PureWindowsPath
KINDS: Final[dict[type, WireKind]] = {
    fractions.Fraction: WireKind(str, _fraction),
    complex: WireKind(lambda value: [value.real, value.imag], _complex),
    range: WireKind(
        lambda value: [value.start, value.stop, value.step], lambda plain: range(*plain)
    ),
    bytearray: WireKind(bytes, _bytearray),
    re.Pattern: WireKind(lambda x: [x.pattern, x.flags], _pattern),
    dt.timezone: WireKind(_timezone_parts, _timezone),
    zoneinfo.ZoneInfo: WireKind(_zone_key, _zone),
    **{
        cls: WireKind(str, cls)
        for cls in (
            ipaddress.IPv4Address,
            ipaddress.IPv6Address,
            ipaddress.IPv4Network,
            ipaddress.IPv6Network,
            ipaddress.IPv4Interface,
            ipaddress.IPv6Interface,
            _POSIX,
            _WINDOWS,
            type(pathlib.Path()),
        )
    },
}
"""Types and how they are stored. The wire form says the type's name."""


# -- times with a zone --------------------------------------------------------------------------


def zone_of(value: Any) -> list[Any] | None:
    """The parts of a ``datetime`` or ``time`` that ISO 8601 lacks: the key of its zone, and
    ``fold``. None if it lacks nothing, and for other values.

    Raises:
        TypeMismatch: the zone is of a foreign type, which other processes may not have.
    """
    if not isinstance(value, dt.datetime | dt.time):
        return None
    zone = value.tzinfo
    fold = value.fold
    if isinstance(zone, zoneinfo.ZoneInfo):
        return [_zone_key(zone), fold]
    is_fixed = (
        zone is None
        or type(zone) is dt.timezone
        or type(zone).__module__.startswith("pytz")  # each offset is an object of its own
        or zone.utcoffset(None) is not None
    )
    if not is_fixed:
        raise TypeMismatch(
            f"a {type(value).__name__} whose zone is a {type_name(type(zone))} cannot be stored:"
            " use zoneinfo.ZoneInfo",
            unencodable=True,
        )
    if type(zone) is dt.timezone:
        offset, name = _timezone_parts(zone)
        if name is not None:
            return [[offset, name], fold]
    return [None, fold] if fold else None


def read_with_zone(text: str, read: Callable[[str], Any], *, is_json: bool) -> Any:
    """Read a time as it is shown in JSON: ``2027-03-27T09:00:00+01:00[Europe/Berlin]``.

    If the zone has another offset at that time, as with ``09:00Z[Europe/Berlin]``, JSON input keeps
    its instant. Such a string in a stored payload keeps its local time, so that replays agree.
    """
    text, _, key = text.removesuffix("]").rpartition("[")
    plain = read(text)
    made = plain.replace(tzinfo=_zone(key))
    # When clocks go back, a local time occurs twice. Another offset means its second occurrence.
    if made.utcoffset() != plain.utcoffset():
        made = made.replace(fold=1)
    has_other_offset = plain.utcoffset() not in (None, made.utcoffset())
    if is_json and has_other_offset and isinstance(plain, dt.datetime):
        return plain.astimezone(made.tzinfo)
    return made


def with_zone(value: Any, rest: Any) -> Any:
    """Add the result of ``zone_of`` to a time that was parsed from ISO 8601."""
    key, fold = rest
    if key is None:
        return value.replace(fold=fold)
    return value.replace(tzinfo=_zone(key) if isinstance(key, str) else _timezone(key), fold=fold)


# -- subclasses of builtins ---------------------------------------------------------------------

_ATOMS: Final = (str, int, float, bytes)
_DICTS: Final = (collections.OrderedDict, collections.defaultdict, collections.Counter, dict)
_COLLECTIONS: Final = (tuple, list, set, frozenset, collections.deque)


def base_of(cls: type) -> Any:
    """The builtin type that ``cls`` extends, or is. None if there is none."""
    # The first match wins, so ``dict`` must come after its subclasses.
    for base in (*_ATOMS, *_DICTS, *_COLLECTIONS):
        if issubclass(cls, base):
            return base
    return None


def is_rebuildable(cls: type, value: Any) -> bool:
    """True if ``rebuild_subclass`` can make a ``cls`` of the builtin ``value``. Classes written in
    C, such as ``numpy.float64``, have constructors of their own.
    """
    if cls in _COLLECTIONS:
        return True
    if find_imported(type_name(cls)) is not cls:
        return False
    base = base_of(cls)
    try:
        if base in _ATOMS:
            base.__new__(cls, value)
        else:
            base.__new__(cls)
    except TypeError:
        return False
    return True


_FACTORIES: Final = {cls.__name__: cls for cls in (list, dict, set, int, float, str, bool, tuple)}


def factory_name(factory: Any) -> str:
    """The name of a type that a ``defaultdict`` uses for missing keys."""
    name = type_name(factory)
    if _FACTORIES.get(name) is not factory:
        raise TypeMismatch(
            f"a defaultdict with the default {name} cannot be stored: use a builtin type, or"
            " dict(...)",
            unencodable=True,
        )
    return name


def rebuild_subclass(cls: Any, value: Any, rest: Mapping[str, Any]) -> Any:
    """A ``cls`` with the content of the builtin ``value``. Calls no code of the class.

    ``rest`` may have the ``"factory"`` of a defaultdict, the ``"maxlen"`` of a deque, and the
    object's ``__dict__`` as ``"state"``.
    """
    if is_typed_dict(cls):
        return value  # its objects are plain dicts
    check_methods(cls, *OBJECT_HOOKS)
    base = base_of(cls)
    if base in (*_ATOMS, tuple, frozenset):
        made = base.__new__(cls, value)
    elif base in _DICTS:
        made = base.__new__(cls)
        if factory := rest.get("factory"):
            collections.defaultdict.__init__(made, _FACTORIES[factory])
        for key, item in value.items():
            base.__setitem__(made, key, item)
    else:
        made = base.__new__(cls)
        if "maxlen" in rest:
            base.__init__(made, value, rest["maxlen"])
        else:
            base.__init__(made, value)
    if state := rest.get("state"):
        made.__dict__.update(state)
    return made


@functools.cache
def slots_of(cls: type) -> dict[str, Any]:
    """The descriptors of the ``__slots__`` of a class and its bases, by attribute name."""
    return {
        name: slot
        for base in reversed(cls.__mro__)
        if "__slots__" in vars(base)
        for name, slot in vars(base).items()
        if type(slot) is types.MemberDescriptorType
    }


def set_attributes(made: Any, attributes: Mapping[str, Any]) -> None:
    """Put attributes into the slots or the ``__dict__`` of an object. Calls no code of its class.
    Those that the class has no room for any more are dropped.
    """
    if type(attributes) is not dict:
        raise TypeMismatch("the attributes of an object are malformed")
    cls: type = type(made)
    slots = slots_of(cls)
    for name, value in attributes.items():
        if type(name) is not str:
            raise TypeMismatch("the name of an attribute must be a string")
        if name in slots:
            slots[name].__set__(made, value)
        elif cls.__dictoffset__:  # its objects have a ``__dict__``
            vars(made)[name] = value


_BUILTINS: Final[dict[str, type]] = {
    **{cls.__name__: cls for cls in (int, dict, tuple, list, set, frozenset)},
    **{name: cls for cls, (name, _, _) in TEXTS.items()},
    **{type_name(cls): cls for cls in KINDS},
    **{  # Python 3.13 alone defines paths in another module
        f"{module}.{cls.__name__}": cls
        for cls in (*KINDS, *TEXTS)
        if cls.__module__.startswith("pathlib")
        for module in ("pathlib", "pathlib._local")
    },
}


def class_for(name: str, hint: Any) -> type | None:
    """The class of an annotated value that was declared as ``hint``. None if the name refers to the
    declared type, and that type is not a class, such as ``list[int]``.

    Raises:
        TypeMismatch: there is no such class in this process.
    """
    declared = origin_of(hint)
    is_class = isinstance(declared, type)
    if is_class and type_name(declared) == name:
        return typing.cast("type", declared)
    if name in _BUILTINS:
        return _BUILTINS[name]
    if describes(name, hint):
        return None
    found: Any = find_imported(name)
    if isinstance(found, type) and (
        is_fielded(found) or is_enum(found) or is_model(found) or is_url(found) or base_of(found)
    ):
        return found
    if is_class and same_name(name, type_name(declared)):
        return typing.cast("type", declared)  # its module moved, or was run as ``__main__``
    raise TypeMismatch(f"the type {name!r} is not known in this process")


def kind_named(name: str) -> type | None:
    """The type of ``KINDS`` with this name, as JSON has it."""
    found = _BUILTINS.get(name)
    return found if found in KINDS else None


def is_named(name: str, cls: type) -> bool:
    """True if an annotation with this name is about ``cls``, even if the module of ``cls`` moved,
    and not about a value in it.
    """
    return name == type_name(cls) or (
        same_name(name, type_name(cls)) and name not in _BUILTINS and find_imported(name) is None
    )


def fits(cls: type, hint: Any) -> bool:
    """True if objects of ``cls`` may be where ``hint`` is declared."""
    declared = origin_of(hint)
    if is_typed_dict(hint):
        declared = dict
    if is_any(hint) or not isinstance(declared, type) or (cls is int and declared is float):
        return True
    try:
        return issubclass(cls, declared)
    except TypeError:  # a protocol with attributes
        return True


def complete_named_tuple(cls: Any, items: Mapping[str, Any]) -> Any:
    """A NamedTuple of the items that it has today. Missing ones get their defaults."""
    check_methods(cls, "_make", "_replace", *OBJECT_HOOKS)
    values = {**cls._field_defaults, **items}
    missing = [name for name in cls._fields if name not in values]
    if missing:
        raise TypeMismatch(f"the field {missing[0]!r} is missing")
    return tuple.__new__(cls, [values[name] for name in cls._fields])
