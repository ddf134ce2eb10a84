"""Defines the order in which workflow code iterates over a set.

Python's own order depends on hashes, which differ between processes. A loop over a set could then
call its steps in another order during a replay. So the elements are sorted by their content.

Recorded histories depend on this order. Changing it requires a new feature level, and older runs
must keep the old function, as they do in ``old_ordered_sets``.
"""

import enum
from collections.abc import Collection
from decimal import Decimal
from fractions import Fraction
from typing import Any, Final

from flowactor.codec.changes.classes import first_names
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.fields import layout_of
from flowactor.codec.payloads.models import model_fields
from flowactor.codec.payloads.types import is_fielded, is_model, is_named_tuple
from flowactor.errors import InvalidInput

_NUMBERS: Final = frozenset({bool, int, float, Decimal, Fraction})


def sort_naturally(elements: Collection[Any]) -> bool:
    """True if the elements are all strings, all integers or all bytes, and need no sort key."""
    kinds = set(map(type, elements))
    return len(kinds) < 2 and kinds <= {str, int, bytes}


def in_order(elements: list[Any]) -> list[Any]:
    """Sort elements by their content. Elements that cannot be told apart keep their order."""
    try:
        return sorted(elements, key=None if sort_naturally(elements) else _key)
    except RecursionError:  # an element contains itself
        return elements


def _key(value: Any) -> tuple[Any, ...]:
    """Return a sort key. It begins with a category, so that any two values can be compared.

    A harmless edit must not change the order. So the key ignores the module and the kind of a
    class, and the order and the hints of its fields. Enum members sort by name first.
    ``first_names`` maps a field or member that is declared as renamed to its original name.
    """
    kind: Any = type(value)
    if kind is str or kind is bytes:
        return kind.__name__, value
    if kind in _NUMBERS and value == value:  # noqa: PLR0124  # NaN has no order
        # Comparing a float with a ``Decimal`` would depend on the decimal context.
        return "number", Decimal.from_float(value) if kind is float else value  # noqa: FURB164
    if kind is tuple or kind is list:
        return "sequence", *map(_key, value)
    if kind is frozenset or kind is set:
        return "set", *sorted(map(_key, value))
    if kind is dict:
        return "mapping", *sorted(map(_key, value.items()))
    if issubclass(kind, enum.Enum):
        members = value if issubclass(kind, enum.Flag) else [value]
        names = first_names(kind)
        listed = sorted(str(names.get(each._name_, each._name_)) for each in members)
        return "member", kind.__name__, listed, _key(value._value_)
    if (fields := _fields(value)) is not None:
        names = first_names(kind)
        return "object", kind.__name__, sorted((names.get(k, k), _key(x)) for k, x in fields)
    try:
        return "other", payloads.encode_bare(value, None, "")
    except InvalidInput:
        return ("unknown",)


def _fields(value: Any) -> list[tuple[str, Any]] | None:
    """The fields of a named tuple, dataclass, attrs class or Pydantic model; otherwise None."""
    kind: Any = type(value)
    if is_named_tuple(kind):
        return list(zip(kind._fields, value, strict=False))
    if is_fielded(kind):
        return [(name, getattr(value, name, None)) for name in layout_of(kind).names]
    if is_model(kind) and hasattr(kind, "__pydantic_complete__"):
        return [(name, field) for name, field, _ in model_fields(value)]
    return None
