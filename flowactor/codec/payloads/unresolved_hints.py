"""Handles classes with a field whose type hint cannot be resolved when the program runs.

A linter may move an import under ``if TYPE_CHECKING:`` because only a field's hint uses it. That
would show only when a step returns such an object, after it has done its work. So the field is
treated as if it had no hint, and its value is stored with the name of its type.

Input from a caller is refused instead, since no work has been done for it yet. Without the hint, a
``"4.50"`` that stands for a ``Decimal`` would silently stay a string.

If only a part of the hint is a string, the other parts still apply. So ``list["Line"]`` is read as
``list[Any]``, which callers may fill.

**Rejected alternative.** Refusing the ``App`` would also refuse programs that never store such an
object, and would miss the steps that it does not list and the results without a hint.
"""

import dataclasses
import typing
from collections.abc import Callable, Mapping
from typing import Any

import attrs

from flowactor._support.lazy_annotations import resolvable_hints
from flowactor.codec.payloads.context import CALL, level_in_effect
from flowactor.codec.payloads.fields import field_hints, field_names, layout_of
from flowactor.codec.payloads.kinds import fits
from flowactor.codec.payloads.types import (
    TypeMismatch,
    is_any,
    is_fielded,
    is_union,
    type_name,
)
from flowactor.levels import UNRESOLVED_HINTS
from flowactor.limits import LEVEL


def hint_errors(cls: type) -> dict[str, Exception]:
    """The errors of the hints of a class that cannot be resolved, by attribute."""
    _, errors = resolvable_hints(cls)
    return errors


def would_fail_in_cattrs(cls: Any) -> bool:
    """True if cattrs cannot read the fields of a dataclass or attrs class. It evaluates all hints
    of a class as soon as the type of one field is a string.
    """
    fields: Any = attrs.fields(cls) if attrs.has(cls) else dataclasses.fields(cls)
    return any(isinstance(field.type, str) for field in fields) and bool(hint_errors(cls))


def untyped_attributes(cls: type) -> list[Any]:
    """The fields of a dataclass or attrs class for cattrs, which would evaluate their hints."""
    fields = {
        field.name: attrs.field(
            default=attrs.NOTHING if field.default is None else None,  # the class fills it in
            init=field.is_parameter,
            alias=field.alias,
            kw_only=True,
        )
        for field in layout_of(cls).fields
    }
    return list(attrs.fields(attrs.make_class(cls.__name__, fields)))


def refusing_old_runs(cls: type, encode: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Make the encoder of a class with such a hint fail in the runs in which it always has."""
    errors = hint_errors(cls)
    if not (is_fielded(cls) and would_fail_in_cattrs(cls)):  # an undefined name was no obstacle
        errors = {name: error for name, error in errors.items() if not isinstance(error, NameError)}

    def encode_or_refuse(value: Any) -> Any:
        if level_in_effect(LEVEL) < UNRESOLVED_HINTS:
            _refuse_content(cls, value, errors)
        return encode(value)

    return encode_or_refuse if errors else encode


def refusing_callers(cls: type, decode: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    """Make the decoder of a class with such a hint refuse the input of callers."""
    errors = hint_errors(cls)

    def decode_or_refuse(plain: Any, hint: Any) -> Any:
        value = decode(plain, hint)
        if CALL.source:
            hints = field_hints(cls)
            for name, error in errors.items():
                if not _is_covered(_field_of(value, name), hints[name]):
                    _refuse_content(cls, value, {name: error})
        return value

    return decode_or_refuse if errors else decode


def _is_covered(item: Any, hint: Any) -> bool:
    """True if a part of the hint that could be resolved accepts this item."""
    members = typing.get_args(hint) if is_union(hint) else (hint,)
    return any(fits(type(item), member) for member in members if not is_any(member))


def _field_of(value: Any, name: str) -> Any:
    return value.get(name) if isinstance(value, Mapping) else getattr(value, name, None)


def _refuse_content(cls: type, value: Any, errors: Mapping[str, Exception]) -> None:
    """Raise ``TypeMismatch`` if one of these fields holds anything that its hint would describe."""
    fields = layout_of(cls).names if is_fielded(cls) else field_names(cls) or ()
    for name, error in errors.items():
        if name not in fields:  # a ``ClassVar``, for example
            continue
        item = _field_of(value, name)
        if item is None or (type(item) in (list, tuple, set, frozenset, dict) and not item):
            continue
        problem = f"cannot be evaluated when the program runs: {error}"
        if isinstance(error, NameError):
            problem = (
                f"names {error.name!r}, which is not defined when the program runs: define or"
                " import it at the top of that module, outside of `if TYPE_CHECKING:`"
            )
        raise TypeMismatch(
            f"the type of the field {name!r} of {type_name(cls)} {problem}", unencodable=True
        )
