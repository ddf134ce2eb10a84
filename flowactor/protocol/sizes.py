"""Estimates the size of a request without encoding it."""

from functools import cache
from typing import Any, Final

import attrs

_FLAT: Final = frozenset({int, bool, float, type(None)})
_PAYLOADS: Final = ("arguments", "value")


def size_of(body: object) -> int:
    """Return about how many bytes the values in a request have. Names and ids may be left out."""
    size = 0
    cls: type = type(body)
    for name in _sized_fields(cls):
        value = getattr(body, name)
        size += len(value) if type(value) is bytes else _deep_size(value)
    return size


@cache
def _sized_fields(cls: type) -> tuple[str, ...]:
    """The fields that may be large: all except numbers, and strings that are names.

    ``__supertype__`` identifies a ``NewType``, such as ``RunId``.
    """
    return tuple(
        field.name
        for field in attrs.fields(cls)
        if field.name in _PAYLOADS
        or not (field.type is str or field.type in _FLAT or hasattr(field.type, "__supertype__"))
    )


def _deep_size(value: Any) -> int:
    if type(value) in _FLAT:
        return 0
    if isinstance(value, bytes | str):
        return len(value)
    if isinstance(value, tuple):
        return sum(map(_deep_size, value))
    return size_of(value) if attrs.has(type(value)) else 0
