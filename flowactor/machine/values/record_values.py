"""Finds and replaces the users' values in any record.

To encrypt an activation, for example, a node must find the arguments and results inside it, and
leave ids and names alone. It calls ``converted`` with a ``Conversion`` whose functions encrypt. A
*walk* is the function that does this for one type. It is None if the type holds no values.

The function for each record class is derived from the annotations on its fields
(``codec.payloads.bytes_kinds``) when it is first needed. A ``Failure`` counts as one value. Parts
of a record in which nothing changes are not copied, so the result is the same object if nothing
changes at all.

**What a change must preserve.** A value that no walk reaches is silently stored unencrypted. Walks
follow only annotations, records, tuples and unions of annotations and records, so any other
container needs a case in ``_of_hint``. See ``tests/machine/test_record_values.py``.
"""

import typing
from collections.abc import Callable
from typing import Annotated, Any, Final, TypeVar

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.payloads.bytes_kinds import BytesKind
from flowactor.codec.record_layouts import BY_CLASS
from flowactor.identity import UNIQUE_ID_PREFIX
from flowactor.machine.actors.rows import REMINDER
from flowactor.machine.commands import MarkUndo
from flowactor.machine.failures import Failure
from flowactor.machine.messages.kinds import SendUpdate
from flowactor.machine.requests.update import UpdateRun
from flowactor.machine.values.sealed_failures import is_sealed_failure

T = TypeVar("T")


def _same(data: bytes) -> bytes:
    return data


def _no_row(_key: bytes) -> bool:
    return False


@frozen
class Conversion:
    """The conversion for each kind of value. The functions are never called with empty bytes. To
    leave a value unchanged, return the same object, because the walks compare by identity.

    Attributes:
        payload, start_input, input_digest: convert the fields that have these annotations.
        failure: converts an error together with its causes.
        skips_row: given the key of an actor's row, returns True to leave the row as it is.
    """

    payload: Callable[[bytes], bytes]
    start_input: Callable[[bytes], bytes]
    failure: Callable[[Failure], Failure]
    input_digest: Callable[[bytes], bytes] = _same
    skips_row: Callable[[bytes], bool] = _no_row


_Walk = Callable[[Any, Conversion], Any]


def converted(value: T, conversion: Conversion) -> T:
    """Return a record, or a tuple of records, with all its values converted."""
    walk = _WALKS[type(value)]
    return value if walk is None else walk(value, conversion)


def contains_values(cls: type) -> bool:
    """True if a record of this class may contain users' values."""
    return _WALKS[cls] is not None


def converted_rows(
    rows: tuple[tuple[bytes, bytes], ...], conversion: Conversion
) -> tuple[tuple[bytes, bytes], ...]:
    """Convert rows of a keyed actor. The state machine reads the time of a reminder from its row,
    so only the reminder's arguments are converted.
    """
    changed: list[tuple[bytes, bytes]] | None = None
    for index, (key, old) in enumerate(rows):
        if not old or conversion.skips_row(key):
            continue
        if key.startswith(REMINDER):
            before = records.decode(old)
            after = converted(before, conversion)
            new = old if after is before else records.encode(after)
        else:
            new = conversion.payload(old)
        if new is not old:
            changed = changed or list(rows)
            changed[index] = (key, new)
    return rows if changed is None else tuple(changed)


def _mark_undo(mark: MarkUndo, conversion: Conversion) -> MarkUndo:
    """The message of the error is a string here, so it is converted as a ``Failure``."""
    before = mark.sealed_error or Failure(*mark.error)
    after = conversion.failure(before)
    if after is before:
        return mark
    sealed_error = after if is_sealed_failure(after) else None
    return evolve(mark, error=(after.error_type, after.message), sealed_error=sealed_error)


def _with_id(walk: _Walk) -> _Walk:
    """Build the walk for an update. If its id was chosen, the state machine compares its arguments,
    so they are converted like the input of a start.
    """

    def walk_update(update: UpdateRun | SendUpdate, conversion: Conversion) -> Any:
        if update.id and not update.id.startswith(UNIQUE_ID_PREFIX):
            conversion = evolve(conversion, payload=conversion.start_input)
        return walk(update, conversion)

    return walk_update


_BY_KIND: Final[dict[BytesKind, _Walk | None]] = {
    BytesKind.PAYLOAD: lambda data, conversion: conversion.payload(data),
    BytesKind.START_INPUT: lambda data, conversion: conversion.start_input(data),
    BytesKind.INPUT_DIGEST: lambda data, conversion: conversion.input_digest(data),
    BytesKind.STATE_ROWS: converted_rows,
    BytesKind.NOT_PAYLOAD: None,
}


class _Walks(dict[type, _Walk | None]):
    """A cache of the walk for each class, which builds missing walks on first use. Only record
    classes (``BY_CLASS``) and the types listed in ``_WALKS`` can have one.
    """

    def __missing__(self, cls: type) -> _Walk | None:
        walk = None
        if cls in BY_CLASS:
            layout = BY_CLASS[cls]
            hints = typing.get_type_hints(cls, include_extras=True)
            walk = _of_parts([hints[name] for name in layout.names], layout.get, cls)
        if walk is not None and cls in (UpdateRun, SendUpdate):
            walk = _with_id(walk)
        self[cls] = walk
        return walk


def _of_hint(hint: Any) -> _Walk | None:
    """Build the walk for a type annotation, or return None if the type holds no values.

    For ``tuple[tuple[str, Payload], ...]``, for example, ``_of_items`` loops over the pairs,
    ``_of_parts`` picks the second element of each, and the annotation of ``Payload`` converts it.
    """
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin is Annotated:
        return _BY_KIND[arguments[1]]
    if origin is tuple and arguments[-1] is Ellipsis:
        item_walk = _of_hint(arguments[0])
        return None if item_walk is None else _of_items(item_walk)
    if origin is tuple:
        return _of_parts(arguments, tuple, lambda *items: items)
    if arguments:
        return _of_union(arguments)
    return _WALKS[hint] if hint in BY_CLASS else None


def _of_union(members: tuple[Any, ...]) -> _Walk | None:
    """Build the walk for a union. It dispatches on the class of the value, which is plain ``bytes``
    for a marked member such as ``Payload``.
    """
    walks = {
        bytes if typing.get_origin(member) is Annotated else member: walk
        for member in members
        if (walk := _of_hint(member))
    }

    def walk_member(value: Any, conversion: Conversion) -> Any:
        walk = walks.get(type(value))
        return value if walk is None else walk(value, conversion)

    return walk_member if walks else None


def _of_items(walk: _Walk) -> _Walk:
    """Build the walk for a tuple of any length. The tuple is copied only once an item changes."""

    def walk_items(items: tuple[Any, ...], conversion: Conversion) -> tuple[Any, ...]:
        changed: list[Any] | None = None
        for index, old in enumerate(items):
            if old and (new := walk(old, conversion)) is not old:
                changed = changed or list(items)
                changed[index] = new
        return items if changed is None else tuple(changed)

    return walk_items


def _of_parts(
    hints: typing.Sequence[Any], split: Callable[[Any], tuple[Any, ...]], join: Callable[..., Any]
) -> _Walk | None:
    """Build the walk for a record, or for a tuple of fixed length.

    ``hints`` are the types of its fields. ``split`` returns the fields of a value, and ``join``
    builds a new value from them.
    """
    parts = [(index, walk) for index, hint in enumerate(hints) if (walk := _of_hint(hint))]

    def walk_parts(value: Any, conversion: Conversion) -> Any:
        fields = split(value)
        changed: list[Any] | None = None
        for index, walk in parts:
            if (old := fields[index]) and (new := walk(old, conversion)) is not old:
                changed = changed or list(fields)
                changed[index] = new
        return value if changed is None else join(*changed)

    return walk_parts if parts else None


_WALKS: Final = _Walks(
    {
        Failure: lambda failure, conversion: conversion.failure(failure),
        MarkUndo: _mark_undo,
        tuple: _of_items(converted),
    }
)
