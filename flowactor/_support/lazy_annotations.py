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
from contextlib import suppress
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


def resolvable_hints(owner: Any) -> tuple[dict[str, Any], dict[str, Exception]]:
    """Resolve the hints of a class or function, of which some may exist only for type checkers.

    Returns all hints, with ``Any`` for those that cannot be resolved, and the errors of the latter.
    """
    with suppress(Exception):  # a hint is an arbitrary expression
        return typing.get_type_hints(owner, include_extras=True), {}
    hints: dict[str, Any] = {}
    errors: dict[str, Exception] = {}
    for source in reversed(getattr(owner, "__mro__", [owner])):
        names = _names_in_scope(source)
        for name, annotation in read_annotations(source).items():
            errors.pop(name, None)  # a subclass may replace the hint
            holder = type("Holder", (), {"__annotations__": {name: annotation}})
            try:
                hints |= typing.get_type_hints(holder, names, include_extras=True)
            except Exception as error:  # noqa: BLE001  # as above
                hints[name], errors[name] = Any, error
    return hints, errors


def _names_in_scope(source: Any) -> dict[str, Any]:
    """The names that the annotations of a class or function can use."""
    parameters = {each.__name__: each for each in getattr(source, "__type_params__", ())}
    if isinstance(source, type):
        module = sys.modules.get(source.__module__)
        return {**vars(source), **getattr(module, "__dict__", {}), **parameters}
    return {**getattr(inspect.unwrap(source), "__globals__", {}), **parameters}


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
    except Exception:  # noqa: BLE001  # not cached, because a type may be defined later
        hints, errors = resolvable_hints(cls)
        written = read_annotations(cls)
        return frozenset(
            name
            for name in cls.__required_keys__
            if not _is_optional(hints[name])
            and not (name in errors and "NotRequired[" in str(written[name]))
        )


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
