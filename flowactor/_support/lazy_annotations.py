"""Reads and sets the annotations of users' code in the same way on every Python version.

Since Python 3.14, an annotation may name a class that is defined further down, without quotes.
``inspect.signature`` and ``__annotations__`` then raise ``NameError`` while the module is being
imported. These functions return a ``ForwardRef`` instead, as if the name were in quotes.
"""

import functools
import inspect
import sys
import typing
from collections.abc import Callable
from typing import Any, Final

if sys.version_info >= (3, 14):
    from annotationlib import Format

    _SIGNATURE_OPTIONS: Final[dict[str, Any]] = {"annotation_format": Format.FORWARDREF}
    _ANNOTATION_OPTIONS: Final[dict[str, Any]] = {"format": Format.FORWARDREF}
else:
    _SIGNATURE_OPTIONS: Final[dict[str, Any]] = {}
    _ANNOTATION_OPTIONS: Final[dict[str, Any]] = {}


def read_signature(function: Callable[..., Any]) -> inspect.Signature:
    """Like ``inspect.signature``."""
    return inspect.signature(function, **_SIGNATURE_OPTIONS)


def read_annotations(owner: Callable[..., Any]) -> dict[str, Any]:
    """Like ``inspect.get_annotations``."""
    return inspect.get_annotations(owner, **_ANNOTATION_OPTIONS)


def set_annotations(function: Callable[..., Any], annotations: dict[str, Any]) -> None:
    """Replace the annotations of a function, so that ``functools.wraps`` also copies them."""
    if sys.version_info >= (3, 14):
        function.__annotate__ = lambda _: dict(annotations)
    else:
        function.__annotations__ = annotations


def required_keys(cls: Any) -> frozenset[str]:
    """The keys that a ``TypedDict`` must have. Python itself overlooks ``NotRequired`` in
    annotations that are strings, as they are under ``from __future__ import annotations``.
    """
    try:
        return _required_keys(cls)
    except NameError:  # a class inside a function, or one whose types are not all defined yet
        return frozenset(cls.__required_keys__)


@functools.cache
def _required_keys(cls: Any) -> frozenset[str]:
    hints = typing.get_type_hints(cls, include_extras=True)
    return frozenset(name for name in cls.__required_keys__ if not _is_optional(hints[name]))


def _is_optional(hint: Any) -> bool:
    origin = typing.get_origin(hint)
    name = getattr(origin, "_name", None)  # the same in ``typing`` and ``typing_extensions``
    if origin is typing.Annotated or name == "ReadOnly":
        return _is_optional(typing.get_args(hint)[0])
    return name == "NotRequired"
