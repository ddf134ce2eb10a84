"""``Range``: selects runs whose attribute lies between two values."""

from collections.abc import Mapping
from datetime import datetime
from typing import cast

from attrs import frozen

from flowactor.errors import InvalidInput
from flowactor.machine.retention.attributes import Attribute, Attributes, encode_attributes
from flowactor.protocol.selection import OPERATORS, Bound


@frozen(kw_only=True)
class Range:
    """A range of attribute values, for ``Client.select``: ``{"amount": Range(ge=100, lt=500)}``.

    The type of the bounds decides how values are compared. Numbers match only numbers, and
    datetimes only times. This includes strings such as ``"3"`` and ``"2026-03-01"``. String bounds
    compare all values as strings, by code point. A run without the attribute never matches.

    Attributes:
        gt: the value must be greater than this.
        ge: the value must be greater than or equal to this.
        lt: the value must be less than this.
        le: the value must be less than or equal to this.

    Raises:
        InvalidInput: there is no bound, one end has two bounds, or the bounds differ in type.
    """

    gt: str | float | datetime | None = None
    ge: str | float | datetime | None = None
    lt: str | float | datetime | None = None
    le: str | float | datetime | None = None

    def __attrs_post_init__(self) -> None:
        given = {name: getattr(self, name) for name in OPERATORS if getattr(self, name) is not None}
        if not given:  # it would select all runs, which may then be terminated
            raise InvalidInput("a range needs at least one bound: gt, ge, lt or le")
        for first, second, end in (("gt", "ge", "lower"), ("lt", "le", "upper")):
            if first in given and second in given:
                raise InvalidInput(f"a range has only one {end} bound: give {first} or {second}")
        kinds = [_kind_of(value) for value in given.values()]
        if kinds[0] != kinds[-1]:
            raise InvalidInput(
                f"the bounds of a range must have the same type, not {kinds[0]} and {kinds[-1]}"
            )


def _kind_of(bound: object) -> str:
    if isinstance(bound, str):
        return "a string"
    if isinstance(bound, datetime):
        return "a time"
    if isinstance(bound, int | float) and not isinstance(bound, bool):
        return "a number"
    raise InvalidInput(
        f"{bound!r:.80} is not a valid bound: use an int, a float, a string or a datetime"
    )


def encode_conditions(
    given: Mapping[str, Attribute | Range] | None,
) -> tuple[Attributes, tuple[Bound, ...]]:
    """Encode the ``attributes`` of a selection: its single values, and the bounds of its ranges.

    Raises:
        InvalidInput: a name or value is not allowed.
    """
    if given is None:
        return (), ()
    if not isinstance(cast("object", given), Mapping):
        return encode_attributes(given), ()  # which says what is wrong
    ranges = {name: value for name, value in given.items() if isinstance(value, Range)}
    bounds = (
        # Encode the bound like a stored value: take the value of the only (name, value) pair.
        Bound(name, operator, encode_attributes({name: bound})[0][1])
        for name, each in ranges.items()
        for field, operator in OPERATORS.items()
        if (bound := getattr(each, field)) is not None
    )
    values = {name: value for name, value in given.items() if name not in ranges}
    return encode_attributes(values), tuple(bounds)
