"""Describes a context of the ``decimal`` module as a string, which can be stored or sent.

The *settings* of a context are everything that affects a computation. Its flags are left out.
"""

import decimal
from contextvars import Context
from functools import lru_cache
from operator import attrgetter
from typing import Final

STANDARD_SETTINGS: Final = (
    "28 ROUND_HALF_EVEN -999999 999999 1 0 DivisionByZero InvalidOperation Overflow"
)
"""The settings with which Python starts. Stored runs rely on them, so they must never change."""

_fields_of: Final = attrgetter("prec", "rounding", "Emin", "Emax", "capitals", "clamp")
_SIGNALS: Final = {signal.__name__: signal for signal in decimal.BasicContext.traps}


@lru_cache(maxsize=64)
def _parsed(settings: str) -> decimal.Context:
    precision, rounding, exponent_min, exponent_max, capitals, clamp, *traps = settings.split()
    return decimal.Context(
        int(precision),
        rounding,
        int(exponent_min),
        int(exponent_max),
        int(capitals),
        int(clamp),
        flags=[],
        traps=[_SIGNALS[name] for name in traps],
    )


_STANDARD: Final = _parsed(STANDARD_SETTINGS)
_STANDARD_FIELDS: Final = _fields_of(_STANDARD)


def current_settings() -> str:
    """Return the settings of the caller's decimal context."""
    context = decimal.getcontext()
    fields = _fields_of(context)
    if fields == _STANDARD_FIELDS and context.traps == _STANDARD.traps:
        return STANDARD_SETTINGS
    traps = sorted(signal.__name__ for signal, is_trapped in context.traps.items() if is_trapped)
    return " ".join([*map(str, fields), *traps])


def use_settings(settings: str) -> None:
    """Give the caller a new decimal context with these settings.

    Raises:
        ValueError: the string does not describe a context.
    """
    try:
        decimal.setcontext(_parsed(settings).copy())
    except (ValueError, TypeError, KeyError, OverflowError):
        raise ValueError(f"{settings!r:.100} does not describe a decimal context") from None


def empty_context(settings: str) -> Context:
    """Return a ``contextvars.Context`` that has only a decimal context with these settings."""
    context = Context()
    context.run(use_settings, settings)
    return context
