"""Builds JSON Schemas (draft 2020-12, as in OpenAPI 3.1) from type hints. They describe
``json.api``.

For example, ``Schemas().of_input(list[Item])`` returns
``{"type": "array", "items": {"$ref": "#/$defs/Item"}}``, and adds the schema of ``Item`` to
``definitions``. If a class's output differs from its input, it gets a second definition, named
``Item-Output``. The empty schema ``{}`` allows any value.

Nothing here knows about HTTP, so the same schemas can drive forms or tool definitions.
"""

import collections
import datetime as dt
import decimal
import enum
import fractions
import inspect
import ipaddress
import pathlib
import re
import types
import typing
import uuid
import zoneinfo
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final

import attrs

from flowactor._support.durations import DURATION_PATTERN
from flowactor._support.lazy_annotations import required_keys
from flowactor.codec.json import models as model_json
from flowactor.codec.json.api import to_api_json
from flowactor.codec.payloads.api import encode_exact
from flowactor.codec.payloads.converter_registry import converter_of
from flowactor.codec.payloads.declared_classes import classes_in
from flowactor.codec.payloads.fields import field_hints, layout_of
from flowactor.codec.payloads.kinds import KINDS, base_of
from flowactor.codec.payloads.models import declared_fields
from flowactor.codec.payloads.types import (
    SEQUENCES,
    SETS,
    TypeMismatch,
    argument,
    bare,
    is_any,
    is_enum,
    is_fielded,
    is_mapping,
    is_model,
    is_named_tuple,
    is_tuple,
    is_typed_dict,
    is_union,
    is_url,
    members_of,
    origin_of,
    tag_of,
    type_name,
)
from flowactor.codec.payloads.validating_hints import value_type_of
from flowactor.errors import InvalidInput

Schema = dict[str, Any]

_NULL: Final[Schema] = {"type": "null"}
_STRING: Final[Schema] = {"type": "string"}
_INTEGER: Final[Schema] = {"type": "integer"}
_BASE64: Final[Schema] = {"type": "string", "format": "byte", "contentEncoding": "base64"}


def _string(form: str, **more: Any) -> Schema:
    return {"type": "string", "format": form, **more}


def _fixed(*items: Schema, required: int | None = None) -> Schema:
    """An array with one schema for each position."""
    size = {"minItems": len(items) if required is None else required, "maxItems": len(items)}
    return {"type": "array", **({"prefixItems": list(items)} if items else {}), **size}


_SINGLE: Final[Mapping[Any, Schema]] = {
    None: _NULL,
    types.NoneType: _NULL,
    bool: {"type": "boolean"},
    int: _INTEGER,
    str: _STRING,
    bytes: _BASE64,
    dt.datetime: _string("date-time"),
    dt.date: _string("date"),
    dt.time: _string("time"),
    dt.timedelta: {"type": "string", "pattern": f"^{DURATION_PATTERN}$", "examples": ["90s"]},
    decimal.Decimal: _string("decimal", examples=["12.50"]),
    uuid.UUID: _string("uuid"),
    pathlib.Path: _STRING,
}
_KINDS: Final[Mapping[Any, Schema]] = {
    fractions.Fraction: {"type": "string", "examples": ["1/3"]},
    range: _fixed(_INTEGER, _INTEGER, _INTEGER, required=1),
    bytearray: _BASE64,
    re.Pattern: {"anyOf": [_STRING, _fixed(_STRING, _INTEGER, required=1)]},
    dt.timezone: _fixed(_INTEGER, {"type": ["string", "null"]}),
    zoneinfo.ZoneInfo: {"type": "string", "examples": ["Europe/Berlin"]},
    ipaddress.IPv4Address: _string("ipv4"),
    ipaddress.IPv6Address: _string("ipv6"),
}
"""The types of ``KINDS`` that are not just any string."""
_BOUNDS: Final = {
    "gt": "exclusiveMinimum",
    "ge": "minimum",
    "lt": "exclusiveMaximum",
    "le": "maximum",
    "multiple_of": "multipleOf",
}
_CONSTRAINTS: Final[Mapping[str, Mapping[str, str]]] = {
    "integer": _BOUNDS,
    "number": _BOUNDS,
    "string": {"min_length": "minLength", "max_length": "maxLength", "pattern": "pattern"},
    "array": {"min_length": "minItems", "max_length": "maxItems"},
    "object": {"min_length": "minProperties", "max_length": "maxProperties"},
}
"""For each JSON type, the attributes of Pydantic's constraints and their keywords."""


class Schemas:
    """Makes schemas that share their definitions of classes.

    A type that has no known JSON form allows any value.

    Args:
        prefix: where the caller publishes ``definitions``, as the beginning of a ``$ref``.

    Attributes:
        definitions: the schema of each class that was referred to so far, by a unique name.
        classes: the class that a definition describes, by the same name.
    """

    def __init__(self, prefix: str = "#/$defs/") -> None:
        self.definitions: Final[dict[str, Schema]] = {}
        self.classes: Final[dict[str, type]] = {}
        self._prefix: Final = prefix
        # The name of each definition. The key has the class, the hint's repr (or Pydantic's name
        # for a part of a model), and whether it is a separate definition for output.
        self._names: Final[dict[tuple[Any, str, bool], str]] = {}

    def of_input(self, hint: Any) -> Schema:
        """The schema of the JSON that a caller may send for this type."""
        return _Walk(self, is_output=False).schema(hint)

    def of_output(self, hint: Any) -> Schema:
        """The schema of the JSON that a value of this type becomes. A ``float`` may be ``null``,
        because JSON has no infinity and no NaN. A Pydantic model has its serialized fields.
        """
        return _Walk(self, is_output=True).schema(hint)

    def of_arguments(self, hints: Mapping[str, Any], defaults: Mapping[str, Any]) -> Schema:
        """The schema of an object that has the arguments of a function by name."""
        properties = {name: self.of_input(hint) for name, hint in hints.items()}
        for name, default in defaults.items():
            properties[name] = properties[name] | _default(default, hints[name])
        return _object(properties, [name for name in hints if name not in defaults])

    def reference(self, hint: Any, define: Callable[[], Schema], *, is_output: bool) -> Schema:
        """Refer to the definition of a class. ``define`` is called the first time."""
        differs = is_output and any(map(_has_two_schemas, classes_in(hint)))
        key = (origin_of(hint), repr(hint), differs)  # its arguments need not be hashable
        suffix = "-Output" if differs else ""
        reference = self.named(key, _name_of(hint) + suffix, define)
        self.classes[self._names[key]] = origin_of(hint)
        return reference

    def named(self, key: tuple[Any, str, bool], first: str, define: Callable[[], Schema]) -> Schema:
        """Refer to the definition with this key. Its name is ``first``, unless that is taken."""
        if key not in self._names:
            name = first
            number = 1
            while name in self.definitions:
                number += 1
                name = f"{first}-{number}"
            self._names[key] = name
            self.definitions[name] = {}  # a recursive class refers to itself in the meantime
            self.definitions[name] = define()
        return {"$ref": self._prefix + self._names[key]}


@attrs.frozen
class _Walk:
    """Walks through a type hint.

    Attributes:
        is_validated: the hint is inside a Pydantic model, which enforces constraints.
        above: the hints that contain this one, up to the nearest class. An alias may be recursive.
    """

    schemas: Schemas
    is_output: bool
    is_validated: bool = False
    above: tuple[Any, ...] = ()

    def schema(self, hint: Any) -> Schema:
        if any(hint is outer for outer in self.above):
            return {}
        found = attrs.evolve(self, above=(*self.above, hint))._of_bare(bare(hint))  # noqa: SLF001
        constraints = hint.__metadata__ if typing.get_origin(hint) is typing.Annotated else ()
        return _constrained(found, constraints) if self.is_validated else found

    def _of_bare(self, hint: Any) -> Schema:
        """The schema of a hint from which wrappers such as ``Annotated`` have been removed."""
        cls = origin_of(hint)
        if is_any(hint):
            return {}
        if is_union(hint):
            return self._union(hint)
        if cls is typing.Literal:
            return _one_of(typing.get_args(hint), hint)
        if converter := converter_of(hint):
            stored = attrs.evolve(self, is_validated=False).schema(converter.stored_type)
            return {"anyOf": [stored, _typed(None, stored)]}
        if not (isinstance(cls, type) or cls is None):
            return {}
        if is_enum(hint) or is_model(hint) or is_fielded(hint) or is_typed_dict(hint):
            inner = _Walk(self.schemas, self.is_output, is_model(hint))
            return self.schemas.reference(
                hint, lambda: inner.definition(hint), is_output=self.is_output
            )
        return self._single(cls) or self._collection(hint)

    def _single(self, cls: Any) -> Schema | None:
        """The schema of a scalar class, or None if ``cls`` is not one."""
        number = {"type": ["number", "null"] if self.is_output else "number"}
        if cls is float:
            return number
        if cls in _SINGLE:
            return dict(_SINGLE[cls])
        # These standard types, such as ``Fraction``, may appear with or without their ``$type``.
        if cls in KINDS:
            plain = _fixed(number, number) if cls is complex else _KINDS.get(cls, _STRING)
            return {"anyOf": [plain, _typed(type_name(cls), plain)]}
        if is_url(cls):
            return _string("uri")
        if isinstance(value_type := value_type_of(cls), type):
            return self._single(value_type)
        base = base_of(cls)
        return self._single(base) if base in (str, int, float, bytes) else None

    def _collection(self, hint: Any) -> Schema:
        cls = origin_of(hint)
        elements = typing.get_args(hint)
        if is_named_tuple(hint):
            return self.schemas.reference(
                hint, lambda: self._named_tuple(hint), is_output=self.is_output
            )
        if is_mapping(hint):
            item = int if cls is collections.Counter else argument(hint, 1)
            return {"type": "object", "additionalProperties": self.schema(item)}
        if is_tuple(hint) and elements and elements[-1] is not Ellipsis:
            return _fixed(*map(self.schema, elements))
        if cls in (*SEQUENCES, *SETS) or base_of(cls):
            return {"type": "array", "items": self.schema(argument(hint, 0))}
        return {}

    def _named_tuple(self, hint: Any) -> Schema:
        cls = origin_of(hint)
        hints = field_hints(hint)
        walk = _Walk(self.schemas, self.is_output)
        items = (walk.schema(hints.get(name, Any)) | {"title": name} for name in cls._fields)
        return _fixed(*items, required=len(cls._fields) - len(cls._field_defaults))

    def _union(self, hint: Any) -> Schema:
        """A member such as ``Decimal`` may also appear wrapped with its ``$type``, so it gets two
        choices. If one member allows any value, so does the union.
        """
        members, _ = members_of(hint)
        choices = []
        for member in typing.get_args(hint):
            plain = self.schema(member)
            choices.append(plain)
            tag = tag_of(member)
            cls = origin_of(bare(member))
            if len(members) > 1 and tag and not (is_fielded(cls) or is_model(cls)):
                choices.append(_typed(tag, plain))
        return {} if {} in choices else {"anyOf": choices}

    def definition(self, hint: Any) -> Schema:
        """The schema of an enum, or of a class with fields."""
        cls = origin_of(hint)
        about = {"title": cls.__name__} | _description(cls)
        if is_enum(cls):
            return about | (_INTEGER if issubclass(cls, enum.Flag) else _one_of(list(cls), cls))
        if is_model(cls):
            with suppress(TypeMismatch):  # it cannot be stored, which its first use reports
                return about | self._model(cls)
            return about
        hints = field_hints(hint)
        if is_typed_dict(hint):
            properties = {name: self.schema(inner) for name, inner in hints.items()}
            return about | _object(properties, [x for x in hints if x in required_keys(cls)])
        fields = layout_of(cls).fields
        properties = {field.name: self.schema(hints.get(field.name, Any)) for field in fields}
        for name, default in _constant_defaults(cls).items():
            properties[name] = properties[name] | _default(default, hints.get(name, Any))
        # ``field.default`` is a function or None, so a default such as 0 counts too.
        required = [field.name for field in fields if field.is_parameter and not field.default]
        for name, field in getattr(cls, "__pydantic_fields__", {}).items():  # Pydantic dataclasses
            if name in properties:
                properties[name] = _constrained(properties[name], field.metadata)
                if field.is_required() and name not in required:
                    required.append(name)
        return about | _instance(cls, properties, required)

    def _model(self, cls: Any) -> Schema:
        """Pydantic's schema, corrected for the fields that keep flowactor's JSON."""
        fields = declared_fields(cls)
        is_output = self.is_output
        own = model_json.fields_in_own_form(cls)
        if own and cls.__pydantic_root_model__:
            return self.schema(fields["root"].annotation)

        def of_part(name: str, define: Callable[[], Schema]) -> Schema:
            suffix = "-Output" if is_output else ""
            first = f"{_name_of(cls)}-{name}{suffix}"
            return self.schemas.named((cls, name, is_output), first, define)

        schema = model_json.schema_of(cls, self.schema, of_part, is_output=is_output)
        properties = schema.get("properties", {})
        for name, field in fields.items():
            alias = field.serialization_alias if is_output else field.validation_alias
            key = alias if isinstance(alias, str) else name
            if (found := properties.get(key)) is None:
                continue
            if name in own:
                texts = {x: found[x] for x in ("title", "description") if x in found}
                found = _constrained(self.schema(field.annotation), field.metadata) | texts
            if field.default is None and _NULL not in found.get("anyOf", [found]):
                found = {"anyOf": [found, _NULL]}  # ``count: int = None``
            properties[key] = found
        return schema


def _has_two_schemas(cls: type) -> bool:
    return cls in (float, complex) or (is_model(cls) and model_json.has_two_schemas(cls))


def _object(properties: Schema, required: Collection[str], *, is_open: bool = False) -> Schema:
    schema: Schema = {"type": "object", "properties": properties}
    if required:
        schema["required"] = list(required)
    return schema if is_open else schema | {"additionalProperties": False}


def _instance(cls: type, properties: Schema, required: Collection[str]) -> Schema:
    """The schema of an instance, which may name its class in ``$type``. If the class has
    subclasses, any name and further fields are allowed.
    """
    has_subclasses = bool(type.__subclasses__(cls))
    name = _STRING if has_subclasses else {**_STRING, "const": type_name(cls)}
    return _object({**properties, "$type": name}, required, is_open=has_subclasses)


def _typed(name: str | None, value: Schema) -> Schema:
    """A value that is not an object, together with the name of its type."""
    properties = {"$type": {**_STRING, "const": name} if name else _STRING, "$value": value}
    return _object(properties, list(properties))


def _json_of(value: Any, hint: Any) -> Any:
    return to_api_json(encode_exact(value, hint, "value in a schema"), hint)


def _one_of(values: Collection[Any], hint: Any) -> Schema:
    """The schema that allows exactly these values, for an enum or a ``Literal``."""
    try:
        choices = [_json_of(value, hint) for value in values]
    except InvalidInput:
        return {}
    for cls in (str, int, bool):
        if set(map(type, choices)) == {cls}:
            return {**_SINGLE[cls], "enum": choices}
    return {"enum": choices}


def _default(value: Any, hint: Any) -> Schema:
    """The keyword ``default``, unless JSON cannot express the value."""
    with suppress(InvalidInput):
        shown = None if value is None else _json_of(value, hint)
        if shown is not None or value is None:
            return {"default": shown}
    return {}


def _constant_defaults(cls: Any) -> dict[str, Any]:
    """The defaults of an attrs class or a dataclass that are simple values."""
    fields = attrs.fields(cls) if attrs.has(cls) else cls.__dataclass_fields__.values()
    names = layout_of(cls).names
    simple = (str, int, float, enum.Enum, types.NoneType)
    return {
        field.name: field.default
        for field in fields
        if field.name in names
        and isinstance(field.default, simple)
        and field.default is not attrs.NOTHING
    }


def _constrained(schema: Schema, constraints: Collection[Any]) -> Schema:
    """Add the constraints of a Pydantic field, such as ``Field(gt=0)``."""
    if constraints and "anyOf" in schema:
        return schema | {"anyOf": [_constrained(choice, constraints) for choice in schema["anyOf"]]}
    kind = schema.get("type", "")
    if "contentEncoding" in schema:  # the length of bytes is not the length of their text
        return schema
    schema = dict(schema)
    for constraint in constraints:
        schema = _constrained(schema, getattr(constraint, "metadata", ()))
        json_type = kind if type(kind) is str else kind[0]  # as in ``["number", "null"]``
        for name, keyword in _CONSTRAINTS.get(json_type, {}).items():
            if type(value := getattr(constraint, name, None)) in (int, float, str):
                schema[keyword] = value
    return schema


def _description(cls: type) -> Schema:
    """The docstring of a class, unless ``dataclass`` or ``enum`` has made it up."""
    text = vars(cls).get("__doc__") or ""
    is_generated = text.startswith(f"{cls.__name__}(") or text == "An enumeration."
    return {"description": inspect.cleandoc(text)} if text and not is_generated else {}


def _name_of(hint: Any) -> str:
    """A name that OpenAPI allows for a definition: ``Box_Item`` for ``Box[Item]``."""
    parts = [getattr(origin_of(hint), "__name__", ""), *map(_name_of, typing.get_args(hint))]
    return re.sub(r"[^A-Za-z0-9]+", "_", "_".join(parts)).strip("_") or "Value"
