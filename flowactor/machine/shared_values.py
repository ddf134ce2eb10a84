"""Activations that refer to values which are already recorded, instead of repeating them.

In ``order = await step(order)``, the argument of a step is the result of the previous step. The
owner of the run removes such values from the encoded ``Advance``, and notes where the same bytes
are stored. The log and the history contain only this short form. Readers get the original bytes
back from ``restored``, so nothing else knows about it.

A value is shared only if its bytes are equal, so this does not depend on the form of payloads.

Code that reads history rows must pass them through ``whole_row`` or ``restored``. The owner
compares a value with the run's input and its 32 latest results of 200 bytes or more. A digest in
place of an argument would save as much as a reference, but the dashboard and the report of a
mismatch show arguments.

**Costs.** A history row can depend on an earlier row of its run, so a stored row must never be
encoded again. Keyed actors delete old rows, and therefore share values only within one activation.
A run that has left memory stores an earlier value again. An argument of the run is recognized only
if it is the run's only argument or the step's only argument.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from flowactor._support.fast_frozen import fast_frozen
from flowactor.codec import records
from flowactor.codec.changes.envelope import only_value, without_description
from flowactor.codec.payloads.marks import NotPayload
from flowactor.codec.record_layouts import record
from flowactor.identity import RunId
from flowactor.machine.commands import CompleteRun, ScheduleStep
from flowactor.machine.events import RunEvent, RunStarted, StepCompleted
from flowactor.machine.operations import Advance

SHARED_BYTES_MIN: Final = 200
"""Smaller values are repeated. A reference takes up to 60 bytes, and some CPU time."""
SOURCES_MAX: Final = 32
"""How many of a run's latest large results an argument is compared with."""
_EDGE_BYTES: Final = 24
"""How much of each end of a value is kept in memory to recognize it."""
_TRIES_MAX: Final = 2 * SOURCES_MAX
"""Limits the search in data in which the beginning of a value occurs again and again."""

SAME_ROW: Final = 0
_INPUT_ROW: Final = 2
"""The input is in the first row after row 1 that continue-as-new has not made obsolete."""
_TAG: Final = 1130


@record(1131)
@fast_frozen
class SharedValue:
    """Insert ``size`` bytes at ``offset`` of ``SharedAdvance.rest``. They are at ``start`` in the
    stored bytes of history row ``row``, or in ``rest`` itself if that is ``SAME_ROW``.
    """

    offset: int
    row: int
    start: int
    size: int


@record(_TAG)
@fast_frozen
class SharedAdvance:
    """An encoded ``Advance`` without the ``values``, which are in order. Since level 6."""

    run_id: RunId
    epoch: int
    position: int
    values: tuple[SharedValue, ...]
    rest: NotPayload

    def whole(self, stored: Callable[[int], bytes | None]) -> bytes | None:
        """Return the encoded ``Advance``. See ``restored``."""
        pieces, rest, done = [], memoryview(self.rest), 0
        for value in self.values:
            source = self.rest if value.row == SAME_ROW else stored(value.row)
            if source is None:
                return None
            end = value.start + value.size
            pieces += [rest[done : value.offset], memoryview(source)[value.start : end]]
            done = value.offset
        return b"".join([*pieces, rest[done:]])


_HEAD: Final = records.encode_plain((_TAG, *[0] * 5))[:-5]
"""The first bytes of every encoded ``SharedAdvance``."""


def restored(data: bytes, stored: Callable[[int], bytes | None]) -> bytes | None:
    """Return the encoded record of a history row, with all shared values in place.

    Args:
        data: the stored bytes of the row.
        stored: returns the stored bytes of another row of the run by its number, or None.

    Returns: None if a row that it refers to was deleted. This row is then about to be deleted too.
    """
    if not data.startswith(_HEAD):
        return data
    shared: SharedAdvance = records.decode(data)
    return shared.whole(stored)


# -- sharing, on the owner of a run ----------------------------------------------------------------


class Source(NamedTuple):
    """A large value in a history row. It holds just enough to tell when to read the row."""

    row: int
    size: int
    head: bytes
    tail: bytes


def with_sources(known: Sequence[Source], events: Sequence[RunEvent], row: int) -> Sequence[Source]:
    """Add the large values of the activation in ``row`` to the known sources, newest first."""
    for event in events:
        if type(event) is StepCompleted and len(event.result) >= SHARED_BYTES_MIN:
            inputs = [each for each in known[SOURCES_MAX - 1 :] if each.row == _INPUT_ROW]
            known = (
                _source(row, without_description(event.result)),
                *known[: SOURCES_MAX - 1],
                *inputs,
            )
        elif type(event) is RunStarted:  # after continue-as-new, the earlier rows are obsolete
            is_large = len(event.arguments) > SHARED_BYTES_MIN
            known = (_source(_INPUT_ROW, _items(event.arguments)),) if is_large else ()
    return known


def shortened(
    advance: Advance,
    encoded: bytes,
    sources: Sequence[Source],
    read: Callable[[int], tuple[int, bytes] | None],
) -> bytes:
    """Return an encoded ``SharedAdvance`` for ``advance``, or ``encoded`` if nothing is repeated.

    Args:
        advance: the activation.
        encoded: its bytes.
        sources: the values to look for, including those that the activation consumes.
        read: returns the number and the stored bytes of the first valid history row from a number.
    """
    cursor = 0
    for item in advance.consumed:
        if type(item) is StepCompleted and len(item.result) >= SHARED_BYTES_MIN:
            cursor = max(cursor, _locate(item.result, encoded, cursor) + len(item.result))
    rows: dict[int, tuple[int, bytes] | None] = {SAME_ROW: (SAME_ROW, encoded[:cursor])}

    def find(value: bytes, source: Source) -> tuple[int, int] | None:
        if source.row not in rows:
            rows[source.row] = read(source.row)
        row = rows[source.row]
        start = -1 if row is None else _locate(value, row[1], 0)
        return None if row is None or start < 0 else (row[0], start)

    values, pieces, done, removed = [], [], 0, 0
    for payload in map(without_description, _large_payloads(advance)):
        at = _locate(payload, encoded, cursor)
        if at < 0:
            continue
        cursor = at + len(payload)
        for offset, size, row, start in sorted(_repeats(payload, sources, find)):
            pieces.append(encoded[done : at + offset])
            values.append(SharedValue(at + offset - removed, row, start, size))
            done, removed = at + offset + size, removed + size
    if not values:
        return encoded
    rest = b"".join([*pieces, encoded[done:]])
    place = (advance.run_id, advance.epoch, advance.position)
    return records.encode(SharedAdvance(*place, tuple(values), rest))


def _large_payloads(advance: Advance) -> Iterator[bytes]:
    for command in advance.commands:
        if type(command) is ScheduleStep and len(command.arguments) >= SHARED_BYTES_MIN:
            yield command.arguments
        elif type(command) is CompleteRun and len(command.result) >= SHARED_BYTES_MIN:
            yield command.result


def _repeats(
    payload: bytes,
    sources: Sequence[Source],
    find: Callable[[bytes, Source], tuple[int, int] | None],
) -> list[tuple[int, int, int, int]]:
    """The parts of a payload that are already stored, as (offset, size, row, start)."""
    found: list[tuple[int, int, int, int]] = []
    left = len(payload)
    for source in sources:
        if left < SHARED_BYTES_MIN:
            break
        for offset, size in _candidates(payload, source):
            overlaps = any(offset < at + length and at < offset + size for at, length, *_ in found)
            if not overlaps and (place := find(payload[offset : offset + size], source)):
                found.append((offset, size, *place))
                left -= size
                break
    return found


def _candidates(payload: bytes, source: Source) -> Iterator[tuple[int, int]]:
    """The offset and size of each part of a payload that may be stored at ``source``."""
    offset, last = -1, len(payload) - source.size
    if last <= 0 and source.row == _INPUT_ROW:  # it may be one of several arguments of the run
        yield 1, len(payload) - 1
    for _ in range(_TRIES_MAX if last >= 0 else 0):
        offset = payload.find(source.head, offset + 1, last + _EDGE_BYTES)
        if offset < 0:
            return
        if payload.startswith(source.tail, offset + source.size - _EDGE_BYTES):
            yield offset, source.size


def _locate(value: bytes, data: bytes, start: int) -> int:
    """Like ``data.find(value, start)``, which is slow for a long value. It may give up early."""
    head = value[:_EDGE_BYTES]
    for _ in range(_TRIES_MAX):
        start = data.find(head, start)
        if start < 0 or data.startswith(value, start):
            return start
        start += 1
    return -1


def _source(row: int, value: bytes) -> Source:
    return Source(row, len(value), value[:_EDGE_BYTES], value[-_EDGE_BYTES:])


def _items(arguments: bytes) -> bytes:
    """Encoded arguments without the first byte, which says how many there are."""
    return only_value(arguments)[1:]
