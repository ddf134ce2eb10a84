"""Caches that avoid encoding or decoding a large value that this process has just handled.

Both caches give exactly the result that the codec would. A miss only costs time, so a replay
behaves the same with or without them.

**Skipping the decoder.** A payload is often decoded by the process that has just encoded it.
Copying a value (see ``copies.ValueSnapshot``) is much cheaper than decoding it, but is wasted if
another process reads the payload. So the cache learns where copies pay off. It tells call sites
apart by ``where``, the text that names a value in error messages. For the result of a step:

1. The first result is encoded without a copy. ``written`` puts a marker into ``_WRITTEN``.
2. The workflow decodes that payload. ``take`` finds the marker, and adds ``where`` to
   ``_READ_HERE``.
3. For the step's next result, ``write_value`` also makes a copy, and ``written`` stores it.
4. ``take`` returns the copy, so nothing is decoded. It removes the copy from the cache, because the
   reader may modify it.
5. If a copy is evicted before anyone takes it, ``where`` is removed from ``_READ_HERE`` again.

``checked`` and ``take_checked`` do the same for the arguments of a start, a signal or an update,
which a node decodes once to validate them and then again for the run.

**Skipping the encoder.** A workflow often passes the same large value to many steps, such as a list
of chat messages that grows. For each run and type hint, ``_WATCHED`` keeps the latest such value
with its bytes, and a test that detects any modification. If this *watched* value is encoded again,
its bytes are reused. If it is a list that has only grown, only the new items are encoded.

A value is not cached if the writer sets ``CALL.is_unusual``, which means that a copy might differ
from the decoded value.

**A change must preserve** these rules (``tests/codec/shortcuts/test_recent_values.py``):

- Bytes are reused only for the same writer and level, and for identical, unmodified objects.
- Reusing bytes adds their classes to ``CALL.named``, as the writer would have. The payload's
  description is built from that set.
- An entry is popped from ``_WRITTEN`` before its list of copies changes, so that two threads never
  get the same copy.
"""

from collections.abc import Sequence
from operator import is_
from typing import Any, Final, NamedTuple

from flowactor.codec.cbor import ARRAY, head
from flowactor.codec.payloads.context import ACTIVE, CALL
from flowactor.codec.shortcuts.common import Function, tree_parts
from flowactor.codec.shortcuts.copies import Test, ValueSnapshot, snapshot_of
from flowactor.limits import RECENT_VALUES_BYTES_MAX

BYTES_MIN: Final = 4096
"""Smaller values are encoded and decoded each time."""

_KEPT_MAX: Final = 256
_NAN: Final = b"\xf9\x7e\x00"
"""NaN in CBOR. Values that contain it are never cached: containers compare NaNs by identity, so
code could tell a copy, which shares the NaN object, from a decoded value.
"""


class Encoded(NamedTuple):
    """The bytes of a value, and the conditions under which they can be reused.

    Attributes:
        write: the generated writer that produced them. There is one for each type hint.
        level: the format level at which they were written.
        named: the classes whose names occur in the bytes; see ``CALL.named``.
    """

    data: bytes
    write: Function
    level: int
    named: frozenset[Any]


class Copy(NamedTuple):
    """A copy of one argument or result in a payload.

    Attributes:
        argument: the position of the value among the arguments.
        start: the offset of its bytes in the payload.
        is_for_run: it was written outside workflow code, and its snapshot was prepared so that a
            run which receives the copy can watch it.
    """

    argument: int
    start: int
    encoded: Encoded
    snapshot: ValueSnapshot
    is_for_run: bool = False


class _Checked(NamedTuple):
    """A copy of all arguments of a call that a node has validated.

    Attributes:
        parameters: identifies the signature for which they were decoded.
        is_wire: they consist of builtins only, and are equal to their own wire form.
    """

    parameters: object
    snapshot: ValueSnapshot
    is_wire: bool


class _Watched(NamedTuple):
    """A value that a run has, together with its bytes.

    Attributes:
        size: the number of bytes.
        items: the objects that the list contained. Any other value is treated as a single item.
        is_unchanged: returns False once any of these items has been modified.
        snapshot: a snapshot that can supply any number of copies, if there is one.
    """

    size: int
    encoded: Encoded
    is_list: bool
    items: list[Any]
    is_unchanged: Test
    snapshot: ValueSnapshot | None


class _Written(NamedTuple):
    """A payload that this process has encoded and not yet decoded.

    Attributes:
        size: how much the entry counts towards ``RECENT_VALUES_BYTES_MAX``.
        where: the call site that encoded it.
        payload: its bytes, to rule out a hash collision. Empty if the entry is only a marker.
        copies: one element for each time that the same payload was encoded, since each reader needs
            a copy of its own. Empty for a marker.
    """

    size: int
    where: str
    payload: bytes
    copies: list[Sequence[Copy] | _Checked]


# Several threads use these without a lock. A race loses an entry, which only costs time.
_WATCHED: Final[dict[tuple[int, Function], _Watched]] = {}
"""The key is the ``id`` of a run's scheduler, and the writer of the value's type hint."""
_WRITTEN: Final[dict[int, _Written]] = {}
"""The key is the hash of the payload."""
_READ_HERE: Final[set[str]] = set()
"""The ``where`` of the payloads that this process decodes after it has encoded them."""


def write_value(
    value: Any, write: Function, level: int, out: bytearray, argument: int, where: str
) -> Copy | None:
    """Append the bytes of a value, as ``write`` does. Return a copy, if one is worth making.

    ``argument`` is the value's position among the arguments. If ``out`` is not empty, the value is
    inside the array of arguments, so its nesting depth is 1.
    """
    run = ACTIVE.scheduler  # None outside workflow code
    start = len(out)
    named_earlier = CALL.named
    if run is None:
        return _write_for_run(value, write, level, out, argument, where)
    watched = _WATCHED.get((id(run), write))
    CALL.is_unusual = False
    if watched and _write_again(value, watched, level, out):
        tree = None
    else:
        watched = None
        # The writer may return the value's containers, which saves ``snapshot_of`` a traversal.
        tree = write(value, out, 1 if start else 0)
    if len(out) - start < BYTES_MIN or CALL.is_unusual:
        return None
    # A replay (``run.replay.live`` is False) executes no steps, so nobody would take the copy.
    wants_copy = where in _READ_HERE and run.replay.live
    # The same size means that no items were appended, so the cache entry is still current.
    if watched and len(out) - start == watched.size:
        if not wants_copy:
            return None
        snapshot = watched.snapshot or snapshot_of(value, None, for_reader=False)
        return Copy(argument, start, watched.encoded, snapshot) if snapshot else None
    # If an earlier argument has named classes, we cannot tell which ones this value names.
    needs_watch = not named_earlier and (wants_copy or type(value) is list)
    if not (wants_copy or needs_watch):
        return None
    data = bytes(out[start:])
    if _NAN in data:
        return None
    snapshot = snapshot_of(value, tree, for_reader=False)
    if not snapshot:
        return None
    copy = Copy(argument, start, Encoded(data, write, level, CALL.named), snapshot)
    if needs_watch:
        _watch(value, copy)
    return copy if wants_copy else None


def _write_for_run(
    value: Any, write: Function, level: int, out: bytearray, argument: int, where: str
) -> Copy | None:
    """Like ``write_value``, outside workflow code. There, another thread may modify the value at
    any time. So it is copied first and the copy is encoded, which ensures that the two agree.
    """
    snapshot = snapshot_of(value, None, for_reader=True) if where in _READ_HERE else None
    start = len(out)
    CALL.is_unusual = False
    write(snapshot.peek() if snapshot else value, out, 1 if start else 0)
    if not snapshot or len(out) - start < BYTES_MIN or CALL.is_unusual:
        return None
    encoded = Encoded(bytes(out[start:]), write, level, CALL.named)
    if _NAN in encoded.data:
        return None
    return Copy(argument, start, encoded, snapshot, is_for_run=True)


def _write_again(value: Any, watched: _Watched, level: int, out: bytearray) -> bool:
    """Append the cached bytes if ``value`` is the watched value, or a list that begins with its
    items. Otherwise append nothing, and return False.
    """
    cached = watched.encoded
    is_list = type(value) is list
    count = len(watched.items)
    items = value if is_list else [value]
    if (cached.level, watched.is_list) != (level, is_list) or len(items) < count:
        return False
    if not all(map(is_, items, watched.items)) or not watched.is_unchanged():
        return False
    if appended := items[count:]:
        # A CBOR array is a head with its length, followed by its items. Join the old and the new
        # items under a head with their total length.
        tail = bytearray()
        old_head = head(ARRAY, count)
        tail_head = head(ARRAY, len(appended))
        cached.write(appended, tail, 1)
        if CALL.is_unusual or not (cached.data.startswith(old_head) and tail.startswith(tail_head)):
            return False
        out += b"".join(
            (head(ARRAY, len(items)), cached.data[len(old_head) :], tail[len(tail_head) :])
        )
    else:
        out += cached.data
    CALL.named |= cached.named
    return True


def _watch(value: Any, copy: Copy) -> None:
    """Remember the value and its bytes for the run that is executing."""
    encoded = copy.encoded
    is_list = type(value) is list
    items = [*value] if is_list else [value]
    if test := copy.snapshot.watch(items):
        reusable = copy.snapshot if copy.snapshot.is_reusable else None
        watched = _Watched(len(encoded.data), encoded, is_list, items, test, reusable)
        _add(_WATCHED, (id(ACTIVE.scheduler), encoded.write), watched)


def _add(entries: dict[Any, Any], key: Any, entry: _Watched | _Written) -> None:
    """Add an entry, and forget the oldest ones until the others fit."""
    entries.pop(key, None)
    entries[key] = entry
    listed = [*entries.copy().items()]  # a copy, because other threads may change the dict
    excess = sum(each.size for _, each in listed) - RECENT_VALUES_BYTES_MAX
    for oldest, each in listed:
        if excess <= 0 and len(entries) <= _KEPT_MAX:
            return
        entries.pop(oldest, None)
        excess -= each.size
        if type(each) is _Written and each.copies:
            # Nobody took these copies, so stop making them.
            _READ_HERE.discard(each.where)


def forget(scheduler: object) -> None:
    """Forget the values of a run. Call this before its scheduler's ``id`` can be reused."""
    for key in [*_WATCHED]:
        scheduler_id, _ = key
        if scheduler_id == id(scheduler):
            _WATCHED.pop(key, None)


def written(payload: bytes, copies: Sequence[Copy] | _Checked, where: str) -> None:
    """Note a large payload that was just encoded, and keep the copies of its values."""
    entry = _WRITTEN.pop(hash(payload), None)
    if entry is None or entry.payload != payload:
        entry = _Written(size=0, where=where, payload=payload if copies else b"", copies=[])
    if copies:
        # A fan-out passes one value to many steps. They share a snapshot, which counts only once.
        is_shared = entry.copies[-1:] == [copies]
        entry = entry._replace(size=entry.size + (0 if is_shared else len(payload)))
        entry.copies.append(copies)
    _add(_WRITTEN, hash(payload), entry)


def _take(payload: bytes) -> Sequence[Copy] | _Checked:
    """Remove and return one reader's copies, and learn that this call site is read locally."""
    entry = _WRITTEN.pop(hash(payload), None) if _WRITTEN else None
    if entry is None:
        return ()
    _READ_HERE.add(entry.where)
    if entry.payload != payload:  # only a marker, or a hash collision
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
    if snapshot:
        written(payload, _Checked(parameters, snapshot, is_wire and bool(tree)), where)
    else:
        written(payload, (), where)


def take_checked(payload: bytes, parameters: object) -> list[Any] | None:
    """Return the arguments in a payload, if this process has just checked them."""
    copies = _take(payload)
    if isinstance(copies, _Checked) and copies.parameters is parameters:
        arguments: list[Any] = copies.snapshot.value()
        return arguments
    return None


def checked_tree(payload: bytes) -> list[Any] | None:
    """Like ``take_checked``, for arguments that consist only of builtins and are equal to their
    decoded CBOR. The copy stays in the cache.
    """
    match _WRITTEN.get(hash(payload)):
        # The newest copy must be a ``_Checked`` whose ``is_wire`` is true.
        case _Written(payload=kept, copies=[*_, _Checked(snapshot=snapshot, is_wire=True)]) if (
            kept == payload
        ):
            return snapshot.value() if snapshot.is_reusable else None
    return None
