"""Reports the fields that a reader has dropped or filled in, to the code that needs to know.

Dropping a field is harmless while the stored value stays as it is. It is a loss once the value is
written back, because the field may belong to newer code that has been rolled back. A
value can be copied or moved before that, so a reader that has dropped a field may not store any
changed value with an object of that class.
"""

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

import attrs
from attrs import define, field

from flowactor.codec.changes.descriptions import stored_types
from flowactor.codec.changes.envelope import split_description
from flowactor.codec.payloads.context import ACTIVE, CALL
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.payloads.types import is_model, type_name


@define
class Differences:
    """The differences between some stored values and their current classes.

    Attributes:
        has_dropped: a field was dropped that its class does not declare as removed.
        losses: by class name, why such a value must not be written back. Values from before level 8
            are not listed: their classes may have lost a field long ago.
        filled: the classes and fields for which nothing was stored, in order.
        may_have_filled: Pydantic has validated a dict, and may have called default factories.
        unnamed: by function, the parameters that have received arguments by position only.
    """

    has_dropped: bool = False
    losses: dict[str, str] = field(factory=dict)
    filled: dict[tuple[type, str], None] = field(factory=dict)
    may_have_filled: bool = False
    unnamed: dict[str, Sequence[str]] = field(factory=dict)


@contextmanager
def noting_differences() -> Iterator[Differences]:
    """Collect the differences of the values that the block reads, also for an enclosing block."""
    found = Differences()
    before, CALL.differences = CALL.differences, found
    try:
        yield found
    finally:
        CALL.differences = before
        if before is not None:
            before.has_dropped |= found.has_dropped
            before.losses |= found.losses
            before.filled |= found.filled
            before.may_have_filled |= found.may_have_filled
            before.unnamed |= found.unnamed


def note_filled(cls: type, names: Iterable[str]) -> None:
    """An object was stored without these fields."""
    if (found := CALL.differences) is not None:
        found.filled.update(dict.fromkeys((cls, name) for name in names))


def default_factory_of(cls: Any, name: str) -> Callable[[], Any] | None:
    """The default factory of a field, if it has one."""
    factory: Any = None
    if is_model(cls):
        factory = (cls.model_fields | cls.__private_attributes__)[name].default_factory
    elif attrs.has(cls):
        factory = getattr(attrs.fields_dict(cls)[name].default, "factory", None)
    elif dataclasses.is_dataclass(cls):
        own = next(each for each in dataclasses.fields(cls) if each.name == name)
        factory = getattr(own.default, "default_factory", own.default_factory)  # or Pydantic's
    return factory if callable(factory) else None


def note_unnamed(where: str, names: Sequence[str]) -> None:
    """Arguments that were stored without their names are passed to these parameters."""
    if (found := CALL.differences) is not None:
        found.unnamed[where] = names


def note_dropped(cls: type, names: Sequence[str], *, is_protected: bool) -> None:
    """An object was stored with these fields, which its class lacks. The run or message that reads
    it keeps the losses too.
    """
    losses = {type_name(cls): _loss(cls, names)} if is_protected else {}
    if (found := CALL.differences) is not None:
        found.has_dropped = True
        found.losses |= losses
    if losses and (scheduler := ACTIVE.scheduler) is not None:
        scheduler.losses = {**scheduler.losses, **losses}


def loss_in(data: bytes, losses: Mapping[str, str]) -> str:
    """The first of the ``losses`` whose class this payload may contain; empty if there is none."""
    tail = split_description(without_context(data))[1]
    classes = stored_types(tail).by_name if tail else {}
    return next((text for name, text in losses.items() if name in classes), "")


def _loss(cls: type, names: Sequence[str]) -> str:
    listed = ", ".join(f'"{name}"' for name in names)
    return (
        f"{cls.__qualname__} was stored with the field {names[0]!r}, which the class does not have,"
        " so writing the value again would erase that field. Deploy code that has the field. To"
        f" drop it, decorate the class with @fa.changed(removed=[{listed}])"
    )
