"""Prepares the arguments and the result of a task for another process.

Django accepts subclasses of ``str``, ``int`` and ``float``, such as ``TextChoices``. flowactor
stores a value with its class, but never imports a class because a value names it. So a node could
not read a member of an enum that only the views import. Such a value loses its class here, as it
does in JSON.

A class that ``django.setup()`` has imported is known to every process of the project. Its values
keep their class, because tasks that were written for version 0.6.0 may rely on that.
"""

import sys
from functools import reduce
from typing import Any, Final

from flowactor.ext.django.apps import SETUP_MODULES
from flowactor.ext.django.framework import normalize_json

_PLAIN: Final = frozenset({str, int, float, bool, type(None)})


def portable(value: object) -> Any:
    """Return an equal value that any process can read. Raises like ``normalize_json``."""
    return _with_known_classes(normalize_json(value))


def _with_known_classes(value: Any) -> Any:
    if isinstance(value, list):
        return [_with_known_classes(item) for item in value]
    if isinstance(value, dict):
        return {_with_known_classes(key): _with_known_classes(item) for key, item in value.items()}
    if type(value) in _PLAIN or _is_known_everywhere(type(value)):
        return value
    # ``str(value)`` could be the name of an enum's member rather than its value.
    if isinstance(value, str):
        return str.__str__(value)
    return int.__int__(value) if isinstance(value, int) else float.__float__(value)


def _is_known_everywhere(cls: type) -> bool:
    if cls.__module__ not in SETUP_MODULES:
        return False
    module: object = sys.modules.get(cls.__module__)
    names = cls.__qualname__.split(".")
    return reduce(lambda outer, name: getattr(outer, name, None), names, module) is cls
