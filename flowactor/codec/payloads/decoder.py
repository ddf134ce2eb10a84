"""Converts the wire form to user values. This is the inverse of ``payloads.encoder``.

A type hint says what to build: ``["9.50"]`` with the hint ``list[Decimal]`` becomes
``[Decimal("9.50")]``.

``Reader`` has one method for each family of hints, such as ``sequence`` or ``fielded`` (dataclasses
and attrs classes). The method returns a *hook*, ``decode(value, hint)``, which cattrs caches. A
hook may meet its value bare, tagged or annotated (see ``payloads.forms``), and passes annotated
values to ``Reader.exact``.

The same hooks read stored values and untrusted input. For the latter, the ``check_*`` functions of
``payloads.guard`` keep undeclared classes from running code, and ``CALL.work`` limits the effort.
Both do nothing for stored values. Tests of the level preserve what older runs saw, because their
replays must get the same values.

``announce(cls)`` lets the workflow engine make a class's methods iterate over sets
deterministically, so it must precede the first object. ``self.converter`` is the cattrs object,
whereas a ``Converter`` comes from the user's ``fa.register_converter``.

**A change must preserve** these rules:

- Every form that a release has written stays readable, and gives the same value.
- Each ``check_*`` call comes before the code that it guards
  (``tests/codec/payloads/test_undeclared_classes.py``).
- ``shortcuts.readers`` decodes ordinary values without these hooks, and must give the same results
  (``tests/codec/shortcuts/test_generated_code.py``).
"""

import binascii
import collections
import datetime as dt
import enum
import functools
import inspect
import pathlib
import sys
import typing
from collections.abc import Callable, Mapping
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final, Optional

import attrs
import cattrs
from cattrs.gen import make_dict_structure_fn, make_dict_structure_fn_from_attrs, override
from cbor2 import CBORTag

from flowactor._support.durations import DURATION_EXAMPLES, parse_duration
from flowactor._support.lazy_annotations import required_keys
from flowactor.codec.json.models import is_unknown_to_pydantic
from flowactor.codec.json.numbers import (
    JsonNumber,
    is_for_decimal,
    numbers_for_decimals,
    with_decimals_last,
    with_plain_floats,
)
from flowactor.codec.json.untyped import VALUE_KEY, without_types
from flowactor.codec.payloads import numpy_values
from flowactor.codec.payloads.context import CALL, level_in_effect
from flowactor.codec.payloads.converter_registry import (
    CONVERTERS,
    Converter,
    call_converter,
    converter_named,
    converter_of,
    has_converter,
    is_converted,
)
from flowactor.codec.payloads.declared_classes import classes_in, declare
from flowactor.codec.payloads.fields import (
    cattrs_overrides,
    field_hints,
    layout_of,
    rebuild,
    text_hints,
    unannotated_fields,
)
from flowactor.codec.payloads.forms import (
    ARRAYS,
    MODEL_PARTS,
    NO_FIRST_FORM,
    OBJECT_TAG,
    is_annotated,
    reordered,
)
from flowactor.codec.payloads.guard import (
    OBJECT_HOOKS,
    check_constructor,
    check_converter,
    check_expansion,
    check_hashing,
    check_methods,
    check_rebuild,
    needs_check,
    refuse,
)
from flowactor.codec.payloads.input_work import FAILED_ATTEMPT
from flowactor.codec.payloads.kinds import (
    KINDS,
    base_of,
    class_for,
    complete_named_tuple,
    fits,
    is_named,
    kind_named,
    read_with_zone,
    rebuild_subclass,
    set_attributes,
    with_zone,
)
from flowactor.codec.payloads.models import model_from_input, model_from_parts, with_decoded_fields
from flowactor.codec.payloads.types import (
    BUILTIN,
    MAPPINGS,
    SEQUENCES,
    SETS,
    TAGGED,
    TEXTS,
    TypeMismatch,
    argument,
    bare,
    class_named,
    describe,
    describes,
    expected,
    first_mismatch,
    has_choice,
    inside,
    is_any,
    is_enum,
    is_fielded,
    is_flat,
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
    members_of,
    object_in,
    origin_of,
    same_name,
    tag_of,
    type_name,
    untagged,
)
from flowactor.codec.payloads.unresolved_hints import (
    refusing_callers,
    untyped_attributes,
    would_fail_in_cattrs,
)
from flowactor.codec.payloads.value_classes import announce
from flowactor.codec.truncation import shown
from flowactor.levels import DICTS_IN_ANY_ORDER, NAMED_VALUES, UNCONVERTED_VALUES
from flowactor.limits import LEVEL

Decode = Callable[[Any, Any], Any]


def _decode_base64(value: Any, _: Any) -> bytes:
    if type(value) is not str:
        raise expected("bytes as base64 text", value)
    return _from_base64(value)


def _from_base64(text: str) -> bytes:
    try:
        return binascii.a2b_base64(text, strict_mode=True)
    except ValueError:
        raise expected("bytes as base64 text", text) from None


def _items(value: Any, hint: Any) -> Any:
    if not isinstance(value, ARRAYS):
        raise expected(describe(hint), value)
    return _counted(value)


def _counted(collection: Any) -> Any:
    """Charge the items of a collection to the work limit, if there is one. Return the
    collection.
    """
    if work := CALL.work:
        work.spend(len(collection) + 1)
    return collection


def _count_object(fields: int) -> None:
    if work := CALL.work:
        work.count_fields(fields)


def _tagged_collection(value: Any, hint: Any) -> Any:
    """The builtin type of a collection that was written without its declared, abstract type."""
    if isinstance(value, CBORTag) and value.tag == OBJECT_TAG:
        found = {"tuple": tuple, "set": set, "frozenset": frozenset}.get(object_in(value)[0])
        if found is not None and inspect.isabstract(origin_of(hint)) and fits(found, hint):
            return found
    return None


def _plain_dict(value: CBORTag) -> dict[Any, Any] | None:
    """If an annotation holds only the order of a plain dict, return the dict in that order."""
    name, first, rest = value.value
    if name != "dict" or not rest or list(rest) != ["order"]:
        return None
    return reordered(first, rest["order"])


def takes_any_order() -> bool:
    """True if a dict for a class may have its keys in any order."""
    return level_in_effect(LEVEL) >= DICTS_IN_ANY_ORDER


def _as_fields(value: Any) -> Any:
    """Unwrap a caller's dict that stands for an object, if it is annotated with its keys' order."""
    if not is_annotated(value) or not takes_any_order():
        return value
    if (fields := _plain_dict(value)) is None:
        return value
    if CALL.differences is not None:
        CALL.differences.has_ordered_fields = True
    return fields


def _duration_from_json(value: Any) -> dt.timedelta:
    """JSON may use any unit, whereas a payload always has seconds."""
    duration = parse_duration(value, may_be_negative=True) if type(value) is str else None
    if duration is None:
        raise expected(f"timedelta (a string such as {DURATION_EXAMPLES})", value)
    return duration


def _has_duration(hint: Any) -> bool:
    return dt.timedelta in classes_in(hint)


def _check_lookup(cls: Any, raw: Any) -> None:
    """Call this before a caller's value is looked up among the members of an enum."""
    check_hashing(raw)
    if all(member._value_ != raw for member in cls.__members__.values()):
        check_methods(cls, "_missing_")
        check_hashing(raw, "__repr__")  # the enum puts it into its error


def _is_unconverted() -> bool:
    """True if stored values must come back without conversions, such as from ``True`` to an enum
    member. False for a run that started before the level ``UNCONVERTED_VALUES``.
    """
    return level_in_effect(LEVEL) >= UNCONVERTED_VALUES


class Reader:
    """The cattrs hooks whose behaviour depends on the source.

    Args:
        json: numbers as keys are strings, bytes are base64.
        strict: refuse fields that a class does not have. Recorded values may have fields that their
            class has lost since.
    """

    def __init__(self, *, json: bool = False, strict: bool = False) -> None:
        self.json = json
        self.strict = strict
        converter = cattrs.Converter(forbid_extra_keys=strict, detailed_validation=True)
        self.converter = converter
        # If several tests match a hint, cattrs uses the one that was registered last.
        register = converter.register_structure_hook_factory
        register(is_foreign, self.foreign)
        register(numpy_values.numpy_class, self.numpy)
        register(is_fielded, self.fielded)
        register(is_model, self.model)
        register(is_typed_dict, self.typed_dict)
        register(is_named_tuple, self.named_tuple)
        register(lambda hint: origin_of(hint) in (*SEQUENCES, collections.deque), self.sequence)
        register(lambda hint: origin_of(hint) in SETS, self.sequence)
        register(is_tuple, self.tuple)
        register(is_mapping, self.mapping)
        register(is_enum, self.enum)
        register(is_typed_pattern, lambda hint: self.kind(origin_of(hint)))
        register(is_union, self.union)
        register(is_any, lambda _: self.any)
        for cls in BUILTIN:
            converter.register_structure_hook(cls, self.builtin(cls))
        if json:
            converter.register_structure_hook(bytes, _decode_base64)
        for cls in TEXTS:
            converter.register_structure_hook(cls, self.text(cls))
        for cls in KINDS:
            converter.register_structure_hook(cls, self.kind(cls))
        converter.register_structure_hook(pathlib.Path, self.kind(type(pathlib.Path())))

    def hook(self, hint: Any) -> Decode:
        return self.converter.get_structure_hook(bare(hint))

    def decoder_of(self, hint: Any) -> Callable[[Any], Any]:
        hook = self.hook(hint)
        target = bare(hint)
        return lambda value: hook(value, target)

    def builtin(self, cls: type) -> Decode:
        """For None, ``bool``, ``int``, ``float``, ``str`` and ``bytes``. cattrs also calls this
        hook for their subclasses, which it passes as ``target``.
        """

        def decode(value: Any, target: Any) -> Any:
            if target is not cls and is_enum(target):
                return self.enum(target)(value, target)
            if type(value) is not cls:
                if is_annotated(value):
                    return self.exact(value, cls)
                if cls is not float or type(value) not in (int, JsonNumber):
                    raise expected(describe(cls), value)
                value = float(value)
            if target is cls:
                return value
            check_methods(target, "__new__", "__init__", *OBJECT_HOOKS)
            return target(value)

        return decode

    def text(self, cls: type) -> Decode:
        """For a type that is stored as a string, such as ``Decimal``, ``UUID`` or ``datetime``."""
        name, _, read = TEXTS[cls]

        def decode(value: Any, target: Any) -> Any:
            # An enum may extend this class. Older runs got the plain value instead of its member.
            if target is not cls and is_enum(target) and level_in_effect(LEVEL) >= NAMED_VALUES:
                own = type_name(target)
                if is_annotated(value) and value.value[0] == own:
                    value = value.value[1]
                return self.enum(target)(decode(untagged(value, own), cls), target)
            if is_annotated(value):
                return self.exact(value, cls)
            value = untagged(value, name)
            if type(value) is cls:
                return value  # written by another language with CBOR's own tag
            if cls is dt.timedelta and self.json:
                return _duration_from_json(value)
            if cls is Decimal and self.json and is_for_decimal(value):
                value = repr(value)
            if type(value) is str:
                try:
                    if value[-1:] == "]":
                        return read_with_zone(value, read, is_json=self.json)
                    return read(value)
                except (ValueError, ArithmeticError):
                    pass
            raise expected(name, value)

        return decode

    def kind(self, cls: type) -> Decode:
        """For one of the standard types in ``payloads.kinds``, such as ``Fraction`` or
        ``range``.
        """
        name = type_name(cls)
        read = KINDS[cls].read

        def decode(value: Any, _: Any) -> Any:
            if is_annotated(value):
                return self.exact(value, cls)
            value = untagged(value, name)
            if type(value) is cls:
                return value
            if self.json and cls is bytearray and type(value) is str:
                value = _from_base64(value)
            try:
                return read(with_plain_floats(value) if self.json else value)
            except TypeMismatch:
                raise
            except (ValueError, TypeError, ArithmeticError):
                raise expected(name, value) from None

        return decode

    def lazily(self, hint: Any) -> Decode:
        """A hook that looks up the real hook only when it is called, so that types may be
        recursive.
        """
        return lambda value, _: self.hook(hint)(value, bare(hint))

    def lazy_hints(self, hint: Any) -> dict[str, Any]:
        """The fields of a class that are decoded through ``hook`` instead of by cattrs."""
        unannotated = unannotated_fields(origin_of(hint))
        return text_hints(hint) | {name: Any for name, x in unannotated.items() if x is Any}

    def any(self, value: Any, _: Any = None) -> Any:
        """Decode a value without a hint. Anything but a builtin must carry the name of its type."""
        kind = type(value)
        if kind in BUILTIN or kind in TEXTS:
            return value
        if isinstance(value, ARRAYS):
            return list(value) if is_flat(_counted(value)) else [self.any(item) for item in value]
        if kind is dict or (kind is not CBORTag and isinstance(value, Mapping)):
            _counted(value)
            return {
                key if type(key) is str else check_hashing(self.any(key)): self.any(item)
                for key, item in value.items()
            }
        if is_annotated(value):
            plain = _plain_dict(value)
            return self.exact(value, Any) if plain is None else self.any(plain)
        if isinstance(value, CBORTag) and value.tag == OBJECT_TAG:
            name, plain = object_in(value)
            if self.json and (converter := converter_named(name, Any)):
                return self.convert(converter, plain, Any)
            if self.json and name in numpy_values.NAMES:
                return numpy_values.from_json(with_plain_floats(value), Any)
            hint = TAGGED.get(name) or kind_named(name) or class_named(name)
            return self.hook(hint)(plain, hint)
        if kind is JsonNumber:
            return float(value)
        raise expected("a value of a known kind", value)

    def foreign(self, cls: Any) -> Decode:
        """For a hint such as an abstract base class. The value names its own class, which must
        fit.
        """

        def decode(value: Any, _: Any) -> Any:
            found = self.any(value)
            if is_instance(found, cls):
                return found
            raise expected(type_name(cls), value)

        return decode

    def numpy(self, hint: Any) -> Decode:
        cls = numpy_values.numpy_class(hint)

        def decode(value: Any, _: Any) -> Any:
            found = (
                numpy_values.from_json(with_plain_floats(value), hint)
                if self.json
                else self.any(value)
            )
            if isinstance(found := numpy_values.as_scalar(found), cls):
                return found
            raise expected(type_name(cls), value)

        return decode

    def converted(self, hint: Any) -> Decode:
        """For a class with a converter. JSON may omit the name of the class. A value that was
        recorded before the class got its converter is read as it was written.
        """
        cls = origin_of(hint)
        declared = converter_of(hint)
        assert declared is not None

        @functools.cache
        def without_converter() -> Decode:
            if is_fielded(cls):
                return self.fielded(hint)
            return self.model(cls) if is_model(cls) else self.foreign(cls)

        def decode(value: Any, _: Any) -> Any:
            if is_annotated(value):
                return self.exact(value, hint)
            if not self.json:
                return without_converter()(value, hint)
            if isinstance(value, CBORTag):
                name, stored = object_in(value)
                if named := converter_named(name, hint):
                    return self.convert(named, stored, hint)
            return self.convert(declared, value, hint)

        return decode

    def convert(self, converter: Converter, plain: Any, hint: Any) -> Any:
        """Rebuild an object from the wire form of what its converter returned."""
        if not (fits(converter.cls, hint) or converter_of(hint) is converter):
            raise TypeMismatch(f"expected {describe(hint)}, got an object {converter.name!r}")
        if CALL.source:
            declare(converter.stored_type)
        check_converter(converter.cls)
        stored = check_expansion(self.decoder_of(converter.stored_type)(plain))
        try:
            made = call_converter(converter.decode, stored)
        except Exception as error:  # runs users' code
            raise TypeMismatch(
                f"the converter of {converter.name} cannot decode {shown(stored)}:"
                f" {type(error).__name__}: {error}"
            ) from error
        if not isinstance(made, converter.cls):
            raise TypeMismatch(
                f"the decode function of {converter.name} must return an object of that class, but"
                f" it returned {shown(made)}"
            )
        if not fits(type(made), hint):
            raise expected(describe(hint), made)
        return made

    def fielded(self, hint: Any) -> Decode:
        """For a dataclass or attrs class. The constructor gets the fields that are its parameters.
        The ``others`` (``init=False``) are assigned afterwards.
        """
        cls = origin_of(hint)
        if hint is cls and (variables := getattr(cls, "__parameters__", ())):
            # Read a generic ``Box`` without arguments as ``Box[Any]``.
            hint = cls[tuple(Any for _ in variables)]
        # The JSON of an object also includes the fields that are not parameters.
        others = {field.name for field in layout_of(cls).fields if not field.is_parameter}
        is_plain = layout_of(cls).is_plain
        hints = {} if is_plain else field_hints(hint) | unannotated_fields(cls)
        user_overrides = cattrs_overrides(cls)
        read = self._constructor(hint)
        has_code = needs_check(cls)
        field_count = len(layout_of(cls).fields)

        def decode(value: Any, _: Any) -> Any:
            if isinstance(value := _as_fields(value), CBORTag):
                if is_annotated(value):
                    return self.exact(value, hint)
                name, value = object_in(value)
                if not same_name(name, type_name(cls)):
                    found = class_named(name)
                    if not issubclass(found, cls):
                        raise TypeMismatch(f"expected {type_name(cls)}, got an object {name!r}")
                    return self.hook(found)(value, found)
            if not isinstance(value, Mapping):
                raise expected(type_name(cls), value)
            value = dict(_counted(value))
            if has_code:
                check_constructor(cls, value.keys() - others)
            # A result without an annotation was written while its class was plain. The constructor
            # may convert fields now, so ``rebuild`` puts the stored values back afterwards.
            if not is_plain and CALL.is_result and not user_overrides:
                return rebuild(cls, self.fields(value, hints), initialize=True)
            # A stored map has such a field if it was still a parameter when the map was written.
            assigns_others = others and (self.json or (not self.strict and _is_unconverted()))
            if not assigns_others:
                made = read(value, hint)
                _count_object(field_count)
                return made
            given = self.fields({x: value.pop(x) for x in others & value.keys()}, hints)
            made = read(value, hint)
            _count_object(field_count)
            for name, field in given.items():
                object.__setattr__(made, name, field)
            return made

        return refusing_callers(cls, decode)

    def _constructor(self, hint: Any) -> Decode:
        """The function of cattrs that decodes the parameters of a class, and calls the class."""
        cls = origin_of(hint)
        user_overrides = cattrs_overrides(cls)
        is_unresolved = would_fail_in_cattrs(cls)
        hints = self.lazy_hints(hint)
        if is_unresolved:
            hints = field_hints(hint) | unannotated_fields(cls)
        options: Any = {
            "_cattrs_forbid_extra_keys": self.strict,
            "_cattrs_detailed_validation": True,
        }
        for name, field_hint in hints.items():
            field_override = user_overrides.get(name, override())
            # The user's own hook comes first.
            hook = field_override.struct_hook or self.lazily(field_hint)
            options[name] = attrs.evolve(field_override, struct_hook=hook)
        if is_unresolved:
            fields = untyped_attributes(cls)
            variables = {each.__name__: Any for each in getattr(cls, "__parameters__", ())}
            return make_dict_structure_fn_from_attrs(
                fields, cls, self.converter, variables, **options
            )
        return make_dict_structure_fn(hint, self.converter, **options)

    def model(self, cls: Any) -> Decode:
        """For a Pydantic model. An annotated model is restored, and anything else is validated."""
        announce(cls)

        def decode(value: Any, _: Any) -> Any:
            if is_annotated(value := _as_fields(value)):
                return self.exact(value, cls)
            if self.json:
                return self._model_from_json(cls, value)
            return model_from_input(cls, self.any(untagged(value, type_name(cls))))

        return decode

    def _model_from_json(self, cls: Any, value: Any) -> Any:
        """Let Pydantic read what it can. It knows neither converters nor durations like ``10m``."""

        def with_fields(is_chosen: Callable[[Any], bool]) -> Any:
            with numbers_for_decimals(allowed=True):
                return with_decoded_fields(cls, value, is_chosen, self.decoder_of)

        has_unknown = CONVERTERS or "numpy" in sys.modules
        given = with_fields(is_unknown_to_pydantic) if has_unknown else without_types(value)
        try:
            return model_from_input(cls, given)
        except TypeMismatch as error:
            if not _has_duration(cls):
                raise
            try:
                given = with_fields(lambda x: is_unknown_to_pydantic(x) or _has_duration(x))
            except TypeMismatch:
                raise error from None  # the field may have a form that only Pydantic knows
        return model_from_input(cls, given)

    def typed_dict(self, hint: Any) -> Decode:
        name = type_name(origin_of(hint))
        required = required_keys(origin_of(hint))
        hints = field_hints(hint)

        def decode(value: Any, _: Any) -> Any:
            if is_annotated(value):
                return self.exact(value, hint)
            if not isinstance(value, Mapping):
                raise expected(name, value)
            if self.strict and (unknown := value.keys() - hints.keys()):
                raise TypeMismatch(f"{name} has no field {min(unknown, key=repr)!r}")
            if missing := required - value.keys():
                raise TypeMismatch(f"the field {min(missing)!r} is missing")
            return self.fields(_counted(value), hints)

        return refusing_callers(origin_of(hint), decode)

    def named_tuple(self, hint: Any) -> Decode:
        cls = origin_of(hint)
        hints = field_hints(hint)
        announce(cls)

        def decode(value: Any, _: Any) -> Any:
            if is_annotated(value):
                return self.exact(value, hint)
            items = _items(untagged(value, "tuple"), hint)
            if self.strict and len(items) > len(cls._fields):
                raise TypeMismatch(f"expected {len(cls._fields)} elements, got {len(items)}")
            return complete_named_tuple(
                cls, self.fields(dict(zip(cls._fields, items, strict=False)), hints)
            )

        return refusing_callers(cls, decode)

    def fields(self, plain: Mapping[str, Any], hints: Mapping[str, Any]) -> dict[str, Any]:
        """Decode the fields that are in ``hints``, and drop the others."""
        found = {}
        for name, value in plain.items():
            if name not in hints:
                continue
            try:
                found[name] = self.hook(hints[name])(value, bare(hints[name]))
            except Exception as error:  # noqa: BLE001  # runs users' validators
                raise inside(f".{name}", error) from None
        return found

    def enum(self, cls: Any) -> Decode:
        announce(cls)

        def decode(value: Any, _: Any) -> Any:
            # The annotation's name (item 0) may belong to the enum or to a member's value. An enum
            # without members is a base class, so its values name a subclass.
            if is_annotated(value) and (is_named(value.value[0], cls) or not cls.__members__):
                return self.exact(value, cls)
            raw = self.any(untagged(value, type_name(cls)))
            if isinstance(raw, enum.Enum) and all(member.value is not raw for member in cls):
                raise expected(type_name(cls), value)  # an equal member of another enum
            is_stored_bool = type(raw) is bool and not self.json and _is_unconverted()
            if is_stored_bool and all(type(member.value) is int for member in cls):
                raise expected(type_name(cls), value)  # Python would take True for 1
            if CALL.source:
                _check_lookup(cls, raw)
            try:
                return cls(raw)
            except (ValueError, TypeError):
                known = ", ".join(repr(member.value) for member in cls)
                raise TypeMismatch(f"expected one of {known}, got {shown(raw)}") from None

        return decode

    def sequence(self, hint: Any) -> Decode:
        element = bare(argument(hint, 0))
        origin = origin_of(hint)
        build = origin
        if origin not in _BUILT:  # a list, or an abstract type such as ``Sequence``
            build = set if origin in SETS else list
        hook: Decode | None = None  # looked up at the first call, because types may be recursive

        def decode(value: Any, _: Any) -> Any:
            nonlocal hook
            made = build
            if type(value) is list:
                _counted(value)
            elif is_annotated(value):
                return self.exact(value, hint)
            else:
                made = _tagged_collection(value, hint) or build
                value = _items(untagged(value, made.__name__), hint)
            if hook is None:
                hook = self.hook(element)
            result = []
            for index, item in enumerate(value):
                if type(item) is element and element in (str, int, float):
                    result.append(item)
                    continue
                try:
                    result.append(hook(item, element))
                except Exception as error:  # noqa: BLE001  # runs users' validators
                    raise inside(f"[{index}]", error) from None
            if made is list:
                return result
            return made(map(check_hashing, result) if CALL.work and made in SETS else result)

        return decode

    def tuple(self, hint: Any) -> Decode:
        elements = typing.get_args(hint)
        if not elements or elements[-1] is Ellipsis:
            read = self.sequence(list[argument(hint, 0)])  # type: ignore[misc]
            return lambda value, _: (
                self.exact(value, hint)
                if is_annotated(value)
                else tuple(read(untagged(value, "tuple"), None))
            )

        def decode(value: Any, _: Any) -> Any:
            if is_annotated(value):
                return self.exact(value, hint)
            value = _items(untagged(value, "tuple"), hint)
            if len(value) != len(elements):
                raise TypeMismatch(f"expected {len(elements)} elements, got {len(value)}")
            result = []
            for index, (item, element) in enumerate(zip(value, elements, strict=True)):
                if type(item) is element and element in (str, int, bool):
                    result.append(item)
                    continue
                try:
                    result.append(self.hook(element)(item, bare(element)))
                except Exception as error:  # noqa: BLE001  # runs users' validators
                    raise inside(f"[{index}]", error) from None
            return tuple(result)

        return decode

    def mapping(self, hint: Any) -> Decode:
        declared = dict if origin_of(hint) in MAPPINGS else origin_of(hint)
        is_counter = declared is collections.Counter
        key_hint = bare(argument(hint, 0))
        value_hint = int if is_counter else bare(argument(hint, 1))

        hook: Decode | None = None

        def decode(value: Any, _: Any) -> Any:
            nonlocal hook
            if is_annotated(value):
                plain = _plain_dict(value) if declared is dict else None
                if plain is None:
                    return self.exact(value, hint)
                value = plain
            if not isinstance(value, Mapping):
                raise expected(describe(hint), value)
            if hook is None:
                hook = self.hook(value_hint)
            result = {}
            for key, item in _counted(value).items():
                try:
                    result[self.key(key, key_hint)] = hook(item, value_hint)
                except Exception as error:  # noqa: BLE001  # runs users' validators
                    raise inside(f"[{key!r}]", error) from None
            return result if declared is dict else rebuild_subclass(declared, result, {})

        return decode

    def key(self, key: Any, hint: Any) -> Any:
        """Decode a key of a mapping. JSON keys are text, so numbers and booleans are parsed."""
        if self.json and hint in (int, float, bool):
            try:
                parsed = {"true": True, "false": False}[key] if hint is bool else hint(key)
            except (ValueError, KeyError):
                raise expected(hint.__name__, key) from None
            return check_hashing(parsed)
        if hint is str and type(key) is str:
            return key
        return check_hashing(self.hook(hint)(key, hint))

    def union(self, hint: Any) -> Decode:
        """For a union. A stored type name narrows down the members that are tried."""
        members, optional = members_of(hint)
        tags = [tag_of(member) for member in members]
        single = len(members) == 1

        def decode(value: Any, _: Any) -> Any:
            if value is None and optional:
                return None
            if single:
                return self.hook(members[0])(value, members[0])
            if is_annotated(value):
                return self.exact_member(value, members, hint)
            indexes = range(len(members))
            candidates = members
            if isinstance(value, CBORTag):
                name, plain = object_in(value)
                named = [members[i] for i in indexes if (tag := tags[i]) and same_name(name, tag)]
                if named:  # otherwise it may name a subclass, so every member gets the tagged value
                    candidates = named
                    value = plain
            elif not self.json:  # only JSON may leave out the name of a member that has a tag
                candidates = [members[i] for i in indexes if tags[i] is None]
            choose = functools.partial(self.first_fit, value, candidates, hint)
            return with_decimals_last(choose) if self.json else choose()

        return decode

    def first_fit(self, value: Any, members: list[Any], hint: Any) -> Any:
        """Decode a value as the first member that accepts it, starting with the value's own
        type.
        """
        kind = float if type(value) is JsonNumber else type(value)
        members = sorted(members, key=lambda member: origin_of(member) is not kind)
        if CONVERTERS:  # a decode function may accept JSON that is meant for another member
            members.sort(key=lambda member: has_converter(member) and not is_annotated(value))
        complaint: TypeMismatch | None = None
        for member in members:
            try:
                return self.hook(member)(value, member)
            except Exception as error:  # noqa: BLE001  # runs users' validators
                complaint = first_mismatch(error)
            if work := CALL.work:
                work.spend(FAILED_ATTEMPT)
        if complaint is not None and len(members) == 1:
            raise complaint
        raise expected(describe(hint), value)

    # -- the exact form ---------------------------------------------------------------------------

    def exact_member(self, value: CBORTag, members: list[Any], hint: Any) -> Any:
        """Decode an annotated value of a union. It names a member or a subclass."""
        name = value.value[0]
        named = [member for member in members if describes(name, member)]
        if not named:  # compare without the type arguments
            named = [member for member in members if type_name(origin_of(member)) == name]
        if name == "dict" and takes_any_order():
            # A dict never selects a class among several members, in whatever order its keys are.
            members = [x for x in members if not (is_fielded(x) or is_model(x))]
        # For a subclass, try all members. ``Any`` comes last, because it accepts everything.
        return self.first_fit(value, named or sorted(members, key=is_any), hint)

    def exact(self, value: CBORTag, hint: Any) -> Any:
        """Decode an annotated value: ``27([type name, first form, rest])``."""
        name, first, rest = value.value
        if first is NO_FIRST_FORM and is_converted(value):
            return self.convert(_registered(name, hint), rest[VALUE_KEY], hint)
        if name in numpy_values.NAMES and first is NO_FIRST_FORM:
            found = numpy_values.from_wire_form(name, rest)
            if not fits(type(found), hint):
                raise expected(describe(hint), value)
            return found
        cls = class_for(name, hint)
        if cls is None:  # a member of a union whose form resembles another member's
            return self.hook(hint)(first, hint)
        if not fits(cls, hint):
            raise TypeMismatch(f"expected {describe(hint)}, got an object {name!r}")
        announce(cls)
        target = hint if origin_of(hint) is cls else cls  # the hint may have type arguments
        if is_model(cls):
            if first is NO_FIRST_FORM and len(rest) == MODEL_PARTS:
                return model_from_parts(cls, rest, self.decoder_of)
            return self.hook(cls)(first, cls)  # it was a dataclass
        if is_fielded(cls):
            return self.exact_object(target, name, first, rest)
        if cls in KINDS:
            found = KINDS[cls].read(rest)
            return found if is_any(hint) or hint is cls else check_expansion(found)
        if is_url(cls):
            return cls(rest)
        if cls is int:  # declared as a float, but no float equals it
            if type(rest) is not int:
                raise expected("int", rest)
            return rest
        if cls in TEXTS:
            return with_zone(self.hook(cls)(first, cls), rest)
        if is_enum(cls):
            return self.member(cls, rest) if rest is not None else self.hook(cls)(first, cls)
        return self.exact_builtin(target, first, rest or {}, hint)

    def member(self, cls: Any, name: Any) -> Any:
        """A member of an enum whose value cannot be stored."""
        try:
            return cls[name]
        except KeyError:
            raise TypeMismatch(f"{type_name(cls)} has no member {name!r}") from None

    def exact_object(self, hint: Any, name: str, first: Any, rest: Any) -> Any:
        """Rebuild an annotated dataclass or attrs object. ``first`` has the constructor's
        parameters, and ``rest`` is one of these (see ``payloads.encoder._all_fields``):

        - None: there is nothing more.
        - ``[others, initialize]``: the other fields, and whether to run the constructor.
        - ``[others, True, attributes]``: set these attributes instead of running the constructor.
        - ``[others, True, None, None, attributes]``: run the constructor, and then set them.
        - Four items: the class was a Pydantic model, and the first item has its fields.
        """
        others: Any = {}
        initialize = False
        if rest is not None:
            others, initialize = rest[:2]
        if rest is not None and len(rest) == MODEL_PARTS:
            initialize = False  # it was a model
        plain: Any = {} if first is NO_FIRST_FORM else untagged(first, name)
        cls = origin_of(hint)
        hints = field_hints(hint)
        for field, declared in unannotated_fields(cls).items():
            hints[field] = Optional[declared]  # noqa: UP045  # also without ``|``
        values = self.fields({**plain, **others}, hints)
        attributes = rest[-1] if initialize and len(rest) >= _WITH_ATTRIBUTES else None
        if attributes is not None and len(rest) == _WITH_ATTRIBUTES:
            # If the class has gained fields since, run the constructor after all, if possible.
            layout = layout_of(cls)
            initialize = len(values) < len(layout.fields) and not layout.has_other_parameters
        if initialize:
            check_constructor(cls, values)
        check_rebuild(cls, values)
        made = rebuild(cls, values, initialize=initialize)
        _count_object(len(layout_of(cls).fields))
        if attributes is not None:
            set_attributes(made, self.any(attributes))
        return made

    def with_own_types(self, made: Any, items: Any, hint: Any) -> Any:
        """Correct a named tuple that was written without a hint. Its items name their own types,
        but no member of a union, so the first member that fits may be the wrong one.
        """
        hints = field_hints(hint)
        for name, item in zip(made._fields, items, strict=False):
            if has_choice(hints.get(name)):
                with suppress(TypeMismatch):  # only the hint knows its class
                    made = made._replace(**{name: self.any(item)})
        return made

    def exact_builtin(self, target: Any, first: Any, rest: Mapping[str, Any], hint: Any) -> Any:
        """Decode a builtin, or a subclass of one, whose order or attributes are in ``rest``.

        ``target`` is the class to build. Its content is in ``first``, and is decoded as the plain
        builtin type ``inner``, with the item types of the declared ``hint``.
        """
        cls: Any = origin_of(target)
        base = base_of(cls)
        inner: Any = base
        had_no_hint = isinstance(first, CBORTag)
        if issubclass(base, dict):
            value_hint = int if origin_of(hint) is collections.Counter else argument(hint, 1)
            inner = hint if is_typed_dict(hint) else dict[argument(hint, 0), value_hint]  # type: ignore[misc]
        elif issubclass(base, (list, tuple, set, frozenset, collections.deque)):
            first = untagged(first, base.__name__)
            inner = hint if is_tuple(hint) else list[argument(hint, 0)]  # type: ignore[misc]
        if is_named_tuple(cls):
            made = self.hook(target)(first, target)
            made = self.with_own_types(made, first, target) if had_no_hint else made
        else:
            # ``encoder._with_class`` writes ``rest``. "order" undoes the sorting of keys, "items"
            # is the content of a deque without a hint, "state" is the ``__dict__``, and
            # "attributes" has the slots.
            if "order" in rest:
                first = reordered(first, rest["order"])
            if "items" in rest and base is collections.deque:
                content = self.any(_items(rest["items"], cls))
            else:
                content = self.hook(inner)(first, inner)
            if CALL.work:
                _check_content(base, content)
            if cls in (dict, list, tuple, set, frozenset):
                return content if type(content) is cls else cls(content)
            state = self.any(rest.get("state"))
            if state is not None and type(state) is not dict:
                raise expected("attributes", rest["state"])
            made = rebuild_subclass(cls, content, {**rest, "state": state})
        if "attributes" in rest:
            set_attributes(made, self.any(rest["attributes"]))
        return made


def _registered(name: str, hint: Any) -> Converter:
    converter = converter_named(name, hint)
    if converter is None:
        raise TypeMismatch(
            f"a {name} was stored with a converter that this process lacks: import the module that"
            " calls fa.register_converter for it"
        )
    return converter


def _check_content(base: type, content: Any) -> None:
    """Call this before a builtin or its subclass is filled with a caller's ``content``."""
    if CALL.source and type(content) not in (*BUILTIN, dict, list, tuple):
        refuse(f"the content of a {base.__name__} is malformed")
    if base in SETS:
        for item in content:
            check_hashing(item)


_WITH_ATTRIBUTES: Final = 3
"""The parts of an object that is rebuilt from its attributes, without its constructor. With more
parts, the constructor runs first. See ``payloads.encoder._all_fields``.
"""
_BUILT: Final = (set, frozenset, collections.deque)
_READER: Final = Reader()
_STRICT_READER: Final = Reader(strict=True)
_JSON_READER: Final = Reader(json=True, strict=True)


def use_new_converters() -> None:
    """Discard the cached hooks, so that a converter also applies to types that are in use."""
    for reader in (_READER, _STRICT_READER, _JSON_READER):
        reader.converter.register_structure_hook_factory(has_converter, reader.converted)


def decoder_of(hint: Any, strict: bool) -> Callable[[Any], Any]:
    """The function that decodes a part of a CBOR payload. It may raise any exception."""
    return (_STRICT_READER if strict else _READER).decoder_of(hint)


def from_wire(plain: Any, hint: Any, json: bool = False, strict: bool = False) -> Any:
    """Decode ``plain`` as a value of type ``hint``. For ``json`` and ``strict`` see ``Reader``.

    Raises:
        TypeMismatch: with the path from the root of ``plain``.
    """
    try:
        cbor_reader = _STRICT_READER if strict else _READER
        reader = _JSON_READER if json else cbor_reader
        return reader.hook(hint)(plain, bare(hint))
    except Exception as error:
        # User code runs here: validators, converters and ``__init__`` of attrs classes.
        raise first_mismatch(error) from error
