"""Saves space by letting history rows refer to bytes that earlier rows already have.

For example, an encoded record consists of the bytes ``A B C``, and ``B`` is already stored at
offset 100 of history row 5. The new row then holds only ``rest = A C``, and the reference
``SharedValue(offset=len(A), row=5, start=100, size=len(B))``. ``pieces_of`` turns that into three
byte ranges, and ``joined`` concatenates them.

Deltas are the main use. The bytes of a sealed delta end with a copy of its base
(``codec.sealing``), which the history already has. So the run's owner replaces that copy with
references (``cluster.runs.earlier_values``), and the log and the history contain only this short
form. The state machine puts the bytes back without decrypting or decompressing them.

A value that outlives the history, such as a run's result, is never a delta. It can be sealed in
parts instead, and its row then refers to the parts that an earlier value also has.

Code that reads history rows must pass them through ``whole_row`` or ``restored``. A reference
points at stored bytes, never at another reference, so reading a row needs only the rows it names.
At levels 6 and 7, the references stood for whole values that an argument repeated.

**Costs.** A history row can depend on an earlier row of its run, so a stored row must never be
encoded again, and it must not outlive that row. Continue-as-new and the deletion of a run hide all
rows at once. A keyed actor deletes its rows in blocks of ``ACTOR_HISTORY_ROWS``, so a row that
would refer to an earlier block is stored whole.

**What a change must preserve.** ``rest`` must stay the last field of both records, and ``_HEADS``
must have their numbers of fields.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from flowactor._support.fast_frozen import fast_frozen
from flowactor.codec import records
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record
from flowactor.identity import RunId
from flowactor.limits import ACTOR_HISTORY_ROWS

SAME_ROW: Final = 0
_ADVANCE_TAG: Final = 1130
_CHECKPOINT_TAG: Final = 1950

Piece = tuple[int, int, int]
"""The number of a history row, and the start and the size of a range of its stored bytes."""
Stored = Callable[[int], bytes | None]
"""Returns the stored bytes of a row of the run by its number, or None if it was deleted."""


@record(1131)
@fast_frozen
class SharedValue:
    """Insert ``size`` bytes at ``offset`` of the record's ``rest``. They are at ``start`` in the
    stored bytes of history row ``row``, or in ``rest`` itself if that is ``SAME_ROW``.
    """

    offset: int
    row: int
    start: int
    size: int


@record(_ADVANCE_TAG)
@fast_frozen
class SharedAdvance:
    """An encoded ``Advance`` without the ``values``, which are in order. Since level 6."""

    run_id: RunId
    epoch: int
    position: int
    values: tuple[SharedValue, ...]
    rest: NotPayload


@record(_CHECKPOINT_TAG)
@fast_frozen
class SharedRow:
    """Like ``SharedAdvance``, for a ``Checkpoint`` since level 8, and for any row since level 9."""

    values: tuple[SharedValue, ...]
    rest: NotPayload


_HEADS: Final = tuple(
    records.encode_plain((tag, *[0] * fields))[:-fields]
    for tag, fields in ((_ADVANCE_TAG, 5), (_CHECKPOINT_TAG, 2))
)
"""The first bytes of these two records, which identify them without decoding.

A record is encoded as an array of its tag and its fields. Each placeholder 0 takes one byte, so
cutting them off leaves the array's header and the tag. The counts must match the classes above.
"""


def is_shared(data: bytes) -> bool:
    """True if the stored bytes of a row contain references."""
    return data.startswith(_HEADS)


def restored(data: bytes, stored: Stored) -> bytes | None:
    """Return the encoded record of a history row, with all shared bytes in place.

    Returns: None if a row that it refers to was deleted. This row is then about to be deleted too.
    """
    if not data.startswith(_HEADS):
        return data
    return joined(pieces_of(data, SAME_ROW), lambda row: data if row == SAME_ROW else stored(row))


def pieces_of(data: bytes, row: int) -> list[Piece]:
    """The pieces that make up the encoded record of a row, given its stored bytes."""
    if not data.startswith(_HEADS):
        return [(row, 0, len(data))]
    shared: SharedAdvance | SharedRow = records.decode(data)
    # The field ``rest`` comes last in the record, which gives its offset in the stored bytes.
    rest_start = len(data) - len(shared.rest)
    rest_used = 0
    pieces: list[Piece] = []
    for value in shared.values:
        if value.offset > rest_used:
            pieces.append((row, rest_start + rest_used, value.offset - rest_used))
        rest_used = value.offset
        if value.row == SAME_ROW:
            pieces.append((row, rest_start + value.start, value.size))
        else:
            pieces.append((value.row, value.start, value.size))
    return [*pieces, (row, rest_start + rest_used, len(shared.rest) - rest_used)]


def joined(pieces: Iterable[Piece], stored: Stored) -> bytes | None:
    """The bytes of these pieces, or None if one of their rows was deleted."""
    parts = []
    rows = dict[int, bytes]()
    for row, start, size in pieces:
        if (source := rows.get(row) or stored(row)) is None:
            return None
        rows[row] = source
        parts.append(memoryview(source)[start : start + size])
    return b"".join(parts)


def part_of(pieces: Iterable[Piece], offset: int, size: int) -> Iterator[Piece]:
    """Slice a sequence of pieces: yield those that cover ``size`` bytes from ``offset`` on."""
    for row, start, length in pieces:
        first = max(offset, 0)
        stop = min(offset + size, length)
        if first < stop:
            yield row, start + first, stop - first
        # Make the offset relative to the next piece. It is negative once the slice has begun.
        offset -= length


def locate(value: bytes, data: bytes, start: int = 0) -> int:
    """Like ``data.index(value, start)``, which is slow for a long value.

    It searches for a short prefix and checks each hit. After a few false hits, the data is probably
    repetitive, so it falls back to the full search.
    """
    for _ in range(8):
        start = data.index(value[:64], start)
        if data.startswith(value, start):
            return start
        start += 1
    return data.index(value, start)


def shared_checkpoint(encoded: bytes, value: bytes, base: tuple[Piece, ...]) -> bytes:
    """The stored bytes for an encoded checkpoint whose ``value`` ends with the bytes ``base``."""
    end = locate(value, encoded) + len(value)
    offset = end - sum(size for _, _, size in base)
    values = tuple(SharedValue(offset, *piece) for piece in base)
    return records.encode(SharedRow(values, encoded[:offset] + encoded[end:]))


def block_start(row: int) -> int:
    """The first of the rows that a keyed actor deletes together with this one."""
    return row - row % ACTOR_HISTORY_ROWS


def outlives_base(data: bytes, row: int) -> bool:
    """True if these stored bytes, as this row of a keyed actor, would refer to an earlier block."""
    if not is_shared(data):
        return False
    return any(source_row < block_start(row) for source_row, _, _ in pieces_of(data, row))
