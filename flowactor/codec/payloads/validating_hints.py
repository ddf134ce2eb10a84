"""Pydantic's classes that exist only for validation, such as ``EmailStr``.

No value is an instance of such a class: a field of the type ``EmailStr`` holds a plain ``str``.
"""

import datetime as dt
import functools
import operator
import typing
from collections.abc import Mapping
from ipaddress import (
    IPv4Address,
    IPv4Interface,
    IPv4Network,
    IPv6Address,
    IPv6Interface,
    IPv6Network,
)
from typing import Any, Final

from flowactor.codec.payloads.types import bare, is_union

_VALUE_TYPES: Final[Mapping[str, Any]] = {
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime"), dt.datetime),
    **dict.fromkeys(("PastDatetime", "FutureDatetime"), dt.datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), dt.date),
    "EmailStr": str,
    "IPvAnyAddress": IPv4Address | IPv6Address,
    "IPvAnyInterface": IPv4Interface | IPv6Interface,
    "IPvAnyNetwork": IPv4Network | IPv6Network,
}


def value_type_of(hint: Any) -> Any:
    """The type of the values of such a class, or None for any other hint."""
    is_of_pydantic = isinstance(hint, type) and hint.__module__.startswith("pydantic.")
    return _VALUE_TYPES.get(hint.__name__) if is_of_pydantic else None


def with_value_types(hint: Any, within: tuple[Any, ...] = ()) -> Any:
    """Replace these classes in a hint, as in ``list[EmailStr]``. Any other hint is returned as is.

    ``within`` has the enclosing hints, which ends the search in a recursive alias.
    """
    plain = bare(hint)
    if (value_type := value_type_of(plain)) is not None:
        return value_type
    if any(plain is outer for outer in within):
        return hint
    given = typing.get_args(plain)
    replaced = tuple(with_value_types(each, (*within, plain)) for each in given)
    if all(map(operator.is_, given, replaced)):
        return hint
    if is_union(plain):
        return functools.reduce(operator.or_, replaced)
    return typing.get_origin(plain)[replaced]
