"""Finds what a tool has changed in an agent's ``deps``, and repeats the change in a later attempt.

In pydantic-ai, ``deps`` is the user's object that every tool receives. A retry skips the tool calls
that were recorded, so their changes to it would be lost. For example, ``deps.cart.append(x)`` on a
list of two items is recorded as ``"extend"`` at the path ``("cart",)``, with the payload
``(2, [x])``.

Only data is compared. An object that holds something else, such as a client with its connections,
is neither compared nor restored.

A tool call records its changes in the same checkpoint as its result. A retry applies the changes of
all calls of one model response in their original order, before it executes any of these calls
again.
"""

import dataclasses
from collections.abc import Iterator
from contextlib import suppress
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

import attrs

import flowactor as fa
from flowactor.extending import decode_value, encode_value

Change = tuple[str, tuple[Any, ...], bytes]
"""``"set"``, ``"extend"``, ``"delete"`` or ``"lost"``, a path of keys and names, and a payload."""

_DEPTH_MAX: Final = 100
"""Values that are nested more deeply cannot be stored."""
_ATOMS: Final = (str, int, float, bool, bytes, type(None))
_CODE: Final = (type, FunctionType, MethodType, ModuleType)


class DepsSnapshot(NamedTuple):
    """A copy of a value that later changes do not affect.

    Attributes:
        cls: the class of the value.
        parts: the snapshots of its items or attributes, if it has any.
        data: otherwise the value itself, or its payload.
        is_data: False if it is or contains something that cannot be stored.
    """

    cls: type
    parts: "dict[Any, DepsSnapshot] | None" = None
    data: object = None
    is_data: bool = True


def snapshot(value: Any, outer: tuple[int, ...] = ()) -> DepsSnapshot:
    """Copy the data in ``value``. ``outer`` has the ids of the objects that contain it."""
    cls = type(value)
    if cls in _ATOMS:
        # NaN differs from itself, so it would always look like a change.
        return DepsSnapshot(cls, data=value if value == value else "NaN")  # noqa: PLR0124
    opaque = DepsSnapshot(cls, is_data=False)
    if id(value) in outer or len(outer) > _DEPTH_MAX or isinstance(value, _CODE):
        return opaque
    is_structured = isinstance(value, dict | list) or _has_fields(cls)
    if not is_structured:
        with suppress(fa.InvalidInput):
            return DepsSnapshot(cls, data=encode_value(value, None, "deps"))
    if (live_parts := _parts_of(value)) is None:
        return opaque
    parts = {}
    for key, part in live_parts.items():
        parts[key] = snapshot(part, (*outer, id(value)))
        # An ordinary object with a part that is not data, such as a client, is ignored as a whole.
        # ``deps`` itself (where ``outer`` is empty) may mix data and clients.
        if outer and not is_structured and not parts[key].is_data:
            return opaque
    return DepsSnapshot(cls, parts, is_data=all(each.is_data for each in parts.values()))


def _has_fields(cls: type) -> bool:
    return dataclasses.is_dataclass(cls) or attrs.has(cls) or hasattr(cls, "__pydantic_fields__")


def _parts_of(value: Any) -> dict[Any, Any] | None:
    """Return the items or attributes by key, index or name. None for an object without any."""
    if isinstance(value, dict):
        return dict(value)
    if isinstance(value, list):
        return dict(enumerate(value))
    state = object.__getstate__(value) if not isinstance(value, tuple) else None
    attributes, slots = state if isinstance(state, tuple) else (state, None)
    parts = {**(attributes or {}), **(slots or {})}
    parts.pop("__pydantic_fields_set__", None)
    return parts or None


def changes(
    before: DepsSnapshot, after: DepsSnapshot, value: Any, path: tuple[Any, ...] = ()
) -> Iterator[Change]:
    """The changes between two snapshots of ``value``, which is in the second state."""
    if before == after:
        return
    old = before.parts
    new = after.parts
    if old is None or new is None or before.cls is not after.cls:
        yield from _assigned(after, value, path)
    elif isinstance(value, list) and len(old) != len(new):
        has_only_grown = all(new.get(index) == part for index, part in old.items())
        if has_only_grown:
            yield _stored("extend", path, (len(old), value[len(old) : len(new)]))
        else:
            yield _stored("set", path, value)
    else:
        parts = _parts_of(value) or {}
        yield from (("delete", (*path, key), b"") for key in old if key not in new)
        for key in (key for key in new if key in parts):
            if key in old:
                yield from changes(old[key], new[key], parts[key], (*path, key))
            else:
                yield from _assigned(new[key], parts[key], (*path, key))


def _assigned(after: DepsSnapshot, value: Any, path: tuple[Any, ...]) -> Iterator[Change]:
    """Yield the change that assigns ``value`` at ``path``, unless the value is opaque."""
    if after.is_data or after.parts is not None:  # otherwise it is a client, created on demand
        yield _stored("set", path, value)


def _stored(kind: str, path: tuple[Any, ...], value: object) -> Change:
    """Encode one change. It becomes ``"lost"`` if the value cannot be encoded and decoded."""
    try:
        data = encode_value(value, None, "deps")
        decode_value(data, None, "deps")
    except fa.InvalidInput:
        return "lost", path, b""
    return kind, path, data


def encode_changes(found: list[Change]) -> bytes:
    """The stored form of changes."""
    try:
        return encode_value(found, None, "the changes to deps")
    except fa.InvalidInput:  # they are too large, or a key cannot be stored
        return encode_changes([("lost", (), b"")])


def apply_changes(deps: Any, encoded: bytes) -> None:
    """Repeat recorded changes in place.

    Raises:
        NonRetryableError: a change could not be stored, or does not fit these ``deps``.
    """
    for kind, path, data in decode_value(encoded, None, "the changes to deps"):
        where = ".".join(map(str, ("deps", *path)))
        if kind == "lost":
            raise fa.NonRetryableError(
                f"a tool has changed {where} to a value that cannot be stored, so the agent cannot"
                " continue in a new attempt. Let tools put only data into deps, such as dataclasses"
                " that are defined at module level"
            )
        try:
            _apply(deps, kind, path, data and decode_value(data, None, where))
        except (AttributeError, LookupError, TypeError) as error:
            raise fa.NonRetryableError(
                f"a tool has changed {where} in an earlier attempt, and that change does not fit"
                f" the deps of this attempt: {error!r}"
            ) from error


def _apply(deps: Any, kind: str, path: tuple[Any, ...], value: Any) -> None:
    """Apply one change. ``owner`` is the object that contains the last key of ``path``."""
    owner = deps
    for key in path[:-1]:
        owner = _part(owner, key)
    if kind == "extend":
        (start, items) = value
        target = _part(owner, path[-1]) if path else deps
        if target[start : start + len(items)] != items:  # the list may have outlived the attempt
            target.extend(items)
    elif not path:
        # ``deps`` itself is a collection, and cannot be reassigned, so replace its contents.
        deps.clear()
        if isinstance(deps, set | dict):
            deps.update(value)
        else:
            deps.extend(value)
    elif isinstance(owner, dict | list):
        if kind == "set":
            owner[path[-1]] = value
        elif isinstance(owner, dict):
            owner.pop(path[-1], None)
    elif kind == "set":
        object.__setattr__(owner, path[-1], value)  # validators and converters have run before
    elif hasattr(owner, path[-1]):
        object.__delattr__(owner, path[-1])


def _part(owner: Any, key: Any) -> Any:
    return owner[key] if isinstance(owner, dict | list) else getattr(owner, key)
