"""Converts user values to their wire form.

``to_wire(hint)`` returns the function for a type hint. One of the ``_*_encoder`` factories builds
it, and cattrs caches it. The function checks that a value matches the hint, and writes only what
the hint does not already say (see ``payloads.forms``):

- With the hint ``Decimal``, ``Decimal("9.50")`` becomes ``"9.50"``.
- With the hint ``Any``, it is tagged with its type: ``27(["Decimal", "9.50"])``.
- If that would still lose something, such as the zone of a ``datetime``, the value is annotated:
  ``27([type name, first, rest])``. ``first`` is the simple form, and ``rest`` is what it lacks.

A value that could not be restored faithfully is refused with ``TypeMismatch``. A *fielded* class is
a dataclass or an attrs class, and a *model* is a Pydantic model.

**When you change this module,** keep the bytes and the error messages of existing runs as they are,
because their histories contain both. That is the purpose of level tests such as ``_is_faithful``.
``worded`` keeps an older run's wording. ``shortcuts.writers`` must produce the same values.

An encoder looks up the encoders of its parts (``hooks``) at its first call, so that types may be
recursive. Several threads may do that at once, so the list is filled in a single assignment.

**Side effects.** ``CALL`` is the thread's state for the current payload. ``findable``, ``_noted``
and ``note_member`` add classes and enum members to ``CALL.named``, from which the payload's
description is built. Without that entry, a later change to the class could go unnoticed.

``tests/codec/payloads/test_equal_or_refused.py`` checks that values come back equal, and
``tests/codec/shortcuts/test_generated_code.py`` compares this module with the generated writers.
"""

import collections
import datetime as dt
import enum
import functools
import math
import pathlib
import re
import types
import typing
import uuid
from collections.abc import Callable, Hashable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from contextlib import suppress
from typing import Any, Final

import cattrs
from cattrs.gen import make_dict_unstructure_fn, make_dict_unstructure_fn_from_attrs, override
from cbor2 import CBORTag

from flowactor._support.lazy_annotations import required_keys
from flowactor.codec.cbor import FrozenMap
from flowactor.codec.old_wording import worded
from flowactor.codec.payloads import numpy_values
from flowactor.codec.payloads.context import CALL, level_in_effect
from flowactor.codec.payloads.converter_registry import (
    CONVERTERS,
    Converter,
    call_converter,
    converter_of,
    has_converter,
)
from flowactor.codec.payloads.declared_classes import is_declared, note_sent
from flowactor.codec.payloads.fields import (
    Layout,
    field_hints,
    layout_of,
    own_state,
    rebuild,
    text_hints,
    unannotated_fields,
)
from flowactor.codec.payloads.forms import (
    NO_FIRST_FORM,
    OBJECT_TAG,
    annotated,
    freeze,
    in_order,
    is_annotated,
    sort_key,
)
from flowactor.codec.payloads.guard import constructor_code
from flowactor.codec.payloads.kinds import KINDS, factory_name, is_rebuildable, slots_of, zone_of
from flowactor.codec.payloads.models import model_fields, model_parts
from flowactor.codec.payloads.types import (
    BUILTIN,
    MAPPINGS,
    SEQUENCES,
    SETS,
    TEXTS,
    TypeMismatch,
    argument,
    bare,
    converts_items,
    describe,
    expected,
    first_mismatch,
    inside,
    is_any,
    is_enum,
    is_fielded,
    is_foreign,
    is_instance,
    is_mapping,
    is_model,
    is_named_tuple,
    is_tuple,
    is_typed_dict,
    is_typed_pattern,
    is_union,
    is_url,
    known_to,
    look_alikes,
    members_of,
    origin_of,
    tag_of,
    type_name,
    unfrozen,
)
from flowactor.codec.payloads.unresolved_hints import (
    refusing_old_runs,
    untyped_attributes,
    would_fail_in_cattrs,
)
from flowactor.codec.truncation import shown
from flowactor.levels import (
    CONVERTER_ADVICE,
    DESCRIBED_VALUES,
    FAITHFUL_VALUES,
    LIBRARY_VALUES,
    NAMED_VALUES,
    NUMPY_VALUES,
    UNCONVERTED_VALUES,
)

Encode = Callable[[Any], Any]

_ATOMS: Final = (str, int, float, bytes)
"""A value of a subclass is encoded as the first matching type, and the name of its class."""
_CONTENT: Final = (str, bytes, dict, FrozenMap, list, tuple, set, frozenset)
"""A dataclass that extends one of these has content besides its fields, which would be lost."""
_COPIES: Final[dict[type, Encode]] = {
    str: str.__str__,
    int: int.__int__,
    float: float.__float__,
    bytes: bytes.__bytes__,
}
"""``str(value)`` would ask the subclass, which may answer with something else."""
_STANDARD: Final = frozenset({dict, list, tuple, set, frozenset, collections.deque})
_ASYNCPG_UUID: Final = "asyncpg.pgproto.pgproto.UUID"
"""The class of every UUID that asyncpg reads. It adds nothing to ``uuid.UUID`` but speed."""
_EXACT_FLOATS: Final = 2**53
"""Up to here, a float equals each integer."""
_LISTED_MEMBERS_MAX: Final = 16
"""An enum of all countries would otherwise add kilobytes to every value."""


# -- values that cannot be stored -----------------------------------------------------------------


def unstorable(value: Any) -> TypeMismatch | None:
    """The error for a value that cannot be stored with any hint, or None if it can."""
    kind = type(value)
    known = isinstance(value, (*BUILTIN, *TEXTS, list, tuple, dict, set, frozenset, enum.Enum))
    if known or is_fielded(kind) or is_model(kind) or has_converter(kind):
        return None
    if numpy_values.is_supported(value):
        return None
    text = f"a value of type {type_name(kind)} cannot be stored"
    return TypeMismatch(f"{text}: use {_advice(value)}", unencodable=True)


def _advice(value: Any) -> str:
    converter = ""
    if level_in_effect(CALL.level) >= CONVERTER_ADVICE and type(value) not in KINDS:
        name = type(value).__name__
        converter = f", or call fa.register_converter({name}, encode=..., decode=...)"
    if isinstance(value, Mapping):
        return f"dict(...){converter}"
    if isinstance(value, KeysView | ItemsView | ValuesView | Iterator):
        return "list(...)"
    if hasattr(value, "tolist"):
        return f"its tolist(){converter}"
    if hasattr(value, "get_secret_value"):
        return "the name of the secret, because histories can be read"
    if isinstance(value, BaseException):
        return "str(error), or raise it"
    if isinstance(value, type | types.FunctionType):
        return "its name"
    model = "a Pydantic model, " if converter else ""  # older runs have recorded the shorter advice
    return f"{model}an attrs class, a dataclass, an enum or builtins{converter}"


# -- single values --------------------------------------------------------------------------------


def _is_faithful() -> bool:
    """False for a run that started before subclasses were stored faithfully."""
    return level_in_effect(CALL.level) >= FAITHFUL_VALUES


def _is_described() -> bool:
    """False for a run that started before values were stored with a description."""
    return level_in_effect(CALL.level) >= DESCRIBED_VALUES


def _would_change_error(value: Any, plain: Any) -> TypeMismatch:
    base = type_name(type(plain))
    return TypeMismatch(
        f"{shown(value)} of type {type_name(type(value))} cannot be stored, because it would come"
        f" back as {shown(plain)}, which is not equal: convert it to a {base}, or pass None for a"
        " missing value",
        unencodable=True,
    )


def _check_equal(value: Any, plain: Any) -> None:
    """Refuse an object of a subclass that differs from the ``plain`` value that would arrive."""
    if type(value).__eq__ is type(plain).__eq__ or (type(plain) is float and math.isnan(plain)):
        return
    with suppress(Exception):  # users' code; a value that cannot be compared is not equal
        if value == plain:
            return
    raise _would_change_error(value, plain)


def _atom(value: Any, base: type) -> Any:
    """The builtin value in an object of a subclass of ``base``."""
    return _COPIES[base](value) if _is_faithful() else base(value)


def _builtin_encoder(cls: type) -> Encode:
    def encode(value: Any) -> Any:
        kind = type(value)
        if kind is cls:
            return value
        if isinstance(value, enum.Enum) and isinstance(value, cls):
            note_member(value)
            return annotated(findable(kind), _encode_any(value.value))
        if isinstance(value, cls) and kind is not bool:
            return _with_class(value, cls, _atom(value, cls))
        if cls is float and kind is int:
            return _as_float(value)
        if (builtin := numpy_values.as_builtin(value, cls)) is not None:
            return encode(builtin)
        raise unstorable(value) or expected(describe(cls), value)

    return encode


def _as_float(value: int) -> Any:
    """An integer where a float is declared. It remains an integer if no float equals it."""
    if -_EXACT_FLOATS <= value <= _EXACT_FLOATS:
        return float(value)
    try:
        first = float(value)
    except OverflowError:
        return annotated("int", NO_FIRST_FORM, value)
    return first if first == value else annotated("int", first, value)


def _text_encoder(cls: type) -> Encode:
    name, write, _ = TEXTS[cls]

    def encode(value: Any) -> Any:
        # A ``datetime`` is an instance of ``date``, but would lose its time if it were accepted.
        if unfrozen(type(value)) is cls or (isinstance(value, cls) and name != "date"):
            if type(value) is not cls and _is_faithful():
                if isinstance(value, enum.Enum):
                    note_member(value)
                value = _as_base(value, cls)
            rest = zone_of(value)
            return write(value) if rest is None else annotated(name, write(value), rest)
        raise unstorable(value) or expected(name, value)

    return encode


def _as_base(value: Any, cls: Any) -> Any:
    """Convert an object of a subclass to an equal ``cls``, or refuse it, as for ``pandas.NaT``."""
    plain: Any
    if cls is dt.timedelta:
        plain = cls.__pos__(value)
    elif cls is unfrozen(dt.datetime):
        plain = cls.combine(cls.date(value), cls.timetz(value))
    elif cls is unfrozen(dt.date):
        plain = cls.fromordinal(value.toordinal())
    elif cls is dt.time:
        plain = dt.datetime.combine(dt.date.min, value).timetz()
    else:
        plain = cls(cls.__str__(value))
    _check_equal(value, plain)
    return plain


def _kind_encoder(cls: type) -> Encode:
    name = type_name(cls)
    write = KINDS[cls].write

    def encode(value: Any) -> Any:
        if type(value) is cls:
            return annotated(name, NO_FIRST_FORM, write(value))
        if isinstance(value, cls) and numpy_values.is_supported(value):  # ``numpy.complex128``
            return numpy_values.to_wire_form(value)
        raise unstorable(value) or expected(name, value)

    return encode


def _encode_path(value: Any) -> Any:
    """A value declared as ``Path``. The first release stored its text."""
    if isinstance(value, pathlib.Path):
        return str(value) if type(value) in KINDS else _encode_any(value)
    raise unstorable(value) or expected("pathlib.Path", value)


def findable(cls: type) -> str:
    """The name by which other processes find this class."""
    if "<locals>" in cls.__qualname__:
        raise TypeMismatch(
            f"{type_name(cls)} is defined inside a function, where no other process can find it: "
            "define it at the top of a module, or name it in a type hint",
            unencodable=True,
        )
    return _noted(cls)


def _noted(cls: type) -> str:
    """Return the name of a class, and note the class for the payload's description."""
    if cls not in CALL.named:
        CALL.named |= {cls}
    if CALL.is_request:
        # The guard of a node in this process then trusts the class.
        note_sent(cls)
    return type_name(cls)


def is_large_enum(cls: Any) -> bool:
    """True if a description should list only those members of an enum that its value contains."""
    return len(cls._member_map_) > _LISTED_MEMBERS_MAX


def note_member(member: Any) -> None:
    """Note that a value contains this member of an enum."""
    cls = type(member)
    key = (cls, member._name_)
    # A description always lists the members of small enums, and members with integer values.
    if is_large_enum(cls) and type(member._value_) is not int and key not in CALL.named:
        CALL.named |= {key}


def _named(cls: type, plain: Any) -> CBORTag:
    """An object with its type name. If it has an annotation, the first form gets the name."""
    name = findable(cls)
    if is_annotated(plain) and plain.value[0] == name:
        _, first, rest = plain.value
        return annotated(name, _tagged(name, first), rest)
    return CBORTag(OBJECT_TAG, (name, plain))


def _tagged(name: str, first: Any) -> Any:
    """Wrap a wire form with a type name, unless it is absent or already has a name."""
    if first is NO_FIRST_FORM or isinstance(first, CBORTag):
        return first
    return CBORTag(OBJECT_TAG, (name, first))


def _encode_any(value: Any) -> Any:
    """Encode a value without a hint. Except for builtins, it carries the name of its type."""
    kind = type(value)
    if kind in BUILTIN:
        return value
    if kind is list:
        return [_encode_any(item) for item in value]
    if kind is dict or (isinstance(value, dict) and not is_fielded(kind)):
        pairs = (value if kind is dict else _content(value)).items()
        # ``freeze`` makes a wire form hashable.
        plain = {freeze(_encode_any(key)): _encode_any(item) for key, item in pairs}
        return _with_class(value, dict, plain)
    if isinstance(value, enum.Enum):
        return _named(kind, _encode_member(value))
    if isinstance(value, (tuple, set, frozenset)):
        base: type = tuple
        if not isinstance(value, tuple):
            base = set if isinstance(value, set) else frozenset
        items = [_encode_any(item) for item in (value if kind is base else _content(value))]
        tagged = (base.__name__, items if base is tuple else _sorted(items))
        return _with_class(value, base, CBORTag(OBJECT_TAG, tagged))
    if kind in TEXTS:
        name, write, _ = TEXTS[kind]
        first = CBORTag(OBJECT_TAG, (name, write(value)))
        rest = zone_of(value)
        return first if rest is None else annotated(name, first, rest)
    if is_fielded(kind) and kind not in CONVERTERS:
        return _named(kind, to_wire(kind)(value))
    return _encode_other(value)


def _encode_member(value: enum.Enum) -> Any:
    """The value of a member of an enum, or its name if the value cannot be stored."""
    note_member(value)
    try:
        return _encode_any(value.value)
    except TypeMismatch:
        return annotated(type_name(type(value)), NO_FIRST_FORM, value.name)


def _encode_other(value: Any) -> Any:
    """The rarer cases of ``_encode_any``."""
    kind = type(value)
    if converter := converter_of(kind):
        return _convert(value, converter)
    if (real := unfrozen(kind)) is not kind:
        return _encode_any(_as_base(value, real))
    if type_name(kind) == _ASYNCPG_UUID and level_in_effect(CALL.level) >= LIBRARY_VALUES:
        return _encode_any(_as_base(value, uuid.UUID))
    if kind in KINDS or is_model(kind):
        findable(kind)
        return to_wire(kind)(value)
    if is_url(kind):
        return annotated(type_name(kind), NO_FIRST_FORM, str(value))
    for base in _ATOMS:
        if isinstance(value, base):
            return _with_class(value, base, _encode_any(_atom(value, base)))
    if numpy_values.is_supported(value):
        return numpy_values.to_wire_form(value)
    if isinstance(value, list):
        return _with_class(value, list, [_encode_any(item) for item in _content(value)])
    if isinstance(value, collections.deque):
        items = [_encode_any(item) for item in _content(value)]
        return _with_class(value, None, NO_FIRST_FORM, items=items)
    raise unstorable(value) or expected("a value that can be stored", value)


# -- collections ----------------------------------------------------------------------------------


def _sorted(items: list[Any]) -> list[Any]:
    """Set elements sorted by their bytes, because iteration order depends on the hash seed."""
    return sorted(items, key=sort_key)


def _content(value: Any) -> Any:
    """The contents of a collection, from which its copy is filled. A subclass may show something
    else: Django's ``QueryDict`` holds lists, and its ``items()`` are their last elements.
    """
    if type(value) in _STANDARD or not _is_faithful():
        return value
    if isinstance(value, dict):
        base: Any = collections.OrderedDict if isinstance(value, collections.OrderedDict) else dict
        return {key: dict.__getitem__(value, key) for key in base.__iter__(value)}
    base = next(base for base in type(value).__mro__ if base in _STANDARD)
    return list(base.__iter__(value))


def _with_class(value: Any, declared: type | None, first: Any, **rest: Any) -> Any:
    """Annotate the wire form ``first`` of a builtin, or of its subclass, with whatever it lacks:
    the class if it is not the ``declared`` one, the order of a dict, and any attributes. If nothing
    is lacking, return ``first`` itself.
    """
    kind = type(value)
    if kind is dict and declared is dict:
        order = in_order(first)
        return annotated("dict", first, {"order": order}) if order else first
    if isinstance(value, dict):
        if order := in_order(first):
            rest["order"] = order
        if isinstance(value, collections.defaultdict) and value.default_factory is not None:
            rest["factory"] = factory_name(value.default_factory)
    elif isinstance(value, collections.deque) and value.maxlen is not None:
        rest["maxlen"] = value.maxlen
    if kind is declared and (kind in _STANDARD or not _has_attributes(value)):
        return annotated(type_name(kind), first, rest) if rest else first
    # From here on, the value has another class than the declared one, or has attributes.
    if kind not in _STANDARD and is_fielded(kind) and _is_faithful():
        raise _has_fields_and_content(kind)
    if kind is not declared and not is_rebuildable(kind, value):
        if isinstance(value, _ATOMS):
            if _is_faithful():
                _check_equal(value, first)
            return first  # numpy.float64 equals the float that arrives
        raise TypeMismatch(f"a value of type {type_name(kind)} cannot be stored", unencodable=True)
    if state := getattr(value, "__dict__", None):
        rest["state"] = {name: _encode_any(item) for name, item in state.items()}
    if (attributes := _other_attributes(value)) and _is_faithful():
        rest["attributes"] = {name: _encode_any(item) for name, item in attributes.items()}
    if is_named_tuple(kind):
        has_other_items = tuple.__len__(value) != len(value._fields)  # ``platform.uname()``
        if has_other_items and level_in_effect(CALL.level) >= UNCONVERTED_VALUES:
            text = f"{type_name(kind)} cannot be stored, because it computes a field: use _asdict()"
            raise TypeMismatch(text, unencodable=True)
        _noted(kind)
        if CALL.kept and kind is not declared:  # it may have been written without its kept fields
            # Counting it as new makes ``KeptFields.check`` refuse a write that loses such fields.
            CALL.kept.new.add(type_name(kind))
    elif CALL.is_request:
        note_sent(kind)
    return annotated(type_name(kind), first, rest or None)


def _has_fields_and_content(cls: type) -> TypeMismatch:
    return TypeMismatch(
        f"{type_name(cls)} has fields and extends a builtin type: use one or the other",
        unencodable=True,
    )


def _has_attributes(value: Any) -> bool:
    """True for an object of a declared subclass that is more than its content."""
    return bool(getattr(value, "__dict__", None) or _other_attributes(value)) and _is_faithful()


def _other_attributes(value: Any) -> dict[str, Any]:
    """The attributes that readers do not take from ``"state"``: slots, and the attributes of a
    subclass of a named tuple.
    """
    kind: type = type(value)
    found = dict(getattr(value, "__dict__", ())) if is_named_tuple(kind) else {}
    for name, slot in slots_of(kind).items():
        with suppress(AttributeError):  # it is not set
            found[name] = slot.__get__(value)
    return found


def _each_encoder(hint: Any, accepted: Any, declared: type, *, ordered: bool) -> Encode:
    """The encoder of a collection whose items all have one type. Values must be instances of
    ``accepted``. A reader builds the class ``declared`` unless the value names another.
    """
    element = argument(hint, 0)
    hook: Encode | None = None

    def encode(value: Any) -> Any:
        nonlocal hook
        if not isinstance(value, accepted):
            raise unstorable(value) or expected(describe(hint), value)
        if hook is None:
            hook = to_wire(element)
        content: Any = value if type(value) is declared else _content(value)
        items = list(map(hook, content))
        items = items if ordered else _sorted(items)
        is_plain = declared is list and type(value) is list
        return items if is_plain else _with_class(value, declared, items)

    return encode


def _sequence_encoder(hint: Any, _: Any) -> Encode:
    accepted = (list,) if origin_of(hint) is list else (list, tuple)
    return _each_encoder(hint, accepted, list, ordered=True)


def _deque_encoder(hint: Any, _: Any) -> Encode:
    return _each_encoder(hint, collections.deque, collections.deque, ordered=True)


def _set_encoder(hint: Any, _: Any) -> Encode:
    origin = origin_of(hint)
    if origin in (set, frozenset):
        return _each_encoder(hint, origin, origin, ordered=False)
    return _each_encoder(hint, (set, frozenset), set, ordered=False)


def _tuple_encoder(hint: Any, _: Any) -> Encode:
    elements = typing.get_args(hint)
    if not elements or elements[-1] is Ellipsis:
        return _each_encoder(hint, tuple, tuple, ordered=True)
    hooks: list[Encode] = []

    def encode(value: Any) -> Any:
        if not isinstance(value, tuple) or len(value) != len(elements):
            raise unstorable(value) or expected(describe(hint), value)
        if not hooks:
            hooks[:] = list(map(to_wire, elements))
        if type(value) is tuple:
            return [hook(item) for hook, item in zip(hooks, value, strict=True)]
        items = [hook(item) for hook, item in zip(hooks, _content(value), strict=True)]
        return _with_class(value, tuple, items)

    return encode


def _mapping_encoder(hint: Any, _: Any) -> Encode:
    origin = origin_of(hint)
    declared = dict if origin in MAPPINGS else origin
    hooks: list[Encode] = []

    def encode(value: Any) -> Any:
        if not isinstance(value, declared):
            raise unstorable(value) or expected(describe(hint), value)
        if not hooks:
            item_hint = int if declared is collections.Counter else argument(hint, 1)
            hooks[:] = to_wire(argument(hint, 0)), to_wire(item_hint)
        key_hook, hook = hooks
        pairs = (value if type(value) is dict else _content(value)).items()
        plain = {freeze(key_hook(key)): hook(item) for key, item in pairs}
        return _with_class(value, declared, plain)

    return encode


# -- classes with fields --------------------------------------------------------------------------


def _fielded_encoder(hint: Any, converter: cattrs.Converter) -> Encode:
    """The encoder of a dataclass or attrs class. If calling the constructor with the fields
    restores the object (``layout.is_plain``), a map of them is enough. Otherwise see
    ``_all_fields``.
    """
    cls = origin_of(hint)
    write = _fields_encoder(hint, converter)
    layout = layout_of(cls)
    has_content = issubclass(cls, _CONTENT)
    is_deque = issubclass(cls, collections.deque)
    has_code = layout.is_plain and constructor_code(cls) is not None
    # cattrs refuses the None in ``count: int = None``. ``_all_fields`` then writes the object.
    has_none_default = any(field.allows_none for field in layout.fields)
    fields: dict[str, Encode] = {}

    def encode(value: Any) -> Any:
        kind = type(value)
        if kind is not cls:
            if is_fielded(kind) and isinstance(value, cls):
                if kind in CONVERTERS:
                    return _convert(value, CONVERTERS[kind])
                return _of_subclass(kind, cls, to_wire(kind)(value))
            raise unstorable(value) or expected(type_name(cls), value)
        if (has_content and value) or (is_deque and value and _is_faithful()):
            raise _has_fields_and_content(cls)
        kept = CALL.kept and _kept_fields(value, cls)
        # A node may refuse to run the constructor of an undeclared class for a client. Such an
        # object gets an annotation, from which it is rebuilt without its constructor.
        if layout.is_plain and not (has_code and is_undeclared_in_request(cls)):
            try:
                return write(value) | kept if kept else write(value)
            except TypeMismatch:
                if not has_none_default:
                    raise
        if not fields:
            fields.update(_field_encoders(hint, layout))
        plain = _all_fields(value, layout, fields, write)
        _, _, rest = plain.value
        other_fields = rest[0]
        other_fields.update(kept or {})
        return plain

    return refusing_old_runs(cls, encode)


def _kept_fields(value: Any, cls: type) -> dict[str, Any]:
    """The wire forms of the fields that an object was stored with, but that its class lacks."""
    kept = CALL.kept and CALL.kept.of(value, cls)
    return dict(kept.fields) if kept else {}


def _fields_encoder(hint: Any, converter: cattrs.Converter) -> Encode:
    """Converts the fields that are parameters of the constructor to a map."""
    cls = origin_of(hint)
    is_unresolved = would_fail_in_cattrs(cls)

    def made_of(hints: Mapping[str, Any]) -> Encode:
        lazy: Any = {name: override(unstruct_hook=_lazily(inner)) for name, inner in hints.items()}
        if is_unresolved:
            fields = untyped_attributes(cls)
            return make_dict_unstructure_fn_from_attrs(fields, cls, converter, **lazy)
        return make_dict_unstructure_fn(hint, converter, **lazy)

    hints = field_hints(hint)
    if is_unresolved:
        return made_of(hints | unannotated_fields(cls))
    write = made_of(text_hints(hint))
    # cattrs encodes a type variable by the class of the value, without naming that class.
    # So such fields get our own hooks.
    open_hints = {name: found for name, found in hints.items() if _has_variable(found)}
    # It does the same for a field without any type.
    untyped = {name: Any for name, found in unannotated_fields(cls).items() if found is Any}
    if not open_hints and not untyped:
        return write
    # Each of these two gaps was closed at another level, and older runs must keep their bytes.
    write_named = made_of(text_hints(hint) | open_hints)
    write_all_named = made_of(text_hints(hint) | open_hints | untyped)

    def encode(value: Any) -> Any:
        if level_in_effect(CALL.level) >= UNCONVERTED_VALUES:
            return write_all_named(value)
        return write_named(value) if _is_described() else write(value)

    return encode


def _has_variable(hint: Any) -> bool:
    return isinstance(hint, typing.TypeVar) or any(map(_has_variable, typing.get_args(hint)))


def is_undeclared_in_request(cls: type) -> bool:
    """True if the node will have to rebuild objects of this class without running its code."""
    return CALL.is_request and not is_declared(cls)


def _lazily(hint: Any) -> Encode:
    return lambda value: to_wire(hint)(value)  # noqa: PLW0108  # finds the hook at the first use


def _of_subclass(kind: type, cls: type, plain: Any) -> Any:
    """An object of a subclass of the declared class."""
    found = _named(kind, plain)
    if kind.__name__ == cls.__name__ and not is_annotated(found):
        return annotated(type_name(kind), found)  # the last part of a name would be ambiguous
    return found


def _field_encoders(hint: Any, layout: Layout) -> dict[str, Encode]:
    hints = field_hints(hint)
    return {field.name: to_wire(hints.get(field.name, Any)) for field in layout.fields}


def _all_fields(value: Any, layout: Layout, fields: Mapping[str, Encode], write: Encode) -> Any:
    """Encode an object that its constructor's parameters alone would not restore.

    ``others`` are the fields that are not parameters, and ``attributes`` are instance attributes
    that are not fields at all. The ``rest`` of the annotation is one of:

    - ``[others, False]``: there are no attributes.
    - ``[others, True]``: running the constructor recreates the attributes.
    - ``[others, True, attributes]``: set the attributes instead of running the constructor.
    - ``[others, True, None, None, attributes]``: run the constructor, and then set the attributes.

    The padding is there because readers take four elements for a model. Older versions ignore the
    fifth element.
    """
    initialize = bool(own_state(value, layout))
    store = _stored_attributes if _is_described() else _constructed_attributes
    attributes = store(value, layout) if initialize else []
    try:
        first = write(value)
        names = [field.name for field in layout.fields if not field.is_parameter]
    except (TypeMismatch, AttributeError):
        # A field is unset or does not match its hint, so put all fields into the annotation.
        first, names = NO_FIRST_FORM, list(fields)
    others = {name: fields[name](getattr(value, name)) for name in names if hasattr(value, name)}
    return annotated(type_name(type(value)), first, [others, initialize, *attributes])


def _stored_attributes(value: Any, layout: Layout) -> list[Any]:
    """The parts of an annotation that hold the attributes which are not fields.

    The reader calls the constructor if it can. That recreates locks, caches and references to the
    fields. So only the attributes are stored that the constructor would not set to the same value.
    """
    cls: type = type(value)
    state = own_state(value, layout)
    if is_undeclared_in_request(cls):  # the node may not run the constructor, so send everything
        stored = _storable(state)
        if len(stored) == len(state):
            return [stored]
    try:
        made = rebuild(cls, {name: getattr(value, name) for name in layout.names}, initialize=True)
    except Exception as error:  # runs users' code
        stored = _storable(state)
        if lost := state.keys() - stored.keys():
            reason = f"its constructor does not accept its fields again ({first_mismatch(error)})"
            raise _lost_attribute(cls, min(lost), reason) from error
        return [stored]
    recreated = vars(made)
    # If the constructor uses randomness or the clock, equality proves nothing. All attributes that
    # are hashed by value, such as numbers, strings and dates, are then stored.
    may_be_luck = _draws_values(cls)
    different = {
        name: item
        for name, item in state.items()
        if name not in recreated
        or (may_be_luck and isinstance(item, Hashable) and _has_own(item, "__hash__"))
        or not _is_same(item, recreated[name])
    }
    stored = _storable(different)
    if layout.has_other_parameters:
        # An attribute that cannot be stored may come from a parameter that the reader lacks.
        for name in sorted(different.keys() - stored.keys()):
            if not _may_be_equal(state[name], recreated.get(name)):
                reason = "its constructor needs more than the fields to set it"
                raise _lost_attribute(cls, name, reason)
    return [None, None, stored] if stored else []


_DRAWING: Final = re.compile(r"rand|choice|sample|secrets|^(today|now|utcnow|time)$")


@functools.cache
def _draws_values(cls: type) -> bool:
    """True if the constructor seems to use randomness or the clock. Then two calls may agree by
    luck, or only for today.
    """
    hooks = ("__init__", "__post_init__", "__attrs_post_init__")
    methods = (vars(base).get(hook) for base in cls.__mro__ for hook in hooks)
    codes = (getattr(method, "__code__", None) for method in methods)
    return any(_DRAWING.search(name) for code in codes if code for name in code.co_names)


def _is_same(first: Any, second: Any) -> bool:
    """True if two attributes are equal, or would be stored in the same way."""
    if type(first) is not type(second):
        return False
    with suppress(Exception):  # users' code; an array has no single answer
        if first is second or first == second:
            return True
    forms = _storable({"first": first, "second": second})
    return len(forms) == 2 and bool(forms["first"] == forms["second"])


def _storable(attributes: Mapping[str, Any]) -> dict[str, Any]:
    """The wire forms of the attributes that can be stored."""
    found = {}
    is_nested = CALL.in_attributes
    CALL.in_attributes = True
    try:
        for name, item in attributes.items():
            try:
                found[name] = _encode_any(item)
            except TypeMismatch:
                continue
            except RecursionError:  # it refers back to its owner
                if is_nested:
                    raise  # only the outermost object drops the attribute that leads to the cycle
    finally:
        CALL.in_attributes = is_nested
    return found


def _has_own(value: Any, method: str) -> bool:
    return getattr(type(value), method) is not getattr(object, method)


def _may_be_equal(first: Any, second: Any) -> bool:
    """False if two values differ by their type, or by their own comparison."""
    if type(first) is not type(second):
        return False
    with suppress(Exception):  # users' code
        return not _has_own(first, "__eq__") or bool(first == second)
    return True


def _lost_attribute(cls: type, name: str, reason: str) -> TypeMismatch:
    return TypeMismatch(
        f"the attribute {name!r} of {type_name(cls)} cannot be stored, and {reason}: compute it in"
        " a property",
        unencodable=True,
    )


def _constructed_attributes(value: Any, layout: Layout) -> list[Any]:
    """For older runs: check that an object can be rebuilt whose constructor sets attributes that
    are not fields.

    Returns:
        A list with the wire form of these attributes if the node may not call the constructor, and
        they can be stored. Otherwise an empty list.
    """
    cls = type(value)
    try:
        made = rebuild(cls, {name: getattr(value, name) for name in layout.names}, initialize=True)
    except Exception as error:  # runs users' code
        raise TypeMismatch(
            f"{type_name(cls)} has attributes that {worded('are not fields')}, and its constructor"
            f" does not accept its own fields again ({first_mismatch(error)}): declare them as"
            " fields",
            unencodable=True,
        ) from error
    if is_undeclared_in_request(cls):
        with suppress(TypeMismatch, RecursionError):  # the node asks for a declaration
            return [_encode_any({k: x for k, x in vars(made).items() if k not in layout.names})]
    return []


def _typed_dict_encoder(hint: Any, _: Any) -> Encode:
    cls = origin_of(hint)
    hints = field_hints(hint)
    hooks: dict[str, Encode] = {}

    def encode(value: Any) -> Any:
        if not isinstance(value, dict):
            raise unstorable(value) or expected(type_name(cls), value)
        if not hooks:
            hooks.update({name: to_wire(inner) for name, inner in hints.items()})
        if unknown := value.keys() - hooks.keys():
            raise TypeMismatch(f"{type_name(cls)} has no field {min(unknown, key=repr)!r}")
        if missing := required_keys(cls) - value.keys():
            raise TypeMismatch(f"the field {min(missing)!r} is missing")
        plain = {key: hooks[key](item) for key, item in _content(value).items()}
        return _with_class(value, dict, plain | _kept_fields(value, cls))

    return refusing_old_runs(cls, encode)


def _named_tuple_encoder(hint: Any, _: Any) -> Encode:
    cls = origin_of(hint)
    hints = field_hints(hint)
    hooks: list[Encode] = []

    def encode(value: Any) -> Any:
        if not isinstance(value, cls):
            raise unstorable(value) or expected(type_name(cls), value)
        if not hooks:
            hooks[:] = [to_wire(hints.get(name, Any)) for name in cls._fields]
        items = value if type(value).__iter__ is tuple.__iter__ else _content(value)
        plain = [hook(item) for hook, item in zip(hooks, items, strict=True)]
        return _with_class(value, cls, [*plain, *_kept_fields(value, cls).values()])

    return refusing_old_runs(cls, encode)


def _model_encoder(cls: Any, _: Any) -> Encode:
    def encode(value: Any) -> Any:
        kind = type(value)
        if not isinstance(value, cls):
            raise unstorable(value) or expected(type_name(cls), value)
        if kind is not cls:
            if kind in CONVERTERS:
                return _convert(value, CONVERTERS[kind])
            findable(kind)
        parts = model_parts(value, to_wire)
        if kept := CALL.kept and CALL.kept.of(value, kind):
            # Add the stored fields that the class lacks, and whether they were set explicitly.
            fields, given, extra, private = parts
            given = sorted({*given, *(name for name in kept.given if name in kept.fields)})
            parts = [fields | kept.fields, given, extra, private]
        return annotated(type_name(kind), NO_FIRST_FORM, parts)

    return encode


def _enum_encoder(cls: Any, _: Any) -> Encode:
    def encode(value: Any) -> Any:
        if type(value) is not cls:
            raise unstorable(value) or expected(type_name(cls), value)
        return _encode_member(value)

    return encode


def _literal_encoder(hint: Any, _: Any) -> Encode:
    allowed = typing.get_args(hint)
    convert = cattrs.Converter().get_unstructure_hook(hint)

    def encode(value: Any) -> Any:
        is_allowed = isinstance(value, (*BUILTIN, enum.Enum)) and value in allowed
        if not is_allowed and _is_described():
            raise unstorable(value) or expected(describe(hint), value)
        return convert(value)

    return encode


def _foreign_encoder(cls: Any, _: Any) -> Encode:
    """For a hint such as an abstract base class. The value is stored with its own class name."""

    def encode(value: Any) -> Any:
        if not is_instance(value, cls):
            raise unstorable(value) or expected(type_name(cls), value)
        return _encode_any(value)

    return encode


def _is_frozen_map(hint: Any) -> bool:
    """True for hints such as ``frozendict[str, int]``. cattrs would accept their values, and they
    would come back in another order.
    """
    origin = typing.get_origin(hint)
    return isinstance(origin, type) and issubclass(origin, FrozenMap)


def _numpy_encoder(hint: Any, _: Any) -> Encode:
    encode = _foreign_encoder(numpy_values.numpy_class(hint), None)
    if isinstance(hint, type):
        return encode
    # Older runs did not check a hint such as ``NDArray[float32]``, and stored a list as it was.
    return lambda value: encode(value) if level_in_effect(CALL.level) >= NUMPY_VALUES else value


# -- classes with a converter ---------------------------------------------------------------------


def _converted_encoder(hint: Any, _: Any) -> Encode:
    return _foreign_encoder(origin_of(hint), None)


def _convert(value: Any, converter: Converter) -> CBORTag:
    """The wire form of an object whose class has a converter, or inherits one."""
    kind = type(value)
    try:
        stored = call_converter(converter.encode, value)
        # An inherited converter must restore the subclass, which only a trial can show.
        returned = kind if kind is converter.cls else type(call_converter(converter.decode, stored))
    except Exception as error:  # runs users' code
        raise _converter_failed(converter, f"raised {type(error).__name__}: {error}") from error
    if returned is not kind:
        raise _converter_failed(
            converter,
            f"would turn a {type_name(kind)} into a {type_name(returned)}: register a converter"
            " for the subclass",
        )
    if converter_of(type(stored)) is converter:
        raise _converter_failed(converter, "must encode the object as a value of another type")
    is_new = converter.cls not in CALL.named and level_in_effect(CALL.level) >= NAMED_VALUES
    if is_new and converter.has_typed_output:
        CALL.named |= {converter.cls}
    try:
        return converter.wrap(to_wire(converter.stored_type)(stored))
    except TypeMismatch as error:
        found = locate(stored, converter.stored_type, error)
        at = f" at ${found.path}" if found.path else ""
        raise _converter_failed(converter, f"returned an invalid value{at}: {found.text}") from None


def _converter_failed(converter: Converter, problem: str) -> TypeMismatch:
    return TypeMismatch(f"the converter of {converter.name} {problem}", unencodable=True)


# -- unions ---------------------------------------------------------------------------------------


def _union_encoder(hint: Any, _: Any) -> Encode:
    """The encoder of a union. It uses the first member that accepts the value, and starts with the
    members that have exactly the value's class.
    """
    members, optional = members_of(hint)
    tags = [tag_of(member) if len(members) > 1 else None for member in members]
    alike = look_alikes(members)
    # Members that would convert plain items, such as a list of an ``IntEnum``, come last.
    tried = sorted(range(len(members)), key=lambda index: converts_items(members[index]))
    hooks: list[Encode] = []

    def encode(value: Any) -> Any:
        if value is None and optional:
            return None
        if not hooks:
            hooks[:] = list(map(to_wire, members))
        if len(hooks) == 1:
            return hooks[0](value)
        kind = type(value)
        order = sorted(tried, key=lambda index: origin_of(members[index]) is not kind)
        for index in order:
            try:
                plain = hooks[index](value)
            except TypeMismatch:
                if has_converter(members[index]) and isinstance(value, origin_of(members[index])):
                    raise  # this is the right member, so report the error of its converter
                continue
            return _of_member(members[index], plain, tags[index], is_alike=alike[index])
        raise unstorable(value) or expected(describe(hint), value)

    return encode


def _of_member(member: Any, plain: Any, tag: str | None, *, is_alike: bool) -> Any:
    """Add the name of a union's member to the wire form ``plain``, if a reader needs it.

    Args:
        member: the hint that has accepted the value.
        plain: the wire form for that hint alone.
        tag: the member's type name. None for builtins such as lists, which normally need none.
        is_alike: another member is stored in the same shape, as ``list[str]`` and ``list[Decimal]``
            are. An annotation then says which one is meant.
    """
    if tag is None:
        if is_alike and origin_of(member) is pathlib.Path:
            return annotated(type_name(type(pathlib.Path())), plain, plain)
        return annotated(describe(member), plain) if is_alike else plain
    if is_annotated(plain) and (plain.value[0] == tag or not is_enum(member)):
        name, first, rest = plain.value
        return annotated(name, _tagged(tag, first), rest)
    if isinstance(plain, CBORTag):
        # The value already names a class. For an enum, that is only the class of its value.
        return annotated(tag, plain) if is_enum(member) else plain
    return annotated(tag, _tagged(tag, plain)) if is_alike else _tagged(tag, plain)


# -- the hooks ------------------------------------------------------------------------------------


def _make_converter() -> cattrs.Converter:
    converter = cattrs.Converter()
    # If several tests match a hint, cattrs uses the one that was registered last.
    register = converter.register_unstructure_hook_factory
    register(is_foreign, _foreign_encoder)
    register(_is_frozen_map, lambda hint: _foreign_encoder(origin_of(hint), None))
    register(numpy_values.numpy_class, _numpy_encoder)
    register(is_fielded, _fielded_encoder)
    register(is_model, _model_encoder)
    register(is_typed_dict, _typed_dict_encoder)
    register(is_named_tuple, _named_tuple_encoder)
    register(lambda hint: origin_of(hint) in SEQUENCES, _sequence_encoder)
    register(lambda hint: origin_of(hint) is collections.deque, _deque_encoder)
    register(lambda hint: origin_of(hint) in SETS, _set_encoder)
    register(is_tuple, _tuple_encoder)
    register(is_mapping, _mapping_encoder)
    register(is_enum, _enum_encoder)
    register(lambda hint: origin_of(hint) is typing.Literal, _literal_encoder)
    register(is_typed_pattern, lambda hint: _kind_encoder(origin_of(hint)))
    register(is_union, _union_encoder)
    register(is_any, lambda _: _encode_any)
    for cls in BUILTIN:
        converter.register_unstructure_hook(cls, _builtin_encoder(cls))
    for cls in TEXTS:
        converter.register_unstructure_hook(cls, _text_encoder(cls))
    for cls in KINDS:
        converter.register_unstructure_hook(cls, _kind_encoder(cls))
    converter.register_unstructure_hook(pathlib.Path, _encode_path)
    return converter


_CONVERTER: Final = _make_converter()


def use_new_converters() -> None:
    """Discard the cached hooks, so that a converter also applies to types that are in use."""
    _CONVERTER.register_unstructure_hook_factory(has_converter, _converted_encoder)


def to_wire(hint: Any) -> Encode:
    """The function that converts values of this type to their wire form.

    It raises ``TypeMismatch`` for values that do not match the hint. The error has no path;
    ``locate`` finds it.
    """
    hint = bare(hint)
    encode: Encode = _CONVERTER.get_unstructure_hook(hint)
    if isinstance(hint, enum.EnumType):
        return lambda value: encode(known_to(hint, value))
    return encode


def locate(value: Any, hint: Any, error: TypeMismatch) -> TypeMismatch:
    """``error`` with the path of the part of ``value`` that caused it. Converts the value a second
    time, so that normal encoding does not need to track paths.
    """
    for segment, part, part_hint in _parts(value, bare(hint)):
        try:
            to_wire(part_hint)(part)
        except TypeMismatch as inner:
            if not _is_stored_anyway(value, part):
                return inside(segment, locate(part, part_hint, inner))
    return error


def _is_stored_anyway(owner: Any, part: Any) -> bool:
    """True if a part that does not match its hint is no error, as in a model (``model_parts``)."""
    if not is_model(type(owner)) or level_in_effect(CALL.level) < LIBRARY_VALUES:
        return False
    try:
        _encode_any(part)
    except TypeMismatch:
        return False
    return True


def _parts(value: Any, hint: Any) -> list[tuple[str, Any, Any]]:
    """The direct children of a value, each as its segment of a path, its value and its hint."""
    kind: Any = type(value)
    if has_converter(kind):
        return []
    if is_fielded(kind):
        hints = field_hints(hint if origin_of(hint) is kind else kind)
        return [
            (f".{field.name}", getattr(value, field.name), hints.get(field.name, Any))
            for field in layout_of(kind).fields
            if hasattr(value, field.name)
        ]
    if is_model(kind):
        return [(f".{name}", part, part_hint) for name, part, part_hint in model_fields(value)]
    if isinstance(value, dict):
        inner = argument(hint, 1) if origin_of(hint) in MAPPINGS else Any
        return [(f"[{key!r}]", item, inner) for key, item in value.items()]
    if isinstance(value, list | tuple):
        hints_of = (
            typing.get_args(hint)
            if is_tuple(hint) and len(typing.get_args(hint)) == len(value)
            else ()
        )
        inner = argument(hint, 0) if origin_of(hint) in (*SEQUENCES, tuple) else Any
        return [(f"[{i}]", x, hints_of[i] if hints_of else inner) for i, x in enumerate(value)]
    return []
