"""Lets steps take exceptions as arguments, as in ``bill_by_mail(order: Order, error: Exception)``.

An exception is encoded like the failure of a step, without its traceback.
"""

import typing
from collections.abc import Callable
from typing import Any

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.payloads.types import TypeMismatch, bare, expected, is_tuple, is_union
from flowactor.machine.failures import Failure
from flowactor.workflow.engine.errors.failures import (
    checked_failure,
    decode_failure,
    encode_failure,
)


@frozen
class ErrorArgument:
    """The conversion that stores an argument that is or contains an exception.

    Attributes:
        hint: the type that is stored instead.
        write: converts the argument to that type.
        read: converts it back.
        check: like ``read``, for an argument from an untrusted caller. It refuses an exception
            that is too large, or whose decoding would run code of an undeclared class.
    """

    hint: Any
    write: Callable[[Any], Any]
    read: Callable[[Any], Any]
    check: Callable[[Any], Any]


def error_argument(hint: Any) -> ErrorArgument | None:
    """The conversion for arguments of this type: an exception class, a union of them, or a tuple
    that contains them. Returns None for all others.
    """
    hint = bare(hint)
    if _is_error(hint) or (is_union(hint) and all(map(_is_error, typing.get_args(hint)))):
        return ErrorArgument(
            bytes,
            _write,
            lambda data: decode_failure(_failure_in(data)),
            lambda data: checked_failure(_failure_in(data)),
        )
    if is_tuple(hint):
        members = typing.get_args(hint)
        inner = [error_argument(member) for member in members]
        if any(inner):
            return _in_tuple(members, inner)
    return None


def _is_error(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, BaseException)


def _write(error: Any) -> bytes:
    if not isinstance(error, BaseException):
        raise expected("an exception", error)
    return records.encode(encode_failure(error))


def _failure_in(data: bytes) -> Failure:
    failure = records.decode(data)
    if not isinstance(failure, Failure):
        raise TypeMismatch("expected an exception, got another record")
    return failure


def _in_tuple(members: tuple[Any, ...], inner: list[ErrorArgument | None]) -> ErrorArgument:
    """Combine the conversions of a tuple's members into a conversion for the whole tuple.

    ``members`` are the type hints of the members. ``inner`` has the conversion for each of them, or
    None for a member that is stored unchanged.
    """

    def convert(value: Any, how: Callable[[ErrorArgument], Callable[[Any], Any]]) -> Any:
        if not isinstance(value, tuple) or len(value) != len(members):
            raise expected(f"a tuple of {len(members)} values", value)
        return tuple(
            item if form is None else how(form)(item)
            for item, form in zip(value, inner, strict=True)
        )

    stored_hints = [
        member if form is None else form.hint for member, form in zip(members, inner, strict=True)
    ]
    return ErrorArgument(
        tuple[tuple(stored_hints)],  # type: ignore[misc]
        lambda value: convert(value, lambda form: form.write),
        lambda value: convert(value, lambda form: form.read),
        lambda value: convert(value, lambda form: form.check),
    )
