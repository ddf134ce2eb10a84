"""Reads and sets the annotations of users' functions in the same way on every Python version.

Since Python 3.14, an annotation may name a class that is defined further down, without quotes.
``inspect.signature`` and ``__annotations__`` then raise ``NameError`` while the module is being
imported. These functions return a ``ForwardRef`` instead, as if the name were in quotes.
"""

import inspect
import sys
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
