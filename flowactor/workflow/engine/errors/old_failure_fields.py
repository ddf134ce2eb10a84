"""Reads the fields of an exception in runs that began below level ``FAITHFUL_VALUES``.

Replays compare what is stored, so these runs keep the shortcomings that ``failure_fields`` no
longer has: private slots are missed, and one bad field can drop all the others.
"""

import math
from functools import partial
from typing import Any

import attrs

from flowactor.codec.payloads import types as payload_types
from flowactor.levels import EXACT_VALUES
from flowactor.workflow.engine.errors.failure_fields import (
    ARGS,
    Reader,
    attributes_of,
    encoded_size,
)


def reader(level: int) -> Reader:
    """The reader for a failure that a group records at ``level``."""
    return Reader(
        attributes=partial(_attributes_of, level=level),
        notes=lambda error: getattr(error, "__notes__", ()),
        reduced_os_error=lambda error: error.__reduce__(),
        fitting=_fitting,
    )


def _attributes_of(error: BaseException, level: int) -> dict[str, Any]:
    cls: type = type(error)
    if attrs.has(cls):
        return attributes_of(error)
    if level < EXACT_VALUES:
        return vars(error)
    slots = (name for base in cls.__mro__ for name in base.__dict__.get("__slots__", ()))
    fields = {name: getattr(error, name) for name in slots if hasattr(error, name)}
    if isinstance(error, ImportError | AttributeError | NameError):
        names = filter(partial(hasattr, error), ("name", "path"))  # they are not in ``__dict__``
        fields.update((name, getattr(error, name)) for name in names)
    return {**fields, **vars(error)}


def _fitting(fields: dict[str, Any], room: int, level: int) -> tuple[dict[str, Any], int]:
    """The reduced fields and their size. If they still cannot be stored, all are dropped."""
    if not fields:
        return {}, 0
    size = encoded_size(fields, level)
    if size > room:
        fields = _cut(fields, room // len(fields), level)
        size = encoded_size(fields, level)
    return (fields, int(size)) if size <= room else ({}, 0)


def _cut(fields: dict[str, Any], room: int, level: int) -> dict[str, Any]:
    """Reduce each field to ``room`` bytes. ``args`` stays a list, because the error is rebuilt from
    it.
    """
    return {
        name: [_storable(item, room // len(value), level) for item in value]
        if name == ARGS and value
        else _storable(value, room, level)
        for name, value in fields.items()
    }


def _storable(value: Any, room: int, level: int) -> Any:
    """``value`` with a description in place of each part that cannot be stored or exceeds ``room``
    bytes.
    """
    size = encoded_size(value, level)
    if size <= room:
        return value
    name = payload_types.type_name(type(value))
    if size < math.inf:
        return f"<{name} of {size} bytes>"
    if isinstance(value, dict):
        return {str(key): _storable(item, room // len(value), level) for key, item in value.items()}
    if isinstance(value, list):
        return [_storable(item, room // len(value), level) for item in value]
    return f"<{name}>"
