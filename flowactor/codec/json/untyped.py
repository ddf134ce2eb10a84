"""Converts the wire form to JSON, without knowing the types of the values.

An object that carries its class name is tag 27 in the wire form: ``27(["shop.Item", {"id": 1}])``
corresponds to the JSON ``{"$type": "shop.Item", "id": 1}``. ``json.type_keys`` reads such JSON.
"""

import binascii
from collections.abc import Mapping
from typing import Any, Final

from cbor2 import CBORTag

from flowactor.codec.payloads import numpy_values
from flowactor.codec.payloads.forms import (
    NO_FIRST_FORM,
    UNDECLARED,
    is_annotated,
    reordered,
)
from flowactor.codec.payloads.types import BUILTIN, TEXTS, is_flat, object_in

TYPE_KEY: Final = "$type"
"""Tag 27 in JSON: ``{"$type": name, ...fields}`` or ``{"$type": name, "$value": x}``."""
VALUE_KEY: Final = "$value"


def without_types(plain: Any) -> Any:
    """Remove the names of types, for a reader that has its own rules for JSON."""
    if isinstance(plain, CBORTag):
        return without_types(plain.value[1])
    if isinstance(plain, list):
        return list(plain) if is_flat(plain) else [without_types(item) for item in plain]
    if isinstance(plain, dict):
        return {key: without_types(item) for key, item in plain.items()}
    return plain


def to_json_form(plain: Any) -> Any:
    """Convert the wire form to JSON for display. Bytes become base64."""
    if isinstance(plain, bytes):
        return binascii.b2a_base64(plain, newline=False).decode("ascii")
    if isinstance(plain, list | tuple):
        return [to_json_form(item) for item in plain]
    if isinstance(plain, Mapping):
        return {_json_key(key): to_json_form(item) for key, item in plain.items()}
    if is_annotated(plain):
        return _annotated_to_json(*plain.value)
    if isinstance(plain, CBORTag):
        name, inner = object_in(plain)
        return _typed_json(name, to_json_form(inner))
    # ``TEXTS`` maps types such as ``datetime`` and ``Decimal`` to (name, to text, from text).
    if isinstance(plain, tuple(TEXTS)):
        return next(write(plain) for cls, (_, write, _) in TEXTS.items() if isinstance(plain, cls))
    return plain if isinstance(plain, BUILTIN) else str(plain)


def _typed_json(name: str, body: Any) -> dict[str, Any]:
    return {TYPE_KEY: name, **body} if isinstance(body, dict) else {TYPE_KEY: name, VALUE_KEY: body}


def _annotated_to_json(name: str, first: Any, rest: Any) -> Any:
    """Convert an annotated value (see ``payloads.forms``) to JSON.

    ``first`` is the value in the original payload format, and ``rest`` holds what that format
    cannot express, such as a time zone's name or additional fields. The two are merged where JSON
    allows. ``first`` is ``NO_FIRST_FORM`` if that format cannot express the value at all.

    The shape of ``rest`` tells the kinds of values apart:

    - a Pydantic model: ``[fields, names that were set, extra fields, private attributes]``;
    - a dataclass or attrs object: ``[fields that first lacks, whether to run the constructor]``,
      which further attributes may follow;
    - a time: ``[name of the zone, fold]``;
    - a dict: ``{"order": the position of each key among the sorted keys}``.
    """
    if name == UNDECLARED:  # a field of a model whose value does not match its hint
        return to_json_form(rest)
    if first is NO_FIRST_FORM:
        if name in numpy_values.NAMES and not isinstance(rest, Mapping):  # not from a converter
            return numpy_values.to_json(name, rest)
        match rest:
            case [Mapping() as fields, [*_], extra, _]:  # a Pydantic model
                return _typed_json(name, {**to_json_form(fields), **to_json_form(extra or {})})
            case [Mapping() as fields, bool(), *_]:  # a dataclass or attrs object
                return _typed_json(name, to_json_form(fields))
        return _typed_json(name, to_json_form(rest))
    shown = to_json_form(first)
    match rest:
        case [str() as zone, int()] if isinstance(shown, str):  # a time, with its zone and fold
            return f"{shown}[{zone}]"
        case [Mapping() as others, bool(), *_] if isinstance(shown, dict):
            # An object with fields that are not parameters of its constructor.
            return {**shown, **to_json_form(others)}
        case {"order": order} if isinstance(shown, dict):  # a dict whose keys were sorted
            return reordered(shown, order)
    return shown


def _json_key(key: Any) -> str:
    if isinstance(key, str):
        return key
    if _has_nested_keys(key):
        return repr(key)  # each string inside a string would double the number of backslashes
    shown = to_json_form(key)
    return str(shown).lower() if isinstance(shown, bool) else str(shown)


def _has_nested_keys(plain: Any) -> bool:
    """True if it contains a mapping with a key that is not a string."""
    if isinstance(plain, CBORTag):
        return _has_nested_keys(plain.value)
    if isinstance(plain, Mapping):
        return any(type(key) is not str or _has_nested_keys(item) for key, item in plain.items())
    return isinstance(plain, list | tuple) and any(map(_has_nested_keys, plain))
