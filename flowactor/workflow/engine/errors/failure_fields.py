"""Reads the fields of an exception, and reduces them to what can be stored.

An exception may refer to anything, such as a socket or a huge response, but its failure must still
be recorded. So a part that cannot be encoded is replaced with a placeholder such as
``"<Connection>"``, and a part that is too large with one such as ``"<str of 90000 bytes>"``.

Nothing here calls code of the exception's class, which might fail. Older runs use
``old_failure_fields`` instead. Throughout, ``room`` is a budget in bytes.

A value that fits must be returned as the same object, and so must a nonempty dict of fields that
fits as a whole. ``failures`` compares with ``is`` to find out what was lost. ``level`` selects the
version of the encoding. ``tests/workflow/engine/test_error_fields.py`` tests the stored fields.
"""

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple

import attrs

from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads import types as payload_types
from flowactor.codec.payloads.kinds import slots_of
from flowactor.errors import InvalidInput

ARGS: Final = "args"
_DEPTH_MAX: Final = 8
"""How far a list or dict that cannot be stored is searched for parts that can."""
_PARTS_MAX: Final = 2000
"""How many parts are tried. The limit matters for a list that contains itself twice."""
_RESERVE_BYTES: Final = 16
"""Overhead per field: the CBOR headers of its name and value, and its position."""


class Reader(NamedTuple):
    """The functions with which the runs of one level read an exception."""

    attributes: Callable[[BaseException], dict[str, Any]]
    notes: Callable[[BaseException], Iterable[object]]
    reduced_os_error: Callable[[OSError], str | tuple[Any, ...]]
    fitting: Callable[[dict[str, Any], int, int], tuple[dict[str, Any], int]]


def reader() -> Reader:
    """The reader that calls no code of the class, and drops only the fields that do not fit."""
    return Reader(
        attributes=attributes_of,
        notes=lambda error: vars(error).get("__notes__", ()),
        reduced_os_error=OSError.__reduce__,
        fitting=fitting,
    )


def attributes_of(error: BaseException) -> dict[str, Any]:
    """The attributes of an exception."""
    cls: type = type(error)
    if attrs.has(cls):
        return {field.name: getattr(error, field.name, None) for field in attrs.fields(cls)}
    fields = {}
    for name, slot in slots_of(cls).items():
        with suppress(AttributeError):  # it is not set
            fields[name] = slot.__get__(error)
    for base in (ImportError, AttributeError, NameError):  # theirs are not in ``__dict__``
        if isinstance(error, base):
            names = (name for name in ("name", "path") if name in vars(base))
            fields.update((name, vars(base)[name].__get__(error)) for name in names)
    return {**fields, **vars(error)}


def fitting(fields: dict[str, Any], room: int, level: int) -> tuple[dict[str, Any], int]:
    """The fields, reduced to what can be stored in ``room`` bytes, and their size. A field that
    cannot be stored, or is too large, does not affect the others.
    """
    if not fields:
        return {}, 0
    if (size := size_of(fields, level)) <= room:
        return fields, int(size)
    reduced = {}
    room_left = room - _RESERVE_BYTES
    by_size = sorted(fields, key=lambda name: (size_of({name: fields[name]}, level), name))
    for done, name in enumerate(by_size):  # large fields share the space that is left
        share = room_left // (len(fields) - done) - len(name) - _RESERVE_BYTES
        value = _Reducer(level).field(name, fields[name], share)
        if (size := size_of({name: value}, level) + _RESERVE_BYTES) <= room_left:
            reduced[name] = value
            room_left -= int(size)
    # Restore the original order of the fields.
    reduced = {name: reduced[name] for name in fields if name in reduced}
    return reduced, int(size_of(reduced, level))


class _Reducer:
    """Replaces the parts of one field that cannot be stored with descriptions."""

    def __init__(self, level: int) -> None:
        self._level: Final = level
        self._tries = _PARTS_MAX  # how many more parts may be examined

    def field(self, name: str, value: Any, room: int) -> Any:
        if name == ARGS and type(value) is list:  # the exception is rebuilt from this list
            return [self._part(item, room // len(value), depth=1) for item in value]
        return self._part(value, room, depth=0)

    def _part(self, value: Any, room: int, depth: int) -> Any:
        """Return the value if it fits, and otherwise a reduced copy or a description."""
        size = self._size_at(value, depth)
        if size <= room:
            return value
        name = payload_types.type_name(type(value))
        if size < math.inf:
            return f"<{name} of {size} bytes>"
        if isinstance(value, dict | list) and depth < _DEPTH_MAX and len(value) <= self._tries:
            self._tries -= len(value)
            with suppress(Exception):  # the methods of subclasses and of keys are users' code
                share = room // max(1, len(value))
                reduced: Any = (
                    {str(key): self._part(x, share, depth + 1) for key, x in value.items()}
                    if isinstance(value, dict)
                    else [self._part(item, share, depth + 1) for item in value]
                )
                if self._size_at(reduced, depth) <= room:
                    return reduced
        return f"<{name}>"

    def _size_at(self, value: Any, depth: int) -> float:
        """The size of a value that is ``depth`` levels inside a field. A dict with its order takes
        up to three levels of the encoding.
        """
        # The codec limits nesting, so measure the value at its real depth. Each list adds a byte.
        levels = 3 * (depth + 1)
        for _ in range(levels):
            value = [value]
        return size_of(value, self._level) - levels


def size_of(value: Any, level: int) -> float:
    """The encoded size in bytes; infinite if the value cannot be stored. Never raises."""
    try:
        return encoded_size(value, level)
    except Exception:  # noqa: BLE001  # properties and ``__repr__`` of users' classes may raise
        return math.inf


def encoded_size(value: Any, level: int) -> float:
    """The encoded size in bytes; infinite if the value cannot be stored."""
    try:
        return len(payloads.encode_exact(value, None, "fields", level=level))
    except InvalidInput:
        return math.inf
