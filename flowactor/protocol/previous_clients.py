"""Translates histories for clients of the previous release.

A client can decode only the record fields of its level. When it exports a history, the node removes
the newer fields. If the history would lose its meaning that way, the request is refused with the
advice to upgrade.

**What a change must preserve.** A conversion must keep the number of rows, and give the same bytes
each time, because clients page by row and offset.
"""

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, cast

from attrs import evolve

from flowactor.codec import records
from flowactor.codec.record_layouts import level_of_fields, without_later_fields
from flowactor.errors import Refused
from flowactor.limits import PAGE_BYTES_MAX
from flowactor.machine.commands import (
    BeginMessage,
    ScheduleStep,
    Send,
)
from flowactor.machine.events import CallDecided, RunStarted
from flowactor.machine.history import Arrived, HistoryRecord
from flowactor.machine.operations import Advance
from flowactor.machine.replies import Rejected
from flowactor.protocol.requests import Answer, ExportHistory, HistoryPart, Request

_Serve = Callable[[Request], Awaitable[Answer]]
T = TypeVar("T")


async def export_at(level: int, serve: _Serve, request: Request, asked: ExportHistory) -> Answer:
    """Return one page of a history, converted for a client of this level.

    The client's offsets refer to the converted bytes. So rows are read whole, converted, and
    only then cut into a page again.
    """
    part = await _whole_rows(serve, request, asked)
    if not isinstance(part, HistoryPart) or not part.pieces:
        return part
    stored = [records.decode(piece) for piece in part.pieces]
    events = (row.event for row in stored if isinstance(row, Arrived))
    decisions = (event for event in events if isinstance(event, CallDecided))
    if any(level < level_of_fields(each) for each in decisions):
        return Rejected(
            Refused.__name__,
            f"the history of {asked.workflow_id!r} has a decision about a call of a retry, which"
            " this client does not know: upgrade flowactor on the client",
        )
    return _part_of(part, [_at_level(row, level) for row in stored], asked)


def _part_of(part: HistoryPart, rows: list[HistoryRecord], asked: ExportHistory) -> HistoryPart:
    """Encode rows as a page from the client's offset. A first row that is too long is cut."""
    first, *rest = map(records.encode, rows)
    start = max(asked.offset, 0)
    end = start + PAGE_BYTES_MAX
    if len(first) <= end:
        return evolve(part, pieces=(first[start:], *rest))
    piece = first[start:end]
    return evolve(part, pieces=(piece,), next_after=asked.after, next_offset=end, stamps=())


async def _whole_rows(serve: _Serve, request: Request, asked: ExportHistory) -> Answer:
    """The rows after ``asked.after``, none of them cut. A long one is read in several parts."""
    begun = b""
    asked = evolve(asked, offset=0)
    while True:
        part = await serve(evolve(request, body=asked))
        if not isinstance(part, HistoryPart) or not part.pieces:
            return part
        pieces = (begun + part.pieces[0], *part.pieces[1:])
        # A ``next_offset`` means that the last piece is only the beginning of a row.
        whole = pieces[:-1] if part.next_offset else pieces
        if whole:
            return evolve(part, pieces=whole, next_offset=0)
        begun = pieces[0]
        asked = evolve(asked, run_id=part.run_id, offset=part.next_offset)


def _at_level(record: T, level: int) -> T:
    """A row, a command or an event without the fields of later levels."""
    given: Any = record
    if isinstance(given, RunStarted) and given.origin:
        given = evolve(given, origin=without_later_fields(given.origin, level))
    if isinstance(given, ScheduleStep):
        given = evolve(given, retry=without_later_fields(given.retry, level))
    if isinstance(given, Advance):
        given = evolve(given, commands=tuple(_at_level(each, level) for each in given.commands))
    elif isinstance(given, Arrived | BeginMessage):
        given = evolve(given, event=_at_level(given.event, level))
    elif isinstance(given, ScheduleStep | Send) and given.note:
        given = evolve(given, note=without_later_fields(given.note, level))
    elif isinstance(given, RunStarted) and given.alert:
        given = evolve(given, alert=without_later_fields(given.alert, level))
    return cast("T", without_later_fields(given, level))
