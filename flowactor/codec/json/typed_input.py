"""Describes a type to a caller that does not have its classes, and converts that caller's JSON.

The HTTP API uses the same schemas and JSON. The dashboard builds its forms from them.
"""

import enum
import json
from collections.abc import Callable, Mapping
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.json.api import decode_api_json
from flowactor.codec.json.schema import Schema, Schemas
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.payloads.types import TypeMismatch, is_typed_dict, type_name
from flowactor.codec.record_layouts import record
from flowactor.codec.truncation import shortened

CLASS_KEYWORD: Final = "x-class"
"""In the definition of a class: the name that selects the class as ``"$type"`` in a union."""
NAMES_KEYWORD: Final = "x-names"
"""In the definition of an enum: the names of its members, in the order of their values."""
_TEXT_BYTES_MAX: Final = 1000
"""A validator's message may quote a large value."""


@record(1483)
@frozen
class TypedInput:
    """A type, or the outcome of converting a caller's JSON to it.

    Attributes:
        schema: the JSON Schema of an object that has the values by name, as JSON text. It is
            empty if JSON was given.
        payload: the converted values. It is empty if no JSON was given, or if there are problems.
        problems: the path (``.order.items[0].sku``) and the message of each invalid value.
    """

    schema: str
    payload: NotPayload = b""
    problems: tuple[tuple[str, str], ...] = ()


def typed_input(
    hints: Mapping[str, Any],
    defaults: Mapping[str, Any],
    text: str,
    encode: Callable[[dict[str, Any]], bytes],
) -> TypedInput:
    """Describe named values, or convert them if ``text`` is not empty. This runs users' code.

    Args:
        hints: the type of each value.
        defaults: the defaults of the values that may be missing.
        text: a JSON object with the values by name.
        encode: returns the payload for the converted values.

    Raises:
        InvalidInput: ``text`` is not JSON, or the values cannot be stored.
    """
    if not text:
        return TypedInput(json.dumps(_schema_of(hints, defaults)))
    given = payloads.parse_json(text, "the arguments")
    listed = f"the parameters are: {', '.join(hints)}" if hints else "there are no parameters"
    if not isinstance(given, dict):
        problem = f"give a JSON object with the arguments by name; {listed}"
        return TypedInput("", problems=(("", problem),))
    # Only the first unknown parameter is reported.
    problems = [("", f"unknown parameter {x!r:.80}; {listed}") for x in given if x not in hints][:1]
    values = {}
    for name, hint in hints.items():
        if name in given:
            try:
                values[name] = decode_api_json(given[name], hint)
            except TypeMismatch as error:
                problems += [(f".{name}{x.path}", x.text) for x in (error, *error.others)]
        elif name not in defaults:
            problems.append((f".{name}", "this argument is missing"))
    if problems:
        return TypedInput("", problems=tuple((_short(a), _short(b)) for a, b in problems))
    return TypedInput("", encode(values))


def _short(text: str) -> str:
    return shortened(text, _TEXT_BYTES_MAX)


def _schema_of(hints: Mapping[str, Any], defaults: Mapping[str, Any]) -> Schema:
    schemas = Schemas()
    root = schemas.of_arguments(hints, defaults)
    for name, cls in schemas.classes.items():
        definition = schemas.definitions[name]
        if not is_typed_dict(cls):  # its values are plain dicts, which take no "$type"
            definition[CLASS_KEYWORD] = type_name(cls)
        if issubclass(cls, enum.Enum):
            definition[NAMES_KEYWORD] = [member.name for member in cls]
    return root | {"$defs": schemas.definitions}
