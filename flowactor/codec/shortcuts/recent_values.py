"""Spares a process the encoding and decoding of large values that it has just handled.

These shortcuts give exactly the result of the codec, so a replay that misses them is no different:

- If this process will decode a payload that it encodes, it copies the value instead. It learns
  which payloads those are: a worker's results are read elsewhere, for example.
- So does a node that has checked the arguments of a start, a signal or an update.
- A run remembers the bytes of its latest large value of each type. If it passes that value to a
  step unchanged, or a list that has only grown, only the new items are encoded.
"""

from collections.abc import Sequence
from operator import is_
from typing import Any, Final, NamedTuple

from flowactor.codec.cbor import ARRAY, head
from flowactor.codec.payloads.context import ACTIVE, CALL
from flowactor.codec.shortcuts.common import Function, tree_parts
from flowactor.codec.shortcuts.copies import Snapshot, Test, snapshot_of
from flowactor.limits import RECENT_VALUES_BYTES_MAX

BYTES_MIN: Final = 4096
"""Smaller values are encoded and decoded each time."""

_KEPT_MAX: Final = 256
_NAN: Final = b"\xf9\x7e\x00"
"""A NaN is equal only to itself, so code could tell a shared one from a decoded one."""


class Encoded(NamedTuple):
    """The bytes of a value.

    Attributes:
        write: the writer that produced them, which stands for the type hint.
        level: the level at which it did.
        named: the classes that they name; see ``CALL.named``.
    """

    data: bytes
    write: Function
    level: int
    named: frozenset[Any]


class Copy(NamedTuple):
    """A copy of an argument or a result, whose bytes begin at ``start`` of the payload."""

    argument: int
    start: int
    encoded: Encoded
    snapshot: Snapshot
    is_for_run: bool = False


class _Checked(NamedTuple):
    """All arguments of a call. ``is_wire`` if they are a plain tree that is its own wire form."""

    parameters: object
    snapshot: Snapshot
    is_wire: bool


class _Watched(NamedTuple):
    """``items`` has the items of a list, or else the value. ``snapshot`` is a reusable one."""

    size: int
    encoded: Encoded
    is_list: bool
    items: list[Any]
    is_unchanged: Test
    snapshot: Snapshot | None


class _Written(NamedTuple):
    """A payload, with the copies of each time that it was encoded. Without any, it is empty."""

    size: int
    where: str
    payload: bytes
    copies: list[Sequence[Copy] | _Checked]


# Several threads use these without a lock. A race loses an entry, which only costs time.
_WATCHED: Final[dict[tuple[int, Function], _Watched]] = {}
"""By the ``id`` of a run's scheduler, and the writer."""
_WRITTEN: Final[dict[int, _Written]] = {}
"""By the hash of the payload."""
_READ_HERE: Final[set[str]] = set()
"""The ``where`` of the payloads that this process decodes after it has encoded them."""


def write_value(
    value: Any, write: Function, level: int, out: bytearray, argument: int, where: str
) -> Copy | None:
    """Append the bytes of a value, as ``write`` does. Return a copy, if one is worth making."""
    run, start, named = ACTIVE.scheduler, len(out), CALL.named
    if run is None:
        return _write_for_run(value, write, level, out, argument, where)
    watched, CALL.is_unusual = _WATCHED.get((id(run), write)), False
    if watched and _write_again(value, watched, level, out):
        tree = None
    else:
        watched, tree = None, write(value, out, 1 if start else 0)
    if len(out) - start < BYTES_MIN or CALL.is_unusual:
        return None
    wants_copy = where in _READ_HERE and run.live
    if watched and len(out) - start == watched.size:
        if not wants_copy:
            return None
        snapshot = watched.snapshot or snapshot_of(value, None, for_reader=False)
        return Copy(argument, start, watched.encoded, snapshot) if snapshot else None
    # If an earlier argument has named classes, we cannot tell which ones this value names.
    needs_watch = not named and (wants_copy or type(value) is list)
    if not (wants_copy or needs_watch) or _NAN in (data := bytes(out[start:])):
        return None
    if not (snapshot := snapshot_of(value, tree, for_reader=False)):
        return None
    copy = Copy(argument, start, Encoded(data, write, level, CALL.named), snapshot)
    if needs_watch:
        _watch(value, copy)
    return copy if wants_copy else None


def _write_for_run(
    value: Any, write: Function, level: int, out: bytearray, argument: int, where: str
) -> Copy | None:
    """Outside of workflow code, another thread may change the value at any time. So it is copied
    first, and the bytes are made from the copy.
    """
    snapshot = snapshot_of(value, None, for_reader=True) if where in _READ_HERE else None
    start, CALL.is_unusual = len(out), False
    write(snapshot.peek() if snapshot else value, out, 1 if start else 0)
    if not snapshot or len(out) - start < BYTES_MIN or CALL.is_unusual:
        return None
    encoded = Encoded(bytes(out[start:]), write, level, CALL.named)
    return None if _NAN in encoded.data else Copy(argument, start, encoded, snapshot, True)


def _write_again(value: Any, watched: _Watched, level: int, out: bytearray) -> bool:
    """Append the bytes of a value if it is the watched one, or a list that begins with it."""
    known, is_list, count = watched.encoded, type(value) is list, len(watched.items)
    items = value if is_list else [value]
    if (known.level, watched.is_list) != (level, is_list) or len(items) < count:
        return False
    if not all(map(is_, items, watched.items)) or not watched.is_unchanged():
        return False
    if more := items[count:]:
        rest, old, new = bytearray(), head(ARRAY, count), head(ARRAY, len(more))
        known.write(more, rest, 1)
        if CALL.is_unusual or not (known.data.startswith(old) and rest.startswith(new)):
            return False
        out += b"".join((head(ARRAY, len(items)), known.data[len(old) :], rest[len(new) :]))
    else:
        out += known.data
    CALL.named |= known.named
    return True


def _watch(value: Any, copy: Copy) -> None:
    encoded, is_list = copy.encoded, type(value) is list
    items = [*value] if is_list else [value]
    if test := copy.snapshot.watch(items):
        reusable = copy.snapshot if copy.snapshot.is_reusable else None
        watched = _Watched(len(encoded.data), encoded, is_list, items, test, reusable)
        _add(_WATCHED, (id(ACTIVE.scheduler), encoded.write), watched)


def _add(entries: dict[Any, Any], key: Any, entry: _Watched | _Written) -> None:
    """Add an entry, and forget the oldest ones until the others fit."""
    entries.pop(key, None)
    entries[key] = entry
    listed = [*entries.copy().items()]
    excess = sum(each.size for _, each in listed) - RECENT_VALUES_BYTES_MAX
    for oldest, each in listed:
        if excess <= 0 and len(entries) <= _KEPT_MAX:
            return
        entries.pop(oldest, None)
        excess -= each.size
        if type(each) is _Written and each.copies:
            _READ_HERE.discard(each.where)


def forget(scheduler: object) -> None:
    """Forget the values of a run."""
    for key in [*_WATCHED]:
        if key[0] == id(scheduler):
            _WATCHED.pop(key, None)


def written(payload: bytes, copies: Sequence[Copy] | _Checked, where: str) -> None:
    """Note a large payload that was just encoded, and keep the copies of its values."""
    entry = _WRITTEN.pop(hash(payload), None)
    if entry is None or entry.payload != payload:
        entry = _Written(0, where, payload if copies else b"", [])
    if copies:
        is_shared = entry.copies[-1:] == [copies]  # as in a fan-out
        entry = entry._replace(size=entry.size + (0 if is_shared else len(payload)))
        entry.copies.append(copies)
    _add(_WRITTEN, hash(payload), entry)


def _take(payload: bytes) -> Sequence[Copy] | _Checked:
    entry = _WRITTEN.pop(hash(payload), None) if _WRITTEN else None
    if entry is None:
        return ()
    _READ_HERE.add(entry.where)
    if entry.payload != payload:
        return ()
    copies = entry.copies.pop()
    if entry.copies:
        size = max(len(payload), entry.size - len(payload))
        _WRITTEN[hash(payload)] = entry._replace(size=size)
    return copies


def take(payload: bytes) -> list[tuple[Copy, Any]]:
    """Return the values in a payload that this process has just encoded, as far as it has copies.
    If a run gets them, they are watched from now on.
    """
    copies = _take(payload)
    values = [] if isinstance(copies, _Checked) else [(x, x.snapshot.value()) for x in copies]
    for copy, value in values:
        if copy.is_for_run and ACTIVE.scheduler is not None:
            _watch(value, copy)
    return values


def checked(
    payload: bytes, values: list[Any], parameters: object, where: str, *, is_wire: bool
) -> None:
    """Note the arguments that a node has decoded to check them."""
    tree = tree_parts(values) if where in _READ_HERE else None
    snapshot = where in _READ_HERE and snapshot_of(values, tree, for_reader=True)
    written(
        payload, _Checked(parameters, snapshot, is_wire and bool(tree)) if snapshot else (), where
    )


def take_checked(payload: bytes, parameters: object) -> list[Any] | None:
    """Return the arguments in a payload, if this process has just checked them."""
    found = _take(payload)
    is_found = isinstance(found, _Checked) and found.parameters is parameters
    return found.snapshot.value() if is_found else None  # type: ignore[union-attr]


def checked_tree(payload: bytes) -> list[Any] | None:
    """Like ``take_checked``, for arguments that are their own wire form. They stay available."""
    match _WRITTEN.get(hash(payload)):
        case _Written(payload=kept, copies=[*_, _Checked(_, snapshot, True)]) if kept == payload:
            return snapshot.value() if snapshot.is_reusable else None
    return None
