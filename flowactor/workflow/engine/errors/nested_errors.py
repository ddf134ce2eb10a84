"""Stores the exceptions and lazy strings inside the fields of an exception. Since level 10.

Django's ``ValidationError``, for example, has lists of further errors, and one of these lists
contains the error itself. Such a field is stored twice. The ordinary form has descriptions in place
of these parts, for older runs and clients. The second form has a marker for each exception.

A *marker* is a dict ``{"__error__": encoded}``, from which the exception can be rebuilt.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

NESTING_MAX: Final = 4
"""How deeply exceptions inside exceptions are stored."""
ERRORS_MAX: Final = 400
"""How many are stored with one failure. Errors that refer to each other would multiply."""

_MARKER: Final = "__error__"
_PARTS_MAX: Final = 5000
"""How many parts of a field are searched. The limit matters for a list that contains itself."""
_DEPTH_MAX: Final = 8


def with_markers(field: Any, encode: Callable[[Exception], Any]) -> Any:
    """Return a field with markers for its exceptions, and with its lazy strings evaluated. Returns
    the field itself if it has neither. ``encode`` returns None for an exception to leave in place.
    """
    left = _PARTS_MAX
    has_changed = False

    def replace(value: Any, depth: int) -> Any:
        nonlocal left, has_changed
        kind = type(value)
        if issubclass(kind, Exception) and (encoded := encode(value)) is not None:
            has_changed = True
            return {_MARKER: encoded}
        if (text := _lazy_text(value)) is not None:
            has_changed = True
            return text
        if kind not in (list, tuple, dict) or depth == _DEPTH_MAX or len(value) > left:
            return value
        left -= len(value)
        if kind is dict:
            return {key: replace(item, depth + 1) for key, item in value.items()}
        return kind(replace(item, depth + 1) for item in value)

    replaced = replace(field, 0)
    return replaced if has_changed else field


def without_markers(value: Any, decode: Callable[[Any], Exception]) -> Any:
    """The inverse of ``with_markers``."""
    kind = type(value)
    if kind is dict:
        if _MARKER in value:
            return decode(value[_MARKER])
        return {key: without_markers(item, decode) for key, item in value.items()}
    return kind(without_markers(item, decode) for item in value) if kind in (list, tuple) else value


def _lazy_text(value: Any) -> str | None:
    """The translation, if the value comes from Django's ``gettext_lazy`` or a similar function."""
    # If Django is not imported, this tests against the empty tuple, which nothing matches.
    if issubclass(type(value), getattr(sys.modules.get("django.utils.functional"), "Promise", ())):
        with suppress(Exception):  # users' code
            return str(value)
    return None


def django_message(error: BaseException) -> str | None:
    """The ``message`` to store for Django's ``ValidationError``; None for other errors.

    The message is a template for ``params``. It is filled in now if it needs an object that may not
    be stored, or if it chooses between singular and plural only when it is formatted.
    """
    cls = getattr(sys.modules.get("django.core.exceptions"), "ValidationError", ())
    message, params = vars(error).get("message"), vars(error).get("params")
    if not isinstance(error, cls) or not params:
        return None
    with suppress(Exception):  # users' code
        filled = str(message % params)
        with suppress(Exception):
            # Keep the template if strings and numbers alone produce the same message.
            plain = {name: x for name, x in params.items() if type(x) in (str, int, float)}
            if str(message) % plain == filled:
                return str(message)
        # Django will format the message again, so escape its percent signs.
        return filled.replace("%", "%%") if isinstance(params, dict) else None
    return None
