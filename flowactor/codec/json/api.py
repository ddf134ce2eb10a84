"""Converts values to and from the JSON of the HTTP API. ``json.schema`` describes the same JSON.

Output starts from a payload's wire form. ``_simplified`` removes the details that only Python could
use, and ``json.untyped`` converts the rest. Input takes the reverse path: ``json.type_keys`` makes
the wire form, and ``_ApiReader`` builds the value that the type hint asks for.

The format is the command line's JSON, restricted to what any language can parse: times have no zone
name, URLs are strings, and numbers that are not finite are ``null``. A Pydantic model has the JSON
of ``json.models``. Input is read like the command line's, and also in each form that the API
writes.
"""

import datetime as dt
import functools
import json
import math
import re
import typing
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from cbor2 import CBORTag

from flowactor.codec.cbor import load_one
from flowactor.codec.changes.descriptions import is_unchanged
from flowactor.codec.changes.envelope import split_description
from flowactor.codec.json import models as model_json
from flowactor.codec.json.merged_keys import merged_keys
from flowactor.codec.json.numbers import JsonNumber, numbers_for_decimals, with_plain_floats
from flowactor.codec.json.type_keys import from_json_form
from flowactor.codec.json.untyped import to_json_form, without_types
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads import bounded_models
from flowactor.codec.payloads.compact_form import expanded, may_have_short_models
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.converter_registry import CONVERTERS, has_converter
from flowactor.codec.payloads.declared_classes import classes_in, declare
from flowactor.codec.payloads.decoder import Decode, Reader, from_wire
from flowactor.codec.payloads.encoder import to_wire
from flowactor.codec.payloads.fields import field_hints, layout_of
from flowactor.codec.payloads.forms import ARRAYS, DEPTH_MAX, NO_FIRST_FORM, is_annotated
from flowactor.codec.payloads.guard import check_model_input, from_caller
from flowactor.codec.payloads.input_work import FAILED_ATTEMPT
from flowactor.codec.payloads.kinds import KINDS, base_of, kind_named, rebuild_subclass
from flowactor.codec.payloads.models import declared_fields, model_from_input
from flowactor.codec.payloads.types import (
    BUILTIN,
    TEXTS,
    TypeMismatch,
    bare,
    class_named,
    expected,
    find_imported,
    first_mismatch,
    inside,
    is_any,
    is_fielded,
    is_flat,
    is_model,
    is_named_tuple,
    is_typed_dict,
    is_url,
    object_in,
    origin_of,
    same_name,
    type_name,
)
from flowactor.codec.payloads.value_classes import announce
from flowactor.errors import InvalidInput, UnencodableValue

_TEXT_NAMES: Final = frozenset(name for name, _, _ in TEXTS.values())
_URLS: Final = "pydantic.networks."
_DEQUE: Final = type_name(deque)
_EXACT_FLOATS: Final = 2**53
"""From this number on, a float may be the rounded form of another integer."""


# -- output ---------------------------------------------------------------------------------------


def to_api_json(data: bytes, *hints: Any, keeps_nan: bool = False) -> Any:
    """Convert a payload to a JSON value. An empty payload is None.

    Args:
        data: the payload.
        hints: the types that are declared for it. A model that they name has no ``"$type"``.
        keeps_nan: leave numbers that are not finite as they are, for a caller that refuses them.

    Raises:
        InvalidInput: the bytes are not a payload.
        UnencodableValue: a declared model cannot be read, or its serializer has failed.
    """
    if not data:
        return None
    try:
        plain = load_one(data, depth_max=DEPTH_MAX)
        plain = expanded(plain) if may_have_short_models(data) else plain
        shown = to_json_form(_simplified(plain, _models_in(hints)))
        return shown if keeps_nan else with_finite_numbers(shown)
    except UnencodableValue:
        raise
    except Exception as error:  # cbor2 raises errors of many types
        raise InvalidInput(f"payload: it is malformed: {error}") from error


def result_to_api_json(data: bytes, hint: Any) -> Any:
    """Like ``to_api_json``, for a result whose classes may have changed since it was recorded. The
    JSON has today's field names and enum values, as the OpenAPI document does.
    """
    tail = split_description(data)[1]  # describes the types that the result was written with
    if tail and not is_any(bare(hint)) and not is_unchanged(tail, hint):
        try:
            value = payloads.decode_payload(data, hint, "result", keeps_type=True)
        except InvalidInput as error:
            raise UnencodableValue(str(error)) from error
        data = payloads.encode_exact(value, hint, "result")
    return to_api_json(data, hint)


def with_finite_numbers(value: Any) -> Any:
    """Replace infinity and NaN in a JSON value by None."""
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if isinstance(value, ARRAYS):
        return [with_finite_numbers(item) for item in value]
    if isinstance(value, dict):
        return {key: with_finite_numbers(item) for key, item in value.items()}
    return value


def _shown(plain: Any) -> Any:
    return with_finite_numbers(to_json_form(_simplified(plain, ())))


def _simplified(plain: Any, models: Sequence[Any]) -> Any:
    """Remove from a wire form what only Python could read. ``models`` are the declared ones."""
    if isinstance(plain, ARRAYS):
        return [_simplified(item, models) for item in plain]
    if isinstance(plain, Mapping):
        return {_key(key): _simplified(item, models) for key, item in plain.items()}
    if not isinstance(plain, CBORTag):
        return plain
    # A tag holds ``[class name, value]``, or ``[class name, first, rest]`` if it is annotated.
    name, first, *rest = plain.value
    if is_annotated(plain):
        # ``first`` is the simple form of the value, if it has one, and ``rest`` has what it lacks.
        if name in _TEXT_NAMES:
            return _simplified(first, models)  # a time, without the name of its zone
        if name == "int" or (first is NO_FIRST_FORM and name.startswith(_URLS)):
            return rest[0]  # a large integer where a float is declared, or the string of a URL
        match rest:
            # A model: its fields, the names that were set, extra fields and private attributes. If
            # this failed to match, the stored fields would be shown, including secret ones.
            case [[Mapping(), [*_], _, _]] if first is NO_FIRST_FORM:
                return _model_as_json(plain, models)
    return CBORTag(plain.tag, _simplified(plain.value, models))


def _models_in(hints: Iterable[Any]) -> list[Any]:
    """The models that these hints name, except those inside other models."""
    waiting = list(hints)
    seen: list[Any] = []
    while waiting:
        hint = bare(waiting.pop())
        if any(hint is earlier for earlier in seen):
            continue
        waiting += typing.get_args(hint)
        if is_fielded(hint) or is_typed_dict(hint) or is_named_tuple(hint):
            if hint in seen:  # each generic class is a new object
                continue
            waiting += field_hints(hint).values()
        seen.append(hint)
    # ``BaseModel`` itself is left out, because it does not say which model a value is.
    return [hint for hint in seen if is_model(hint) and hint.__module__ != "pydantic.main"]


def _model_as_json(plain: CBORTag, models: Sequence[Any]) -> Any:
    """Rebuild a stored model, and let Pydantic serialize it. The stored fields are never shown
    directly, because only the class knows which of them are secret.
    """
    name = plain.value[0]
    declared = _declared_as(name, models)
    try:
        model = from_wire(plain, declared or Any)
        shown = model_json.dump(model, declared or type(model), _in_own_form)
    except Exception as error:  # runs users' serializers
        found = first_mismatch(error)
        reason = f"{name}{found.path} cannot be written as JSON: {found.text:.300}"
        if declared:
            raise UnencodableValue(reason) from error
        shown = {"$error": reason}  # the other values of a stream or a run are still useful
    return shown if declared else CBORTag(plain.tag, (name, shown))


def _declared_as(name: str, models: Sequence[Any]) -> Any:
    """The declared model that is the class of this name, or else its nearest base, or None."""
    found = find_imported(name)
    bases = found.__mro__ if isinstance(found, type) else ()
    candidates = [cls for cls in models if type_name(cls) == name]
    candidates += [cls for cls in bases if cls in models]
    candidates += [cls for cls in models if not bases and same_name(name, type_name(cls))]
    return candidates[0] if candidates else None


def _in_own_form(value: Any, hint: Any) -> Any:
    """Flowactor's JSON for a field of a model that Pydantic cannot serialize."""
    return to_json_form(_simplified(to_wire(hint)(value), _models_in([hint])))


def _key(key: Any) -> str:
    """A key that is not a string becomes JSON text."""
    if type(key) is str:
        return key
    shown = _shown(key)
    return shown if isinstance(shown, str) else json.dumps(shown)


# -- input ----------------------------------------------------------------------------------------


def from_api_json(value: Any, hint: Any, where: str, path: str = "$") -> Any:
    """Convert a caller's JSON value to the type ``hint``.

    Args:
        value: the parsed JSON.
        hint: its type.
        where: describes the call in error messages.
        path: the location of the value in that call.

    Raises:
        InvalidInput: it does not match the type. The message has the path of the field.
    """
    try:
        return decode_api_json(value, hint)
    except TypeMismatch as error:
        raise InvalidInput(f"{where}: {path}{error.path}: {error.text}") from error.__cause__


def decode_api_json(value: Any, hint: Any) -> Any:
    """Like ``from_api_json``, but raises ``TypeMismatch``, which names each invalid field."""
    declare(hint)  # allows a caller's value to contain the classes that the hint names
    return from_caller("json", _decode_all_keys, value, hint)


def _decode_all_keys(given: Any, hint: Any) -> Any:
    """Decode a value, and refuse it if two keys such as ``"1"`` and ``"01"`` have become one."""
    value = _decode(given, hint)
    if merged := list(merged_keys(given, value, _decode)):
        raise TypeMismatch(merged[0].text, merged[0].path, others=merged[1:])
    return value


def _decode(value: Any, hint: Any) -> Any:
    try:
        return _reader(tuple(CONVERTERS.values())).decoder_of(hint)(from_json_form(value, hint))
    except RecursionError:
        raise TypeMismatch(f"it is nested more than {DEPTH_MAX} levels deep") from None
    except Exception as error:  # runs users' validators
        raise first_mismatch(error) from error


@functools.lru_cache(1)
def _reader(_converters: object) -> "_ApiReader":
    """Return the shared reader. ``_converters`` is only part of the cache key: a reader caches its
    hooks, so registering a converter must produce a new reader.
    """
    reader = _ApiReader(json=True, strict=True)
    reader.converter.register_structure_hook_factory(has_converter, reader.converted)
    return reader


class _ApiReader(Reader):
    """Reads everything that ``to_api_json`` writes. Most methods return the decoding function for
    one family of type hints, and extend the function of ``Reader`` by the API's forms.
    """

    def any(self, value: Any, _: Any = None) -> Any:
        match value:
            case CBORTag(value=[name, {"items": [*items]}]) if name == _DEQUE:
                return deque(self.any(items))
        return super().any(value)

    def builtin(self, cls: type) -> Decode:
        read = super().builtin(cls)

        def decode(value: Any, target: Any) -> Any:
            is_small = isinstance(value, float) and abs(value) < _EXACT_FLOATS
            is_whole = is_small and Decimal(repr(value)) == int(value)
            return read(int(value) if is_whole else value, target)  # in JSON, 2.0 is an integer

        return decode if cls is int else read

    def foreign(self, cls: Any) -> Decode:
        """For any other class. URLs and subclasses of builtins need no ``"$type"`` here."""
        if is_url(cls):
            return lambda value, _: cls(self.hook(str)(value, str))
        if base := base_of(cls):
            return lambda value, _: rebuild_subclass(cls, self.hook(base)(value, base), {})
        return super().foreign(cls)

    def kind(self, cls: type) -> Decode:
        """For a standard type such as ``Fraction``. A pattern may be a string without flags."""
        read = super().kind(cls)
        if cls is not re.Pattern:
            return read
        return lambda value, hint: read([value] if type(value) is str else value, hint)

    def enum(self, cls: Any) -> Decode:
        read = super().enum(cls)

        def decode(value: Any, hint: Any) -> Any:
            value = float(value) if type(value) is JsonNumber else value
            if type(value) in (bool, float) and not any(type(x.value) is type(value) for x in cls):
                raise expected(type_name(cls), value)  # ``True == 1``
            try:
                return read(value, hint)
            except TypeMismatch:
                for member in cls:  # its value may have no JSON form that Python can read
                    if from_json_form(_shown(to_wire(cls)(member)), cls) == value:
                        return member
                raise

        return decode

    def fielded(self, hint: Any) -> Decode:
        """For a dataclass or attrs class. A ``null`` counts as absent for a field whose default is
        None, because a hint such as ``count: int = None`` would refuse it.
        """
        read = super().fielded(hint)
        optional = {field.name for field in layout_of(origin_of(hint)).fields if field.allows_none}

        def decode(value: Any, target: Any) -> Any:
            fields = value.value[1] if isinstance(value, CBORTag) else value
            if isinstance(fields, dict):
                for name in optional:
                    if fields.get(name) is None:
                        fields = {key: item for key, item in fields.items() if key != name}
            if isinstance(value, CBORTag):
                class_name = value.value[0]
                return read(CBORTag(value.tag, (class_name, fields)), target)
            return read(fields, target)

        return decode

    def first_fit(self, value: Any, members: list[Any], hint: Any) -> Any:
        """Among models, choose the one that uses most of the object's fields, as Pydantic does. If
        the object fits no member of the union, name the wrong field of each class.
        """
        classes = [member for member in members if is_model(member) or is_fielded(member)]
        has_only_classes = len(classes) == len(members)
        if not isinstance(value, dict) or not has_only_classes or CONVERTERS.keys() & classes:
            return super().first_fit(value, members, hint)
        complaints = []
        models = []
        for member in members:
            # Each try counts toward the limit on the work that a caller's value may cause.
            CALL.work.spend(2 * FAILED_ATTEMPT)
            try:
                made = self.hook(member)(value, member)
            except Exception as error:  # noqa: BLE001  # runs users' validators
                found = first_mismatch(error)
                complaints.append(f"{origin_of(member).__name__}{found.path}: {found.text:.200}")
                continue
            if not is_model(member):  # it has used all fields
                return made
            models.append(made)
        if models:
            return max(models, key=lambda model: len(model.model_fields_set))
        raise TypeMismatch(f"it fits no member of the union: {'; '.join(complaints)}")

    def key(self, key: Any, hint: Any) -> Any:
        """Decode the key of a mapping. A key such as a tuple arrives as JSON text inside a
        string.
        """
        try:
            return super().key(key, hint)
        except Exception as error:  # noqa: BLE001  # runs users' validators
            mismatch = first_mismatch(error)
        try:
            plain = from_json_form(with_plain_floats(payloads.parse_json(key, "a key")), hint)
        except InvalidInput:
            raise mismatch from None
        # For a builtin type, the unparsed key raises the first error again.
        return super().key(key if hint in BUILTIN else plain, hint)

    def model(self, cls: Any) -> Decode:
        """For a Pydantic model. ``"$type"`` may select a subclass. The content of a root model is
        wrapped as the field ``root``, so that it is prepared like any other field.
        """
        announce(cls)  # registers it as a class whose objects are stored

        def decode(value: Any, _: Any) -> Any:
            is_root = cls.__pydantic_root_model__
            if isinstance(value, CBORTag) and (named := _named_model(cls, value)):
                if named is not cls:
                    return self.hook(named)(value, named)
                value = value.value[1]
            if is_root and not (isinstance(value, dict) and value.keys() == {"root"}):
                value = {"root": value}
            with numbers_for_decimals(allowed=True):  # as in Pydantic, also inside a union
                return model_from_input(cls, self._with_decoded_fields(cls, value))

        return decode

    def _with_decoded_fields(self, cls: Any, plain: Any) -> Any:
        """The input for Pydantic, with the fields decoded that it would misread or refuse."""
        result = without_types(plain)
        if not isinstance(plain, dict):
            return result
        fields = declared_fields(cls)
        if cls.model_config.get("extra") == "allow":
            extra = (key for key in plain if key not in fields and _has_type(plain[key]))
            result |= {key: self.any(plain[key]) for key in extra}
        for name, field in fields.items():
            names = (name, field.alias, field.validation_alias)
            for key in sorted({key for key in names if isinstance(key, str) and key in plain}):
                is_default_none = plain[key] is None and field.default is None
                if is_default_none and not _accepts_none(field.annotation, self.decoder_of):
                    del result[key]  # ``count: int = None`` refuses None, but may be left out
                    continue
                if _is_json_value(field.annotation):  # its "$type" is a key like any other
                    result[key] = to_json_form(plain[key])
                    continue
                if not (name in _special_fields(cls, len(CONVERTERS)) or _has_type(plain[key])):
                    continue
                try:
                    result[key] = self.decoder_of(field.annotation)(plain[key])
                except Exception as error:  # noqa: BLE001  # runs users' validators
                    if _is_only_ours(cls, name) or _has_type(plain[key], _is_class_name):
                        raise inside(f".{key}", error) from None
                    # Pydantic may know this form, such as "PT90S", or else names the mistake.
                    result[key] = _for_pydantic(cls, field.annotation, to_json_form(plain[key]))
        return result


def _for_pydantic(cls: Any, hint: Any, value: Any) -> Any:
    """Prepare a field that Pydantic has to read. A strict model accepts a string for a date or the
    like only in JSON mode, so its field is validated in that mode beforehand.
    """
    if _is_strict(cls):
        check_model_input(cls, value)
        with suppress(Exception):  # the model names the mistake
            return bounded_models.validate_strict_json(hint, json.dumps(value))
    return value


def _named_model(cls: Any, value: CBORTag) -> Any:
    """The model that ``"$type"`` names. None if it is the type of a root model's content."""
    name, _ = object_in(value)
    if same_name(name, type_name(cls)):
        return cls
    with suppress(TypeMismatch):
        if issubclass(found := class_named(name), cls):
            return found
    if cls.__pydantic_root_model__:
        return None
    raise TypeMismatch(f"expected {type_name(cls)}, got an object {name!r}")


def _accepts_none(hint: Any, decoder_of: Callable[[Any], Callable[[Any], Any]]) -> bool:
    with suppress(Exception):  # runs users' validators
        return is_any(bare(hint)) or decoder_of(hint)(None) is None
    return False


def _has_type(plain: Any, is_chosen: Callable[[Any], bool] = lambda _: True) -> bool:
    """True if any part of a value was given with a ``"$type"`` whose name ``is_chosen`` accepts."""
    if isinstance(plain, CBORTag):
        return is_chosen(plain.value[0]) or _has_type(plain.value[1], is_chosen)
    if not isinstance(plain, dict) and type(plain) is not list:
        return False
    parts = plain.values() if isinstance(plain, dict) else plain
    return not is_flat(parts) and any(_has_type(part, is_chosen) for part in parts)


def _is_class_name(name: Any) -> bool:
    """True for the name of a user's class. Pydantic would ignore it, and may choose another one."""
    return not isinstance(name, str) or ("." in name and kind_named(name) is None)


@functools.cache
def _special_fields(cls: Any, _converters: int) -> frozenset[str]:
    """The fields whose JSON Pydantic does not read as flowactor writes it. ``_converters`` is only
    part of the cache key, because a new converter changes the result.
    """
    names = set()
    for name, field in declared_fields(cls).items():
        if _is_only_ours(cls, name):
            names.add(name)
            continue
        is_read_differently = _is_strict(cls) or any(map(_is_special, classes_in(field.annotation)))
        # Any remaining field with bytes has chosen an encoding that only Pydantic knows.
        if is_read_differently and not model_json.has_bytes(field.annotation):
            names.add(name)
    return frozenset(names)


def _is_only_ours(cls: Any, name: str) -> bool:
    """True if Pydantic must not get a field that flowactor has refused. It would take any string
    for bytes, and does not know converters or NumPy.
    """
    hint = declared_fields(cls)[name].annotation
    return name in model_json.fields_in_own_form(cls) or model_json.is_unknown_to_pydantic(hint)


def _is_json_value(hint: Any) -> bool:
    """True for Pydantic's ``JsonValue``, and for collections of it."""
    is_alias = type(hint).__name__ == "TypeAliasType" and hint.__name__ == "JsonValue"
    return is_alias or any(map(_is_json_value, typing.get_args(hint)))


def _is_special(cls: type) -> bool:
    """True if flowactor should try to decode a field with this class before Pydantic sees it."""
    is_subclass = cls not in BUILTIN and issubclass(cls, str) and not hasattr(cls, "__members__")
    if is_model(cls):
        return _is_strict(cls)
    return cls is dt.timedelta or cls in KINDS or is_subclass or is_fielded(cls)


def _is_strict(cls: Any) -> bool:
    """In strict mode, Pydantic would not take a string for a date, or a list for a tuple."""
    constraints = (
        constraint for field in declared_fields(cls).values() for constraint in field.metadata
    )
    return bool(cls.model_config.get("strict")) or any(
        getattr(x, "strict", False) for x in constraints
    )
