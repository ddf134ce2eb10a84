"""Validates the ranges of a search, and converts them to SQL conditions on the column ``value``.

The index has each value as a string, without its type. As for equality, the string "3" therefore
counts as the number 3, and the type of the *bounds* decides how values are compared.
"""

from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from typing import Final

from flowactor.errors import InvalidInput
from flowactor.limits import ATTRIBUTES_MAX
from flowactor.machine.retention.attributes import check_attributes, text_of
from flowactor.protocol.selection import OPERATORS, Bound

Parameter = Callable[[object], str]
"""Stores a value for a query, and returns its placeholder."""

_KINDS: Final = {"i": "number", "f": "number", "t": "time", "s": "string"}
"""The value of a bound begins with a letter that gives its type."""
_IS_DATED: Final = "value GLOB '[0-9]???-[01]?-[0-3]?*'"
_INSTANT: Final = f"""CASE
    WHEN value GLOB '????-??-??T??:??:??.??????Z' THEN value
    WHEN {_IS_DATED} THEN strftime('%Y-%m-%dT%H:%M:%f000Z', value)
END"""
"""The value as a UTC time with six decimals, or null. SQLite's own functions keep only three."""


def check_bounds(bounds: Sequence[Bound]) -> None:
    """Raise ``InvalidInput`` unless the bounds are valid and have one type for each attribute."""
    if len(bounds) > 2 * ATTRIBUTES_MAX:
        raise InvalidInput(f"a search can have at most {ATTRIBUTES_MAX} ranges")
    kinds: dict[str, str] = {}
    for bound in bounds:
        check_attributes(((bound.name, bound.value),))
        kind = _KINDS.get(bound.value[0])
        is_valid = kind is not None and bound.operator in OPERATORS.values()
        if not is_valid or kinds.setdefault(bound.name, kind or "") != kind:
            raise InvalidInput(f"the range of attribute {bound.name} is malformed: {bound!r:.200}")


def in_range(bounds: Sequence[Bound], parameter: Parameter) -> str:
    """The condition for the bounds of one attribute, which have passed ``check_bounds``."""
    match _KINDS[bounds[0].value[0]]:
        case "number":
            # SQLite converts a value that is a well-formed number. Any other value stays a string,
            # and strings sort after all numbers.
            tests = [
                f"value {each.operator} CAST({parameter(text_of(each.value))} AS NUMERIC)"
                for each in bounds
            ]
            return " AND ".join([*tests, "value < CAST(9e999 AS REAL)"])
        case "time":
            return " AND ".join(_compare_time(each, parameter) for each in bounds)
        case _:
            return " AND ".join(
                f"value {each.operator} {parameter(text_of(each.value))}" for each in bounds
            )


def _compare_time(bound: Bound, parameter: Parameter) -> str:
    """The SQL condition for one bound on a time.

    Parsing is slow, so most values are decided by comparing their date as a string. A UTC offset is
    less than a day, so only the values within a day of the bound have to be parsed.
    """
    time = datetime.fromisoformat(text_of(bound.value)).replace(tzinfo=None)
    exact = parameter(time.isoformat(timespec="microseconds") + "Z")
    early, late = parameter(_day(time, -1)), parameter(_day(time, 2))
    # A value can satisfy the bound only if it is ``possible``. If it is also ``certain``, it does
    # so whatever its UTC offset is.
    possible = f"value >= {early}"
    certain = f"value >= {late}"
    if bound.operator.startswith("<"):
        possible = f"value < {late}"
        certain = f"value < {early}"
    return f"{possible} AND (({certain} AND {_IS_DATED}) OR {_INSTANT} {bound.operator} {exact})"


def _day(time: datetime, days: int) -> str:
    """Return the date ``days`` after ``time``. Outside the calendar, return a string that sorts
    after or before all dates.
    """
    try:
        return (time.date() + timedelta(days=days)).isoformat()
    except OverflowError:
        return "9999-99-99" if days > 0 else ""
