"""Values as the JSON of the HTTP API. ``payload_schema`` describes the same JSON.

It is the JSON of the command line, restricted to what any language can parse: times have no zone
name, URLs are strings, and numbers that are not finite are ``null``. Input is read like the command
line's, and also in each form that the API writes. Inside a Pydantic model, for example, bytes are
base64 as they are everywhere else.
"""

import datetime as dt
import functools
import json
import math
import re
from collections import abc, deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from cbor2 import CBORTag

from flowactor.codec import numpy_values
from flowactor.codec.cbor import load_one
from flowactor.codec.compact_form import expanded, may_have_short_models
from flowactor.codec.declared_classes import classes_in, declare
from flowactor.codec.payload_converters import CONVERTERS, has_converter
from flowactor.codec.payload_decoder import Decode, Reader
from flowactor.codec.payload_encoder import to_wire
from flowactor.codec.payload_fields import layout_of
from flowactor.codec.payload_forms import ARRAYS, DEPTH_MAX, NO_FIRST_FORM, UNDECLARED, is_annotated
from flowactor.codec.payload_guard import from_caller
from flowactor.codec.payload_json import from_json_form, to_json_form, without_types
from flowactor.codec.payload_kinds import KINDS, base_of, kind_named, rebuild_subclass
from flowactor.codec.payload_models import declared_fields, model_from_input
from flowactor.codec.payload_types import (
    BUILTIN,
    TEXTS,
    TypeMismatch,
    bare,
    class_named,
    expected,
    first_mismatch,
    inside,
    is_any,
    is_fielded,
    is_model,
    is_url,
    object_in,
    origin_of,
    same_name,
    type_name,
)
from flowactor.codec.value_classes import announce
from flowactor.errors import InvalidInput

_TEXT_NAMES: Final = frozenset(name for name, _, _ in TEXTS.values())
_URLS: Final = "pydantic.networks."
_DEQUE: Final = type_name(deque)


# -- output ---------------------------------------------------------------------------------------


def to_api_json(data: bytes, *, keeps_nan: bool = False) -> Any:
    """Convert a payload to a JSON value. An empty payload is None. With ``keeps_nan``, numbers that
    are not finite stay as they are, for a caller that refuses them.

    Raises:
        InvalidInput: the bytes are not a payload.
    """
    if not data:
        return None
    try:
        plain = load_one(data, depth_max=DEPTH_MAX)
        plain = expanded(plain) if may_have_short_models(data) else plain
        return to_json_form(_simplified(plain)) if keeps_nan else _shown(plain)
    except Exception as error:  # cbor2 raises errors of many types
        raise InvalidInput(f"payload: it is malformed: {error}") from error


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
    return with_finite_numbers(to_json_form(_simplified(plain)))


def _simplified(plain: Any, *, has_hint: bool = False) -> Any:
    """Remove from a wire form what only Python could read.

    Args:
        plain: the wire form.
        has_hint: it is a field whose type only Pydantic knows, such as ``AwareDatetime``. Its times
            are stored with a type name, which the schema makes unnecessary.
    """
    if isinstance(plain, ARRAYS):
        return [_simplified(item, has_hint=has_hint) for item in plain]
    if isinstance(plain, Mapping):
        return {_key(key): _simplified(item, has_hint=has_hint) for key, item in plain.items()}
    if not isinstance(plain, CBORTag):
        return plain
    name, first, *rest = plain.value
    if not is_annotated(plain):
        if has_hint and name in _TEXT_NAMES:
            return first
    elif name in _TEXT_NAMES:
        return _simplified(first, has_hint=has_hint)
    elif name == "int" or (first is NO_FIRST_FORM and name.startswith(_URLS)):
        return rest[0]
    return CBORTag(plain.tag, _simplified(plain.value, has_hint=has_hint or name == UNDECLARED))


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
        path: the place of the value in that call.

    Raises:
        InvalidInput: it does not match the type. The message has the path of the field.
    """
    declare(hint)
    try:
        return from_caller("json", _decode, value, hint)
    except TypeMismatch as error:
        raise InvalidInput(f"{where}: {path}{error.path}: {error.text}") from error.__cause__


def _decode(value: Any, hint: Any) -> Any:
    try:
        return _reader(tuple(CONVERTERS.values())).decoder_of(hint)(from_json_form(value))
    except RecursionError:
        raise TypeMismatch(f"it is nested more than {DEPTH_MAX} levels deep") from None
    except Exception as error:  # runs users' validators
        raise first_mismatch(error) from error


@functools.lru_cache(1)
def _reader(_converters: object) -> "_ApiReader":
    """A reader caches its hooks, so a new converter needs a new reader."""
    reader = _ApiReader(json=True, strict=True)
    reader.converter.register_structure_hook_factory(has_converter, reader.converted)
    return reader


class _ApiReader(Reader):
    """Reads everything that ``to_api_json`` writes."""

    def any(self, value: Any, _: Any = None) -> Any:
        match value:
            case CBORTag(value=[name, {"items": [*items]}]) if name == _DEQUE:
                return deque(self.any(items))
        return super().any(value)

    def foreign(self, cls: Any) -> Decode:
        if is_url(cls):
            return lambda value, _: cls(self.hook(str)(value, str))
        if base := base_of(cls):
            return lambda value, _: rebuild_subclass(cls, self.hook(base)(value, base), {})
        return super().foreign(cls)

    def kind(self, cls: type) -> Decode:
        read = super().kind(cls)
        if cls is not re.Pattern:
            return read
        return lambda value, hint: read([value] if type(value) is str else value, hint)

    def enum(self, cls: Any) -> Decode:
        read = super().enum(cls)

        def decode(value: Any, hint: Any) -> Any:
            if type(value) in (bool, float) and not any(type(x.value) is type(value) for x in cls):
                raise expected(type_name(cls), value)  # ``True == 1``
            try:
                return read(value, hint)
            except TypeMismatch:
                for member in cls:  # its value may have no JSON form that Python can read
                    if from_json_form(_shown(to_wire(cls)(member))) == value:
                        return member
                raise

        return decode

    def fielded(self, hint: Any) -> Decode:
        read = super().fielded(hint)
        optional = {field.name for field in layout_of(origin_of(hint)).fields if field.allows_none}

        def decode(value: Any, target: Any) -> Any:
            fields = value.value[1] if isinstance(value, CBORTag) else value
            for name in optional if isinstance(fields, dict) else ():
                if fields.get(name) is None:  # ``count: int = None``
                    fields = {key: item for key, item in fields.items() if key != name}
            is_named = isinstance(value, CBORTag)
            return read(
                CBORTag(value.tag, (value.value[0], fields)) if is_named else fields, target
            )

        return decode

    def first_fit(self, value: Any, members: list[Any], hint: Any) -> Any:
        """For an object that fits no member of a union, name the wrong field of each class."""
        classes = [member for member in members if is_model(member) or is_fielded(member)]
        if (
            not isinstance(value, dict)
            or len(classes) < len(members)
            or CONVERTERS.keys() & classes
        ):
            return super().first_fit(value, members, hint)
        complaints = []
        for member in members:
            try:
                return self.hook(member)(value, member)
            except Exception as error:  # noqa: BLE001  # runs users' validators
                found = first_mismatch(error)
            place = origin_of(member).__name__ + found.path
            complaints.append(f"{place}: {found.text:.200}")
        raise TypeMismatch(f"it fits no member of the union: {'; '.join(complaints)}")

    def key(self, key: Any, hint: Any) -> Any:
        try:
            return super().key(key, hint)
        except Exception as error:  # noqa: BLE001  # runs users' validators
            mismatch = first_mismatch(error)
        try:
            plain = from_json_form(json.loads(key))
        except ValueError:
            raise mismatch from None
        return super().key(plain, hint) if hint not in BUILTIN else super().key(key, hint)

    def model(self, cls: Any) -> Decode:
        announce(cls)

        def decode(value: Any, _: Any) -> Any:
            is_root = cls.__pydantic_root_model__
            if isinstance(value, CBORTag) and (named := _named_model(cls, value)):
                if named is not cls:
                    return self.hook(named)(value, named)
                value = value.value[1]
            if is_root and not (isinstance(value, dict) and value.keys() == {"root"}):
                value = {"root": value}
            return model_from_input(cls, self._with_decoded_fields(cls, value))

        return decode

    def _with_decoded_fields(self, cls: Any, plain: Any) -> Any:
        """The input for Pydantic, with the fields decoded that it would misread or refuse."""
        result = without_types(plain)
        if not isinstance(plain, dict):
            return result
        fields = declared_fields(cls)
        if cls.model_config.get("extra") == "allow":
            result |= {key: self.any(item) for key, item in plain.items() if key not in fields}
        for name, field in fields.items():
            names = (name, field.alias, field.validation_alias)
            for key in sorted({key for key in names if isinstance(key, str) and key in plain}):
                is_unset = plain[key] is None and field.default is None
                if is_unset and not _accepts_none(field.annotation, self.decoder_of):
                    del result[key]  # ``count: int = None``
                    continue
                if not (name in _special_fields(cls, len(CONVERTERS)) or _has_type(plain[key])):
                    continue
                try:
                    result[key] = self.decoder_of(field.annotation)(plain[key])
                except Exception as error:  # noqa: BLE001  # runs users' validators
                    if _is_only_ours(field.annotation) or _has_type(plain[key], _is_class_name):
                        raise inside(f".{key}", error) from None
                    # Pydantic may know this form, such as "PT90S", or else names the mistake.
        return result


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
    """True if any part of it was given with a ``"$type"``."""
    if isinstance(plain, CBORTag):
        return is_chosen(plain.value[0]) or _has_type(plain.value[1], is_chosen)
    parts = plain.values() if isinstance(plain, dict) else plain if type(plain) is list else ()
    return any(_has_type(part, is_chosen) for part in parts)


def _is_class_name(name: Any) -> bool:
    """True for the name of a user's class. Pydantic would ignore it, and may choose another one."""
    return not isinstance(name, str) or ("." in name and kind_named(name) is None)


def _is_only_ours(hint: Any) -> bool:
    """True if Pydantic must not get a value that flowactor has refused. It would take any string
    for bytes, and does not know converters or NumPy.
    """
    return any(
        cls in (bytes, bytearray) or has_converter(cls) or numpy_values.numpy_class(cls)
        for cls in classes_in(hint)
    )


@functools.cache
def _special_fields(cls: Any, _converters: int) -> frozenset[str]:
    """The fields whose JSON Pydantic does not read as flowactor writes it."""
    return frozenset(
        name
        for name, field in declared_fields(cls).items()
        if _is_strict(cls)
        or _is_only_ours(field.annotation)
        or any(map(_is_special, classes_in(field.annotation)))
        or _has_complex_keys(field.annotation)
    )


def _is_special(cls: type) -> bool:
    is_subclass = cls not in BUILTIN and issubclass(cls, str) and not hasattr(cls, "__members__")
    if is_model(cls):
        return _is_strict(cls)
    return cls is dt.timedelta or cls in KINDS or is_subclass or is_fielded(cls)


def _is_strict(cls: Any) -> bool:
    """In strict mode, Pydantic would not take a string for a date, or a list for a tuple."""
    marks = (mark for field in declared_fields(cls).values() for mark in field.metadata)
    return bool(cls.model_config.get("strict")) or any(getattr(x, "strict", False) for x in marks)


def _has_complex_keys(hint: Any) -> bool:
    classes = classes_in(hint)
    has_tuple = any(issubclass(cls, tuple | frozenset) for cls in classes)
    return has_tuple and any(issubclass(cls, abc.Mapping) for cls in classes)
