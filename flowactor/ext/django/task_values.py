"""Prepares the arguments and the result of a task for another process.

Django accepts subclasses of ``str``, ``int`` and ``float``, such as ``TextChoices``. flowactor
stores such a value with its class, and the marker ``JSON_LIKE`` lets the reader import that class.
A value whose class cannot be stored at all becomes plain here, as it does in JSON.
"""

import sys
from datetime import datetime, timezone
from functools import reduce
from typing import Any, Final

import flowactor as fa
from flowactor.ext.django.framework import normalize_json
from flowactor.extending import encode_value

_PLAIN: Final = frozenset({str, int, float, bool, type(None)})


def portable(value: object) -> Any:
    """Return an equal value that any process can read. Raises like ``normalize_json``."""
    return _storable(normalize_json(value))


def portable_time(time: datetime) -> datetime:
    """Return the same moment as a plain ``datetime``. A zone that cannot be stored, such as one of
    dateutil, is replaced by its offset.
    """
    plain = datetime.combine(time.date(), datetime.timetz(time))
    if _is_encodable(plain):
        return plain
    offset = time.utcoffset()
    return plain.replace(tzinfo=None if offset is None else timezone(offset))


def _storable(value: Any) -> Any:
    if isinstance(value, list):
        return [_storable(item) for item in value]
    if isinstance(value, dict):
        return {_storable(key): _storable(item) for key, item in value.items()}
    if type(value) in _PLAIN or (_has_global_name(type(value)) and _is_encodable(value)):
        return value
    # ``str(value)`` could be the name of an enum's member rather than its value.
    if isinstance(value, str):
        return str.__str__(value)
    return int.__int__(value) if isinstance(value, int) else float.__float__(value)


def _has_global_name(cls: type) -> bool:
    """False for a class that its name does not lead to, such as a class inside a function."""
    module: object = sys.modules.get(cls.__module__)
    names = cls.__qualname__.split(".")
    return reduce(lambda outer, name: getattr(outer, name, None), names, module) is cls


def _is_encodable(value: object) -> bool:
    """False if the value has an attribute that cannot be stored, for example."""
    try:
        encode_value(value)
    except fa.InvalidInput:
        return False
    return True
