"""Keeps the digits of a JSON number until its type is known, since a ``Decimal`` needs them.

``json.loads`` turns ``19.90`` into the float ``19.9``, and rounds numbers with many digits. So
``parse_number`` returns a ``JsonNumber``, which remembers its text. A ``Decimal`` is built from
that text. Afterwards, ``with_plain_floats`` turns the remaining ones into ordinary floats.
"""

import json
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final, Self

from cbor2 import CBORTag

from flowactor.codec.payloads.fields import layout_of
from flowactor.codec.payloads.types import BUILTIN, TypeMismatch, is_fielded, is_flat, is_model

_ARE_DECIMALS: Final = ContextVar("numbers are decimals", default=True)


class JsonNumber(float):
    """A float that prints as it was written. Pydantic makes a ``Decimal`` from that text, too. It
    exists only while JSON is converted, and is never stored.
    """

    __slots__ = ("_text",)
    _text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number._text = text
        return number

    def __repr__(self) -> str:
        return self._text

    def __reduce__(self) -> tuple[Any, ...]:
        return JsonNumber, (self._text,)


def parse_number(text: str) -> float:
    """The ``parse_float`` of ``json.loads``. The ``repr`` of the result is the text."""
    number = float(text)
    return number if repr(number) == text else JsonNumber(text)


def is_for_decimal(value: Any) -> bool:
    """True if a JSON value is a number that a ``Decimal`` may take at this point."""
    return type(value) in (int, float, JsonNumber) and _ARE_DECIMALS.get()


@contextmanager
def numbers_for_decimals(*, allowed: bool) -> Iterator[None]:
    """Set whether a ``Decimal`` takes a number inside the block."""
    token = _ARE_DECIMALS.set(allowed)
    try:
        yield
    finally:
        _ARE_DECIMALS.reset(token)


def with_decimals_last(choose: Callable[[], Any]) -> Any:
    """Choose a member of a union. A ``Decimal`` takes a number only if no other member fits."""
    if _ARE_DECIMALS.get():
        with suppress(TypeMismatch), numbers_for_decimals(allowed=False):
            return choose()
    return choose()


def with_plain_floats(value: Any) -> Any:
    """Replace each ``JsonNumber`` in JSON, or in what Pydantic has made of it. Mutable parts are
    changed in place.
    """
    kind: Any = type(value)
    if kind in BUILTIN or (kind is dict and is_flat(value.values())):
        return value
    if kind is JsonNumber:
        return float(value)
    if kind is CBORTag:
        return CBORTag(value.tag, with_plain_floats(value.value))
    if isinstance(value, dict | list | deque):
        items: Any = value.items() if isinstance(value, dict) else enumerate(value)
        for key, item in [(key, item) for key, item in items if type(item) not in BUILTIN]:
            if (plain := with_plain_floats(item)) is not item:
                value[key] = plain
    elif isinstance(value, tuple | set | frozenset):
        items = list(map(with_plain_floats, value))
        if any(new is not old for new, old in zip(items, value, strict=True)):
            return getattr(kind, "_make", kind)(items)  # a named tuple needs ``_make``
    elif is_model(kind):
        for name in ("__dict__", "__pydantic_extra__", "__pydantic_private__"):
            if part := getattr(value, name, None):
                with_plain_floats(part)
    elif is_fielded(kind):
        for field in layout_of(kind).fields:
            item = getattr(value, field.name, None)
            if (plain := with_plain_floats(item)) is not item:
                object.__setattr__(value, field.name, plain)
    return value


def exact_json(value: Any, *, indent: str = "") -> str:
    """Like ``json.dumps``, which would write a ``JsonNumber`` as a float. With ``indent``, the text
    is for people: it has several lines, and is not limited to ASCII.
    """
    if isinstance(value, dict) and value:
        opening, closing = "{", "}"
        items = [
            f"{json.dumps(key if type(key) is str else json.dumps(key), ensure_ascii=not indent)}:"
            f" {exact_json(item, indent=indent)}"
            for key, item in value.items()
        ]
    elif isinstance(value, list | tuple) and value:
        opening, closing = "[", "]"
        items = [exact_json(item, indent=indent) for item in value]
    else:
        is_exact = type(value) is JsonNumber
        return repr(value) if is_exact else json.dumps(value, ensure_ascii=not indent)
    if not indent:
        return f"{opening}{', '.join(items)}{closing}"
    lines = "\n" + ",\n".join(items)
    return opening + lines.replace("\n", "\n" + indent) + "\n" + closing
