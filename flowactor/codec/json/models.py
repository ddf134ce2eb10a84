"""Gives Pydantic models the JSON and the JSON Schema that FastAPI would show for them.

Aliases, serializers, computed fields and ``exclude`` all apply. The exceptions are the fields that
Pydantic cannot write and read back. These keep flowactor's JSON, called their *own form* here. For
example, Pydantic writes ``bytes`` as UTF-8 and fails on an image. So ``dump`` lets Pydantic write
the other fields, and then adds that one in Base64.
"""

import datetime as dt
import functools
import json
import typing
from collections import abc
from collections.abc import Callable, Iterator
from typing import Any, Final

from flowactor.codec.payloads import numpy_values
from flowactor.codec.payloads.converter_registry import CONVERTERS, has_converter
from flowactor.codec.payloads.declared_classes import classes_in
from flowactor.codec.payloads.models import declared_fields
from flowactor.codec.payloads.types import BUILTIN, is_enum, is_model

_SERIALIZERS: Final = ("PlainSerializer", "WrapSerializer", "EncodedBytes")
"""The annotations with which a field chooses its own JSON."""
_REFERENCE: Final = "flowactor:"
"""The beginning of each ``$ref`` that Pydantic writes for us."""
_CLASS: Final = "x-flowactor-class"
"""Marks the definition of a model or an enum, with its index in a list of classes."""


def is_unknown_to_pydantic(hint: Any) -> bool:
    """True if the hint contains a class that only a converter or NumPy gives a JSON form."""
    return any(
        (has_converter(cls) or numpy_values.numpy_class(cls))
        and (is_model(cls) or not hasattr(cls, "__get_pydantic_core_schema__"))
        for cls in classes_in(hint)
    )


def has_bytes(hint: Any) -> bool:
    return bool({bytes, bytearray} & classes_in(hint))


def fields_in_own_form(cls: Any) -> frozenset[str]:
    """The fields that keep flowactor's JSON, because Pydantic would fail or lose their value.

    They contain bytes, tuples as keys or as values of enums, or classes that Pydantic does not
    know. A field with a serializer is never one of them.
    """
    return _fields_in_own_form(cls, len(CONVERTERS))


@functools.cache
def _fields_in_own_form(cls: Any, _converters: int) -> frozenset[str]:
    """``_converters`` is only a part of the cache's key, because a new converter changes the
    result.
    """
    fields = declared_fields(cls)
    decorators = cls.__pydantic_decorators__
    serialized = {name for x in decorators.field_serializers.values() for name in x.info.fields}
    if decorators.model_serializers or "*" in serialized:
        return frozenset()
    has_encoding = cls.model_config.get("ser_json_bytes", "utf8") != "utf8"
    names = set()
    for name, field in fields.items():
        has_serializer = name in serialized or any(
            type(annotation).__name__ in _SERIALIZERS for annotation in _metadata_of(field)
        )
        if has_serializer:
            continue
        if (
            (has_bytes(field.annotation) and not has_encoding)
            or is_unknown_to_pydantic(field.annotation)
            or _has_complex_keys(field.annotation)
            or any(map(_is_unreadable, classes_in(field.annotation)))
        ):
            names.add(name)
    return frozenset(names)


def _metadata_of(field: Any) -> Iterator[Any]:
    """The metadata of a field, and of every ``Annotated`` in its type."""
    yield from field.metadata
    waiting = [field.annotation]
    while waiting:
        item = waiting.pop()
        yield item
        waiting += typing.get_args(item)


def _has_complex_keys(hint: Any) -> bool:
    """True if the hint contains a mapping whose keys may be tuples or frozen sets."""
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    is_mapping = isinstance(origin, type) and issubclass(origin, abc.Mapping) and bool(arguments)
    keys = classes_in(arguments[0]) if is_mapping else set()
    is_complex = any(issubclass(cls, tuple | frozenset) for cls in keys)
    return is_complex or any(map(_has_complex_keys, arguments))


def _is_unreadable(cls: Any) -> bool:
    """True for a class that flowactor can store, but that Pydantic cannot read from JSON."""
    if is_enum(cls):
        return any(type(member.value) not in BUILTIN for member in cls)
    is_subclass = cls not in BUILTIN and issubclass(cls, str | int | float)
    is_known = hasattr(cls, "__get_pydantic_core_schema__")
    return cls in (range, dt.timezone) or (is_subclass and not is_known)


def dump(model: Any, cls: Any, in_own_form: Callable[[Any, Any], Any]) -> Any:
    """The JSON value of a model that is declared as ``cls``. Fields of a subclass are left out.

    Args:
        model: an instance of ``cls``.
        cls: its declared class.
        in_own_form: returns flowactor's JSON for a value and its type.
    """
    fields = declared_fields(cls)
    own = fields_in_own_form(cls)
    if cls.__pydantic_root_model__ and own:
        return in_own_form(model.root, fields["root"].annotation)
    shown = cls.__pydantic_serializer__.to_python(
        model,
        mode="json",
        by_alias=True,
        exclude=set(own) or None,
        warnings=False,
        fallback=lambda value: in_own_form(value, Any),
    )
    for name in sorted(own):
        field = fields[name]
        value = getattr(model, name)
        exclude_if = getattr(field, "exclude_if", None)  # since Pydantic 2.12
        is_excluded = field.exclude or (exclude_if and exclude_if(value))
        if not is_excluded:
            hint = Any if value is None else field.annotation  # ``data: bytes = None``
            shown[field.serialization_alias or name] = in_own_form(value, hint)
    return shown


@functools.cache
def has_two_schemas(cls: Any) -> bool:
    """True if a model's output differs from its input, as it does with a computed field."""
    return _generated(cls, is_output=True) != _generated(cls, is_output=False)


def schema_of(
    cls: Any,
    of_class: Callable[[Any], dict[str, Any]],
    of_part: Callable[[str, Callable[[], Any]], dict[str, Any]],
    *,
    is_output: bool,
) -> dict[str, Any]:
    """Pydantic's schema of a model, with references to the caller's definitions.

    Args:
        cls: the model.
        of_class: returns the reference to another model or an enum.
        of_part: returns the reference to any other definition, such as a type alias. It gets a
            name, and a function that returns the definition.
        is_output: describe what ``dump`` returns, instead of what the model accepts.
    """
    root, classes = _generated(cls, is_output=is_output)
    parts = root.pop("$defs", {})

    def is_reference(node: Any) -> bool:
        return type(node) is str and node.startswith(_REFERENCE) and node.split(":", 1)[1] in parts

    def reference(text: str) -> dict[str, Any]:
        name = text.removeprefix(_REFERENCE)
        part = parts[name]
        if _CLASS in part:
            return of_class(classes[part[_CLASS]])
        return of_part(name, lambda: linked(part))

    def linked(node: Any) -> Any:
        """Copy a part of the schema, with the caller's references in place of Pydantic's."""
        if isinstance(node, list):
            return [*map(linked, node)]
        if not isinstance(node, dict):  # the mapping of a discriminator has references, too
            return reference(node).get("$ref", "#") if is_reference(node) else node
        copied = {key: linked(item) for key, item in node.items() if key != _CLASS}
        if is_reference(node.get("$ref")):
            del copied["$ref"]
            copied |= reference(node["$ref"])
        return copied

    if _CLASS not in root and is_reference(root.get("$ref")):  # the model is recursive
        root = parts[root["$ref"].removeprefix(_REFERENCE)]
    schema: dict[str, Any] = linked(root)
    return schema


def _generated(cls: Any, *, is_output: bool) -> tuple[dict[str, Any], list[Any]]:
    """Pydantic's schema, and the classes that its markers refer to. A model whose schema cannot be
    generated allows any value.
    """
    from pydantic.json_schema import GenerateJsonSchema  # it is optional

    classes: list[Any] = []

    def marked(found: dict[str, Any], schema: Any) -> dict[str, Any]:
        classes.append(schema["cls"])
        return found | {_CLASS: len(classes) - 1}

    class Generator(GenerateJsonSchema):
        ignored_warning_kinds = {"skipped-choice", "non-serializable-default"}  # noqa: RUF012

        def model_schema(self, schema: Any) -> dict[str, Any]:
            return marked(super().model_schema(schema), schema)

        def enum_schema(self, schema: Any) -> dict[str, Any]:
            return marked(super().enum_schema(schema), schema)

        def ser_schema(self, schema: Any) -> dict[str, Any] | None:
            """Without a return annotation, a user's serializer may return anything."""
            module = getattr(schema.get("function"), "__module__", None) or "pydantic"
            found = super().ser_schema(schema)
            return {} if found is None and module.partition(".")[0] != "pydantic" else found

        def dict_schema(self, schema: Any) -> dict[str, Any]:
            """Keys are strings, even if they are the members of an ``IntEnum``."""
            found = super().dict_schema(schema)
            if "$ref" in found.get("propertyNames", {}):
                del found["propertyNames"]
            return found

        def decimal_schema(self, schema: Any) -> dict[str, Any]:
            """Name the format, so that a reader can tell a decimal from ``float | str``."""
            found = super().decimal_schema(schema)
            for choice in found.get("anyOf", [found]):
                if choice.get("type") == "string":
                    choice["format"] = "decimal"
            return found

        def float_schema(self, schema: Any) -> dict[str, Any]:
            """In output, infinity and NaN become ``null``."""
            nullable = {"type": ["number", "null"]} if is_output else {}
            return super().float_schema(schema) | nullable

        def handle_invalid_for_json_schema(self, *_: Any, **_named: Any) -> dict[str, Any]:
            return {}

    try:
        schema = cls.model_json_schema(
            ref_template=_REFERENCE + "{model}",
            schema_generator=Generator,
            mode="serialization" if is_output else "validation",
        )
        return json.loads(json.dumps(schema)), classes
    except Exception:  # noqa: BLE001  # runs users' code
        return {}, []
