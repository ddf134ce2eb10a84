"""Translates histories and fork requests for clients of older releases.

A client can decode only the record fields and payload formats of its level. When an old client
exports a history, the node removes or converts everything newer. If the history would lose its
meaning that way, the request is refused with the advice to upgrade.

Clients plan forks from exported histories. So when a client of level 6 or below sends a fork,
``_fork`` reads the original history and restores fields that the client never saw.

The constants name the levels that introduced features:

- 6 (``FAITHFUL_FORKS``, ``SCHEDULED_TIMES``): the short encoding of models, the marks of sagas, the
  scheduled time, and how attempts are counted.
- 7 (``STABLE_KEYS``): the identities of calls, from which idempotency keys derive.
- 8 (``REUSED_CALLS``): a retry's list of earlier calls, and further details of sagas.
- 9 (``CHECKED_RETRIES``, ``FAILING_STEPS``): checked matching, and the log lines of failures.
- 10 (``ACCOUNTED_RETRIES``): the roles of earlier calls.

**What a change must preserve.** A conversion must keep the number of rows, and give the same bytes
each time, because clients page by row and offset.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, TypeVar, cast

from attrs import evolve

from flowactor.codec import records
from flowactor.codec.changes.envelope import without_descriptions
from flowactor.codec.payloads.compact_form import without_short_models
from flowactor.codec.payloads.forms import with_payloads
from flowactor.codec.record_layouts import level_of_fields, without_later_fields
from flowactor.errors import NotFound, Refused
from flowactor.identity import RunId, StepKey
from flowactor.levels import (
    ACCOUNTED_RETRIES,
    CHECKED_RETRIES,
    FAILING_STEPS,
    FAITHFUL_FORKS,
    REPLACED_STEPS,
    REUSED_CALLS,
    SCHEDULED_TIMES,
    STABLE_KEYS,
)
from flowactor.limits import PAGE_BYTES_MAX
from flowactor.machine.commands import (
    BeginMessage,
    Command,
    MarkReading,
    MarkUndo,
    ScheduleStep,
    Send,
)
from flowactor.machine.events import CallDecided, Forked, RunStarted
from flowactor.machine.execution.call_identities import key_prefix_of
from flowactor.machine.failures import without_log
from flowactor.machine.forks.plan import ForkPlan, unchecked, without_earlier, without_roles
from flowactor.machine.history import Arrived, Checkpoint, HistoryRecord
from flowactor.machine.messages.kinds import Postpone, StartChild
from flowactor.machine.operations import Advance
from flowactor.machine.replies import Rejected
from flowactor.machine.requests import ForkRun
from flowactor.machine.values.record_values import Conversion, converted
from flowactor.protocol.requests import Answer, ExportHistory, HistoryPart, Request

_Serve = Callable[[Request], Awaitable[Answer]]
T = TypeVar("T")

_HIDDEN_OF_START: Final = ("scheduled", "identity", "generation")
"""The fields of ``RunStarted`` that an old client may not have seen."""


async def serve_old_client(serve: _Serve, request: Request) -> Answer:
    """Answer a request from a client below level 6."""
    match request.body:
        case ExportHistory() as asked:  # it can neither replay nor fork a sealed history
            return await _export(serve, request, evolve(asked, opened=True), FAITHFUL_FORKS - 1)
        case ForkRun() as fork:
            return await _fork(serve, request, fork)
        case _:
            return with_payloads(await serve(request), _readable)


async def serve_level_6_client(serve: _Serve, request: Request) -> Answer:
    """Answer a request from a client of level 6."""
    match request.body:
        case ExportHistory() as asked:
            return await _export(serve, request, asked, FAITHFUL_FORKS)
        case ForkRun() as fork:
            return await _fork(serve, request, fork)
        case _:
            return await serve(request)


async def serve_recent_client(serve: _Serve, request: Request, level: int) -> Answer:
    """Answer a request of a client of level 7 or later."""
    if isinstance(request.body, ExportHistory):
        return await _export(serve, request, request.body, level)
    return await serve(request)


def without_logs(record: T) -> T:
    """A record without the log lines of its failures, which are new in level 9."""
    return converted(record, Conversion(lambda data: data, lambda data: data, without_log))


def _readable(data: bytes) -> bytes:
    """Convert a payload to the encoding that clients below level 6 can decode."""
    return without_short_models(without_descriptions(data))


async def _export(serve: _Serve, request: Request, asked: ExportHistory, level: int) -> Answer:
    """Return one page of a history, converted for a client of this level.

    The client's offsets refer to the converted bytes. So rows are read whole, converted, and
    only then cut into a page again.
    """
    part = await _whole_rows(serve, request, asked)
    if not isinstance(part, HistoryPart) or not part.pieces:
        return part
    stored = [records.decode(piece) for piece in part.pieces]
    if level < FAILING_STEPS:
        stored = list(map(without_logs, stored))
    # Keep the fields of level 6 for now. Some cannot be dropped, and cause a refusal below.
    rows = [_at_level(row, max(level, FAITHFUL_FORKS)) for row in stored]
    events = (row.event for row in stored if isinstance(row, Arrived))
    decisions = (event for event in events if isinstance(event, CallDecided))
    is_decided = any(level < max(CHECKED_RETRIES, level_of_fields(each)) for each in decisions)
    if is_decided or (level < REPLACED_STEPS and any(map(_starts_a_step_over, stored))):
        return Rejected(
            Refused.__name__,
            f"the history of {asked.workflow_id!r} has a decision about a call of a retry, which"
            " this client does not know: upgrade flowactor on the client",
        )
    if level >= FAITHFUL_FORKS:
        return _part_of(part, rows, asked)
    rows = [with_payloads(_row(row), _readable) for row in rows]
    commands = (each for row in rows if isinstance(row, Advance) for each in row.commands)
    # Without these options, the client's forks would run differently from their origin.
    if any(getattr(each, "level", 1) >= FAITHFUL_FORKS for each in commands):
        return Rejected(
            Refused.__name__,
            f"the history of {asked.workflow_id!r} has an at-most-once step or a child with"
            " if_closed, which this client does not know: upgrade flowactor on the client",
        )
    if any(isinstance(row, Checkpoint) for row in rows):  # its forks would repeat these calls
        return Rejected(
            Refused.__name__,
            f"the history of {asked.workflow_id!r} has results of fa.compute inside a step, which"
            " this client does not know: upgrade flowactor on the client",
        )
    return _part_of(part, rows, asked)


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


def _starts_a_step_over(row: object) -> bool:
    """An older client's retry would give such a step the key of the call that it has replaced."""
    commands = row.commands if isinstance(row, Advance) else ()
    return any(isinstance(x, ScheduleStep) and x.note and x.note.starts_over_in for x in commands)


def _at_level(record: T, level: int) -> T:
    """A row, a command or an event without the fields of later levels."""
    # A retry lists the calls of the failed run. Level 9 lacks their roles, level 8 also the details
    # for checked matching, and lower levels lack the whole list.
    given: Any = record
    if level < CHECKED_RETRIES:
        given = unchecked(record) if level >= REUSED_CALLS else without_earlier(record)
    elif level < ACCOUNTED_RETRIES:
        given = without_roles(record)
    if isinstance(given, RunStarted) and given.origin:
        given = evolve(given, origin=without_later_fields(given.origin, level))
    if isinstance(given, Advance):
        kept = (x for x in given.commands if not isinstance(x, MarkReading) or level >= x.level)
        given = evolve(given, commands=tuple(_at_level(each, level) for each in kept))
    elif isinstance(given, Arrived | BeginMessage):
        given = evolve(given, event=_at_level(given.event, level))
    elif isinstance(given, ScheduleStep | Send) and given.note:
        given = evolve(given, note=without_later_fields(given.note, level))
    elif isinstance(given, RunStarted) and given.alert:
        given = evolve(given, alert=without_later_fields(given.alert, level))
    return cast("T", without_later_fields(given, level))


def _row(row: HistoryRecord) -> HistoryRecord:
    """Remove from a row the fields and commands that clients below level 6 do not know."""
    match row:
        case Advance(commands=commands):
            kept = tuple(_command(each) for each in commands if not isinstance(each, MarkUndo))
            return evolve(row, commands=kept)
        case Arrived(event=RunStarted() as started):
            return evolve(row, event=evolve(started, scheduled="", earlier_signals=()))
        case Arrived(event=Forked() as forked):
            return evolve(row, event=evolve(forked, resumed=()))
        case _:
            return row


def _command(command: Command) -> Command:
    if isinstance(command, Send) and isinstance(command.message, StartChild | Postpone):
        return evolve(command, message=evolve(command.message, digest=b""))
    if not isinstance(command, ScheduleStep):
        return command
    return evolve(command, retry=evolve(command.retry, counts_only_failures=False))


async def _fork(serve: _Serve, request: Request, fork: ForkRun) -> Answer:
    """Serve an old client's fork request, after restoring the fields that it could not see.

    The original run's history supplies the hidden fields of the start event. From level
    ``STABLE_KEYS`` on, it also supplies the prefixes of the steps' idempotency keys.
    """
    first = None if fork.malformed() else fork.plan.events[0]
    if not isinstance(first, RunStarted) or first.level < SCHEDULED_TIMES:
        return await serve(request)
    plan = fork.plan
    origin = fork.plan.origin
    asked = ExportHistory(origin.workflow_id, origin.run_id, after=1, offset=0, opened=True)
    prefixes: dict[StepKey, RunId] = {}
    # If the original run is itself a fork, the steps that it resumed keep their older prefixes.
    inherited: dict[StepKey, RunId] = {}
    with suppress(NotFound):  # a repeated request may find its origin deleted
        while True:
            # ``group=0`` routes by workflow id: the origin may be in another group than the fork.
            part = await _whole_rows(serve, evolve(request, group=0), asked)
            if isinstance(part, Rejected) and part.code != NotFound.__name__:
                return part
            if not isinstance(part, HistoryPart) or not part.pieces:
                break
            for row in map(records.decode, part.pieces):
                match row:
                    case Arrived(event=RunStarted() as recorded):
                        hidden = {name: getattr(recorded, name) for name in _HIDDEN_OF_START}
                        plan = _with_start(plan, evolve(first, **hidden))
                    case Arrived(event=Forked() as earlier):
                        inherited = dict(earlier.resumed) if earlier.run_id == origin.run_id else {}
                    case Advance(commands=commands):
                        for call in (each for each in commands if isinstance(each, ScheduleStep)):
                            prefixes[call.step] = key_prefix_of(origin.run_id, first.level, call)
                    case _:
                        pass
            # Below ``STABLE_KEYS``, only the start event is needed, which is on the first page.
            if part.next_after >= part.rows or first.level < STABLE_KEYS:
                break
            asked = evolve(asked, after=part.next_after)
    if first.level >= STABLE_KEYS:
        plan = _with_prefixes(plan, prefixes | inherited)
    return await serve(evolve(request, body=evolve(fork, plan=plan)))


def _with_prefixes(plan: ForkPlan, prefixes: dict[StepKey, RunId]) -> ForkPlan:
    """Correct the idempotency key prefixes of the steps that a fork resumes.

    An old client assumes that the prefix is the original run's id.
    """

    def corrected(forked: Forked) -> Forked:
        resumed = ((step, prefixes.get(step, prefix)) for step, prefix in forked.resumed)
        return evolve(forked, resumed=tuple(resumed))

    inbox = (corrected(each) if isinstance(each, Forked) else each for each in plan.inbox)
    return evolve(plan, inbox=tuple(inbox))


def _with_start(plan: ForkPlan, started: RunStarted) -> ForkPlan:
    """Replace the start event. It is in the first activation that the fork keeps, or in the inbox
    if the fork keeps none.
    """
    if not plan.kept:
        return evolve(plan, inbox=(started, *plan.inbox[1:]))
    first, *rest = plan.kept
    return evolve(plan, kept=(evolve(first, events=(started, *first.events[1:])), *rest))
