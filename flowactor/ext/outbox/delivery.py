"""Delivers the rows of the outbox exactly once, and in order for each workflow id.

A relay may die after it has delivered a row and before it has removed it. Repeating it is harmless
for a limited time: a start is recognized for as long as its run is retained, and a signal or a
cancellation for 24 hours. So the relay first notes the time in the row, and never repeats a
delivery that the cluster may have forgotten.

A row is started like ``client.start``, except that it does not attach to a cancelled run unless its
policy says so. Like any other conflict, that leaves the row in the table with an error.

A row that is too old to repeat stays with an error, and an operator decides. A cluster that
remembered the ids of deleted runs for longer would need a time limit as well.

To learn a run's retention period, the relay creates a delayed run of the same call,
``outbox-probe-KEY``, and deletes it before it begins.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from itertools import chain
from typing import Final, TypeVar

import anyio
from attrs import frozen

import flowactor as fa
from flowactor.errors import MalformedDataError
from flowactor.ext import system
from flowactor.ext.outbox.rows import LANE_LENGTH, LANES, Message, Row, Start
from flowactor.ext.outbox.tables import (
    BATCH_BYTES,
    SIZE,
    Condition,
    Subquery,
    Tables,
    fitting,
    load,
    load_batch,
)
from flowactor.extending import RunView, deliver, is_tracing, repeatable, start_all

T = TypeVar("T")
R = TypeVar("R")
_Answer = str | fa.FlowactorError
"""The id of the run that a start has created or found, or its error."""

BATCH_ROWS: Final = 200
RETRY_SECONDS_MIN: Final = 1
RETRY_SECONDS_MAX: Final = 60
"""A refused row is tried again after a quarter of the time so far, within these limits."""
PATIENCE_SECONDS: Final = 15 * 60
"""For how long a refused message is retried. Its run may be a child that does not exist yet, or the
nodes may be waiting for a deploy. Much later, it could reach a new run with the same id.
"""
NEVER: Final = 1e18
"""The ``due`` of a message that the relay has given up. It no longer holds up later messages."""
_ERROR_LENGTH_MAX: Final = 4000
"""Even with escapes, the text fits into a column of MySQL's type TEXT."""
_SEQUENCE_SECONDS: Final = 1
"""For how long a batch sends the messages of one run, each of which takes a commit."""
_SIGNAL_ID_SECONDS: Final = 23 * 3600
"""How long the cluster remembers a signal, less a margin for its clocks."""
_RETENTION_SECONDS_MIN: Final = 1
"""The shortest retention period that the cluster accepts."""
_ADVICE: Final = (
    "To deliver the message, set the columns 'attempted' and 'due' of its row to 0. Otherwise,"
    " delete the row"
)
_PROBE_DELAY_SECONDS: Final = 1e9
"""About 30 years: the run that ``_retention_of`` creates must never begin."""


class _DoubtError(fa.Refused):
    """Only an operator can tell whether a message should be delivered."""


@frozen
class Batch:
    """The rows to deliver next.

    Attributes:
        sequences: the rows of each workflow id, in order.
        has_more: further rows may be due.
    """

    sequences: list[list[Row]]
    has_more: bool

    @property
    def busy_ids(self) -> set[str]:
        """The workflow ids that take up a large part of the batch."""
        return {rows[0].id for rows in self.sequences if len(rows) > BATCH_ROWS // 20}


@frozen
class Outcome:
    """The outcome of delivering a row. An ``error`` means that it stays, and is skipped until
    ``due``.

    Attributes:
        is_sent: False if it stays because of an earlier row of its sequence.
        is_unknown: the cluster may have accepted it despite the error.
        is_refused: it, or a message before it, was refused for a reason that may last.
        is_taken: it is a start, and its id belongs to another run.
    """

    row: Row
    error: str = ""
    due: float = 0.0
    is_sent: bool = True
    is_unknown: bool = False
    is_refused: bool = False
    is_taken: bool = False

    @property
    def is_delivered(self) -> bool:
        """True if the cluster has accepted the row."""
        return self.is_sent and not self.error

    def holds_up(self, later: Row) -> bool:
        """True if a later row of the sequence has to wait. A message that was written before a
        start is for the run that already has the id, if there is one.
        """
        is_older = isinstance(later, Message) and later.created < self.row.created
        return not (self.is_delivered or (self.is_taken and is_older))


def next_batch(
    tables: Tables, now: float, *, has_messages: bool, overtaken: Collection[str] | None = None
) -> Batch:
    """Read the oldest rows that are due, except those that have to wait for a refused row.
    In a backlog, every lane of starts gets a share of the batch.

    Args:
        tables: the database.
        now: the current time.
        has_messages: False with the tables of version 0.3.0.
        overtaken: to look behind a backlog, the workflow ids to leave out. Every id with a refused
            row is then left out too, even if its retry is due.
    """
    is_due: Condition = ("due", "lte", now)
    where, messages, has_more_messages = [is_due], list[Message](), False
    if has_messages:
        after = now if overtaken is None else 0
        is_refused: list[Condition] = [("due", "gt", after), ("due", "lt", NEVER)]
        if overtaken:
            where.append(("id", "not in", sorted(overtaken)))
        where.append(("id", "not in", Subquery("messages", "id", is_refused)))
        is_free: Condition = ("id", "not in", Subquery("starts", "id", is_refused))
        # Messages are read first, so every start that was committed before one of them is visible.
        messages, has_more_messages = load_batch(
            tables, "messages", Message, *where, is_free, order=["number"], limit=BATCH_ROWS
        )
    starts, has_more_starts = load_batch(
        tables, "starts", Start, *where, order=["due", "created"], limit=BATCH_ROWS
    )
    if has_more_starts:
        starts += _from_other_lanes(tables, where, starts)
    if has_more_starts and messages:
        count = _count_with_starts(tables, messages)
        messages, has_more_messages = messages[:count], has_more_messages or count < len(messages)
    ids = {each.id for each in messages}
    if has_more_starts and ids:
        starts = [each for each in starts if each.id not in ids]
        starts += load(tables, "starts", Start, ("id", "in", sorted(ids)), order=["created"])
    if has_more_messages:  # an unread cancellation may precede a later start
        late = {each.id for each in starts if each.created > messages[-1].created} - ids
        is_unread: list[Condition] = [("id", "in", sorted(late)), ("due", "lt", NEVER)]
        held = {x for (x,) in tables.select("messages", ["id"], *is_unread)} if late else set()
        starts = [x for x in starts if x.id not in held or x.created <= messages[-1].created]
    sequences = in_order(starts, messages)
    is_cut = sum(map(len, sequences)) < len(starts) + len(messages)
    return Batch(sequences, has_more_starts or has_more_messages or is_cut)


def _from_other_lanes(tables: Tables, where: list[Condition], oldest: list[Start]) -> list[Start]:
    """Read the first starts of each lane that has less than its share of the ``oldest`` ones."""
    lanes, end = dict[str, str](), ""  # the keys of each lane are between these two strings
    while len(lanes) < BATCH_ROWS and (
        found := tables.select("starts", ["key"], ("key", "gt", end), order=["key"], limit=1)
    ):
        lane = found[0][0][:LANE_LENGTH] if found[0][0].startswith(LANES) else ""
        if lane in lanes:
            break
        lanes[lane] = end = f"{lane}g" if lane else LANES
    share, order, ids = BATCH_ROWS // max(1, len(lanes)), ["due", "created"], set[str]()
    for lane, end in lanes.items():
        if sum(lane < each.key < end for each in oldest) < min(share, len(oldest)):
            own: list[Condition] = [*where, ("key", "gt", lane), ("key", "lt", end)]
            ids.update(
                x for (x,) in tables.select("starts", ["id"], *own, order=order, limit=share)
            )
    if not (ids := ids - {each.id for each in oldest}):
        return []
    # An earlier start of the same id may be in any lane, and must not be overtaken.
    is_chosen: Condition = ("id", "in", sorted(ids))
    return load_batch(tables, "starts", Start, *where, is_chosen, order=order, limit=BATCH_ROWS)[0]


def _count_with_starts(tables: Tables, messages: Sequence[Message]) -> int:
    """How many of the messages fit into a batch that must also have the starts of their runs."""
    sizes, ids = Counter[str](), sorted({each.id for each in messages})
    for workflow_id, size in tables.select("starts", ["id", SIZE], ("id", "in", ids)):
        sizes[workflow_id] += size
    return fitting((sizes.pop(each.id, 0) for each in messages), BATCH_BYTES)


def in_order(starts: Iterable[Start], messages: Iterable[Message]) -> list[list[Row]]:
    """Return the rows that each workflow id gets in one batch.

    A start comes before all messages, unless a cancellation was written before it. Only that
    comparison depends on the writers' clocks. A cancellation is alone in its sequence, so that its
    repetition can tell the run that it was meant for from a later one.
    """
    by_id: dict[str, list[Row]] = {}
    for message in messages:
        by_id.setdefault(message.id, []).append(message)
    for start in sorted(starts, key=lambda each: each.created):
        rows = by_id.setdefault(start.id, [])
        earlier = (
            index + 1
            for index, row in enumerate(rows)
            if isinstance(row, Start) or (_is_cancellation(row) and row.created < start.created)
        )
        rows.insert(max(earlier, default=0), start)
    return [
        rows[: next((index or 1 for index, row in enumerate(rows) if _is_cancellation(row)), None)]
        for rows in by_id.values()
    ]


def has_cancellation(tables: Tables, workflow_id: str) -> bool:
    """True if a cancellation of this workflow id is yet to be delivered."""
    where: list[Condition] = [("id", "exact", workflow_id), ("due", "lt", NEVER)]
    return tables.has("messages") and any(
        map(_is_cancellation, load(tables, "messages", Message, *where))
    )


def _is_cancellation(row: Row) -> bool:
    with suppress(fa.FlowactorError):  # its delivery reports a damaged row
        return isinstance(row, Message) and fa.Message.from_bytes(row.message).kind == "cancel"
    return False


def mark(tables: Tables, batch: Batch, now: float) -> None:
    """Note that the delivery of these rows begins. A negative ``due`` names the latest relay that
    has begun it, since two relays of one cluster may overlap.
    """
    tables.commit_durably()  # or a crash of the database could undo the transaction of a row
    rows = [row for sequence in batch.sequences for row in sequence]
    for table in sorted({row.table for row in rows}):
        keys = [row.key for row in rows if row.table == table]
        is_listed: Condition = ("key", "in", keys)
        is_new: list[Condition] = [("attempted", "exact", 0), ("due", "lte", now)]
        if tables.update(table, is_listed, *is_new, attempted=now, due=-now) < len(keys):
            tables.update(table, is_listed, ("attempted", "exact", 0), attempted=now)
            tables.update(table, is_listed, ("due", "lte", now), due=-now)


async def send(client: fa.Client, batch: Batch) -> list[Outcome]:
    """Deliver each sequence up to its first refusal, or for as long as the others can wait."""
    starts = [row for row, *later in batch.sequences if isinstance(row, Start) and not later]
    answers = await _start_together(client, starts)
    done = {row.key: Outcome(row) for row in starts if answers.get(row.key) == row.run_id}
    until = anyio.current_time() + _SEQUENCE_SECONDS

    async def send_sequence(rows: list[Row]) -> list[Outcome]:
        outcomes: list[Outcome] = []
        for row in rows:
            obstacle = next((each for each in outcomes if each.holds_up(row)), None)
            if obstacle or (outcomes and anyio.current_time() > until):
                is_refused = bool(obstacle and obstacle.is_refused)
                outcomes.append(Outcome(row, is_sent=False, is_refused=is_refused))
            else:
                outcomes.append(await _send(client, row, answers.get(row.key)))
        return outcomes

    rest = [rows for rows in batch.sequences if rows[0].key not in done]
    return [*done.values(), *chain(*await for_each(rest, send_sequence))]


async def _start_together(client: fa.Client, rows: Sequence[Start]) -> dict[str, _Answer]:
    """Send the rows that need no other request first, and return the answers by their keys."""
    calls = {}
    for row in () if is_tracing() else rows:
        if not (row.attempted or row.not_before or row.policies):
            with suppress(fa.FlowactorError):  # its own delivery reports a damaged row
                calls[row.key] = repeatable(row.decoded(), row.key), row.id
    return dict(zip(calls, await start_all(client, calls.values()), strict=True)) if calls else {}


def settle(tables: Tables, outcomes: Sequence[Outcome], began: float, now: float) -> None:
    """Delete the rows that were delivered, and update the others."""
    delivered = [each.row for each in outcomes if each.is_delivered]
    for table in sorted({row.table for row in delivered}):
        tables.delete(table, [row.key for row in delivered if row.table == table])
    for each in outcomes:
        row, values = each.row, dict[str, object]()
        is_it: Condition = ("key", "exact", row.key)
        if not (each.is_delivered or each.is_unknown):  # unless another relay has tried it too
            is_only: list[Condition] = [("attempted", "exact", began), ("due", "exact", -began)]
            tables.update(row.table, is_it, *is_only, attempted=0)
        if each.error:
            values = {"error": each.error, "due": each.due}
        if each.is_refused and isinstance(row, Message) and not row.refused:
            values["refused"] = now
        if values:
            tables.update(row.table, is_it, **values)


async def _send(client: fa.Client, row: Row, answer: _Answer | None) -> Outcome:
    try:
        with fa.context(dict.fromkeys(fa.current_context())):  # only the row's own context
            if isinstance(row, Message):
                await _send_message(client, row)
            elif not row.attempted or await _should_repeat(client, row):
                await _send_start(client, row, answer)
    except fa.FlowactorError as error:  # one row must not hold up other runs
        kind = "Refused" if isinstance(error, _DoubtError) else type(error).__name__
        reason, due = f"{kind}: {error}", _next_attempt(row, error, system.now())
        fa.logger.warning(
            "the outbox could not %s %r, and %s: %s",
            "start" if isinstance(row, Start) else "deliver a message to",
            row.id,
            "has given up" if due == NEVER else "will retry",
            reason,
        )
        is_refused = isinstance(row, Message) and _may_last(error)
        return Outcome(
            row,
            reason.replace("\0", "")[:_ERROR_LENGTH_MAX],
            due,
            is_unknown=error.outcome_unknown,
            is_refused=is_refused,
            is_taken=isinstance(row, Start) and isinstance(error, fa.AlreadyExists),
        )
    return Outcome(row)


def _may_last(error: fa.FlowactorError) -> bool:
    """False for an outage, which never makes the relay give up."""
    return isinstance(error, fa.CallerError | MalformedDataError | _DoubtError)


def _next_attempt(row: Row, error: fa.FlowactorError, now: float) -> float:
    seconds = now - (row.created if isinstance(row, Start) else row.refused or now)
    if isinstance(row, Message) and _may_last(error):
        # A cancellation must not wait for a run: that would be a later one with the same id.
        # After a restore, though, its run is known to come.
        is_missed = _is_cancellation(row) and not row.patience
        is_final = isinstance(error, fa.AlreadyClosed | _DoubtError)
        if is_missed or is_final or seconds > PATIENCE_SECONDS + row.patience:
            return NEVER
    return now + min(max(seconds / 4, RETRY_SECONDS_MIN), RETRY_SECONDS_MAX)


async def _send_start(client: fa.Client, row: Start, answer: _Answer | None) -> None:
    """The cluster remembers its reply to a start with policies, so such a row looks for an obstacle
    first. Other rows look only if they did not create a run, which is rare. A row with an
    ``answer`` has been sent already.
    """
    if row.policies and (run := await _find(client, row.id)) and (error := row.obstacle(run)):
        refusal: fa.AlreadyExists | None = error
    else:
        try:
            if isinstance(answer, fa.FlowactorError):
                raise answer
            run_id = answer or (await row.send(client)).run_id
        except fa.AlreadyExists as conflict:
            refusal = conflict
        else:
            if row.policies or run_id == row.run_id:
                return
            run = await _find(client, row.id, run_id)
            refusal = row.obstacle(run) if run else None
    if refusal and not await _find(client, row.id, row.run_id):  # its run may have been replaced
        raise refusal


async def _find(client: fa.Client, workflow_id: str, run_id: str = "") -> RunView | None:
    try:
        return await client.get_handle(workflow_id, run_id or None).describe()
    except fa.NotFound:
        return None


async def _send_message(client: fa.Client, row: Message) -> None:
    message = fa.Message.from_bytes(row.message)
    if message.kind == "cancel":
        if (
            row.attempted
            and (await client.get_handle(row.id).describe()).started_ns
            > (row.attempted + RETRY_SECONDS_MAX) * 1e9
        ):
            raise _DoubtError(f"the run {row.id!r} began after an earlier delivery. {_ADVICE}")
        with suppress(fa.AlreadyClosed):  # there is nothing left to cancel
            await deliver(client, message, row.key, insist=bool(row.patience or row.refused))
    elif message.kind == "signal" and 0 < row.attempted < system.now() - _SIGNAL_ID_SECONDS:
        raise _DoubtError(
            "an earlier delivery was interrupted too long ago to tell whether the signal arrived."
            f" {_ADVICE}"
        )
    else:
        await deliver(client, message, row.key)


async def _should_repeat(client: fa.Client, row: Start) -> bool:
    """Decide about a row whose earlier start has an unknown outcome. False if it has succeeded.

    Raises:
        Refused: there is no run, but there may have been one that has expired.
    """
    if row.policies:  # the run that has the id now may be a later one, which it would replace
        if system.now() - row.attempted < _SIGNAL_ID_SECONDS:
            return True
        if await _find(client, row.id, row.run_id):
            return False
        raise fa.Refused(
            f"an earlier start of {row.id!r} was interrupted too long ago to tell whether it"
            " arrived. If it did, delete this row of the outbox. Otherwise, set the row's column"
            " 'attempted' to 0"
        )
    if run := await _find(client, row.id):
        may_expire_first = 0 < run.expires_ns / 1e9 < system.now() + RETRY_SECONDS_MAX
        return not (may_expire_first and run.started_ns / 1e9 >= row.attempted)
    if system.now() - row.attempted < _RETENTION_SECONDS_MIN:
        return True
    retention = await _retention_of(client, row)
    if system.now() - max(row.attempted, row.not_before) >= retention:
        raise fa.Refused(
            f"an earlier start of {row.id!r} was interrupted, and its run may have finished and"
            f" been deleted since, because its retention is {retention:g} s. If it has run, delete"
            " this row of the outbox. Otherwise, set the row's column 'attempted' to 0"
        )
    return True


async def _retention_of(client: fa.Client, row: Start) -> float:
    """The shorter retention period that the row's run gets. Only the cluster knows the defaults of
    the nodes, so this creates a run of the same call, and deletes it before it begins.
    """
    call, probe_id = row.decoded(), f"outbox-probe-{row.key}"
    probe = await client.start(call, id=probe_id, delay=_PROBE_DELAY_SECONDS)
    filing = (await probe.describe()).filing
    await probe.terminate("the outbox has only looked up the retention period")
    await probe.delete()
    keep = filing and filing.keep
    spans_ns = (keep.completed_ns, keep.failed_ns) if keep else ()
    return min((span_ns / 1e9 for span_ns in spans_ns if span_ns), default=math.inf)


async def for_each(items: Sequence[T], function: Callable[[T], Awaitable[R]]) -> list[R]:
    """Call the function for all items concurrently, so that their requests share commits."""
    results: dict[int, R] = {}

    async def call(index: int) -> None:
        results[index] = await function(items[index])

    async with anyio.create_task_group() as tasks:
        for index in range(len(items)):
            tasks.start_soon(call, index)
    return [results[index] for index in range(len(items))]
