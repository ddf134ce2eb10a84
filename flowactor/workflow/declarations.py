"""Remembers the functions that this process has declared under each name.

``namesakes`` needs them, whether or not an app lists them. A step counts as version 1.
"""

from collections.abc import Callable
from typing import Any, Final
from weakref import WeakKeyDictionary

from flowactor._support.weak_registry import items_of

_Function = Callable[..., Any]

_DECLARED: Final[dict[tuple[str, int], WeakKeyDictionary[_Function, str]]] = {}


def note_declared(name: str, version: int, function: _Function, module: str) -> None:
    """Remember the function of a step, or the ``run`` of a workflow, for as long as it exists."""
    _DECLARED.setdefault((name, version), WeakKeyDictionary())[function] = module


def declared_as(name: str, version: int = 1) -> dict[_Function, str]:
    """The functions that this process has declared under the name, with their modules."""
    declared = _DECLARED.get((name, version))
    return dict(items_of(declared)) if declared is not None else {}
