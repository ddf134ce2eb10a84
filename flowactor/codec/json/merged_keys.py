"""Detects distinct JSON keys that become the same key when they are converted.

For example, reading ``{"1": "a", "01": "b"}`` as ``dict[int, str]`` would silently lose the first
entry. This cannot be checked during the conversion, because Pydantic converts the dicts inside a
model itself. So the JSON is compared with the finished value, to find dicts that have shrunk.
"""

import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from types import GenericAlias
from typing import Any

from flowactor.codec.payloads.models import declared_fields
from flowactor.codec.payloads.types import TypeMismatch, is_model

Decode = Callable[[Any, Any], Any]
"""Converts JSON to a type."""


def merged_keys(given: Any, value: Any, decode: Decode, path: str = "") -> Iterator[TypeMismatch]:
    """Yield an error for each key in ``given`` that equals an earlier key once it is converted.
    ``value`` is the result of converting ``given``.
    """
    if is_model(type(value)) and value.__pydantic_root_model__:
        value = value.root
    if isinstance(given, dict) and isinstance(value, Mapping) and 0 < len(value) < len(given):
        # A validator may also have removed entries, so the keys are converted once more.
        key_class = type(next(iter(value)))
        first_spellings: dict[Any, str] = {}
        for text in given:
            earlier = first_spellings.setdefault(_key(text, key_class, decode), text)
            if earlier != text:
                message = f"this is the same key as {earlier!r:.80}"
                yield TypeMismatch(message, f"{path}[{text!r}].[key]")
    for step, part, converted in _parts(given, value):
        if isinstance(part, dict | list):
            yield from merged_keys(part, converted, decode, path + step)


def _key(text: str, cls: type, decode: Decode) -> Any:
    """Convert a key as flowactor does, or else as Pydantic does, which accepts more forms."""
    with suppress(Exception):  # runs users' validators
        return next(iter(decode({text: None}, GenericAlias(dict, (cls, Any)))))
    with suppress(Exception):
        return sys.modules["pydantic"].TypeAdapter(cls).validate_python(text)
    return text


def _parts(given: Any, value: Any) -> Iterator[tuple[str, Any, Any]]:
    """The path, the JSON and the converted value of each item or field."""
    if isinstance(given, list):
        if isinstance(value, list | tuple | deque) and len(value) == len(given):
            for index, item in enumerate(value):
                if type(given[index]) in (dict, list):
                    yield f"[{index}]", given[index], item
    elif not isinstance(given, dict):
        return
    elif isinstance(value, Mapping):
        if len(value) == len(given):
            for (key, part), item in zip(given.items(), value.values(), strict=True):
                # If the key was converted, only its position identifies the item.
                yield f"[{key!r}]", part, value.get(key, item)
        else:  # a ``TypedDict`` with defaults, for example
            yield from ((f"[{key!r}]", given[key], value[key]) for key in given if key in value)
    elif is_model(type(value)):
        for name, field in declared_fields(type(value)).items():
            for key in (field.validation_alias, field.alias, name):
                if isinstance(key, str) and key in given:
                    yield f".{key}", given[key], getattr(value, name, None)
                    break
    else:
        yield from ((f".{key}", part, getattr(value, key, None)) for key, part in given.items())
