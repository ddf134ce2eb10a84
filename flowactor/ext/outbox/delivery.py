"""Delivers the rows of the outbox exactly once, in the order that ``ordering`` has chosen.

A batch goes through ``arrange``, ``mark_attempted``, ``send`` and ``settle``, in that order. Each
row has a ``RowTurn`` in the batch, and belongs to one or two *chains* whose rows must stay in
order: its workflow id, and its line.

The relay may die after it has delivered a row and before it has removed it. Repeating it is
harmless for a limited time: a start is recognized for as long as its run is retained, and a signal
or a cancellation for at least a day. So the relay first notes the time in the row, and never
repeats a delivery that the cluster may have forgotten.

The *remedy* of a refused row is a later start of the same workflow id that takes its place.

A row is started like ``client.start``, except that it does not attach to a cancelled run unless its
policy says so. Like any other conflict, that leaves the row in the table with an error.

A row that is too old to repeat stays with an error, and an operator decides. A cluster that
remembered the ids of deleted runs for longer would need a time limit as well.

To learn the retention period of a call that has none of its own, the relay creates a delayed run of
the same call, ``outbox-probe-KEY``, and deletes it before it begins.

**A change must preserve** these rules (``tests/ext/outbox/test_model.py``):

- A row is deleted only after the cluster has accepted it.
- Every repetition uses the row's key. The cluster recognizes a message by it, and ``row.run_id``,
  the id of the run that a start would create, is derived from it.
- ``attempted`` is cleared only if no relay can have delivered the row.
"""

import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar

import anyio
from attrs import evolve, frozen

import flowactor as fa
from flowactor.errors import MalformedDataError
from flowactor.ext import system
from flowactor.ext.outbox import ordering
from flowactor.ext.outbox.encryption import Encryption
from flowactor.ext.outbox.ordering import Chain, DeliveryBatch, RowTurn
from flowactor.ext.outbox.rows import CONFLICT, CleanupError, Message, Row, Start
from flowactor.ext.outbox.searches import Pending, by_id
from flowactor.ext.outbox.tables import NEVER, STILL_WAITS, UNINDEXED, Condition, Table, Tables
from flowactor.extending import (
    RunView,
    SlotFrozenError,
    deliver,
    is_sealed,
    is_tracing,
    repeatable,
    start_all,
)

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
CLEANUP_SECONDS: Final = 10
"""For how long a start that replaces any run waits behind a start that waits for a cleanup."""
_FROZEN_RETRY_SECONDS: Final = 0.1
"""After this long, a row is tried again whose run was moving to another group."""
_LOOK_UP_SECONDS: Final = 1
"""How long a batch waits for the limits of a queue, whose actor may have no owner."""
_ERROR_LENGTH_MAX: Final = 4000
"""Even with escapes, the text fits into a column of MySQL's type TEXT."""
_SEQUENCE_SECONDS: Final = 1
"""For how long a batch sends the rows of one id or line, each of which takes a commit."""
_SIGNAL_ID_SECONDS: Final = 23 * 3600
"""How long the cluster surely remembers a signal, less a margin for its clocks. Ids last longer
since level 13, but a row does not show at which level it was first delivered.
"""
_RETENTION_SECONDS_MIN: Final = 1
"""The shortest retention period that the cluster accepts."""
_ADVICE: Final = (
    "To deliver the message, set the columns 'attempted' and 'due' of its row to 0. Otherwise,"
    " delete the row"
)
_PROBE_DELAY_SECONDS: Final = 1e9
"""About 30 years: the run that ``_retention_of`` creates must never begin."""


class _DoubtError(fa.Refused):
    """Only an operator can tell whether a row should be delivered."""


@frozen
class TurnOutcome:
    """The outcome of a turn.

    Attributes:
        is_sent: False if the row stays because of an earlier row, or because its run is frozen.
        error: why it was refused.
        due: when to try again, or 0 for the next batch.
        is_refused: it, or an earlier row of its id, was refused for a reason that may last.
        leaves_line: it stays in the outbox, but later starts of its line need not wait for it.
        remedy: the later start that takes its place.
        awaits_cleanup: it is a start, and the run that has its id is being cancelled.
    """

    turn: RowTurn
    is_sent: bool = True
    error: fa.FlowactorError | None = None
    due: float = 0.0
    is_refused: bool = False
    leaves_line: bool = False
    remedy: Start | None = None
    awaits_cleanup: bool = False

    @property
    def is_delivered(self) -> bool:
        """True if the cluster has accepted the row."""
        return self.is_sent and self.error is None


async def arrange(client: fa.Client, rows: Sequence[Pending], unordered: set[str]) -> DeliveryBatch:
    """Ask the cluster what the order of these rows depends on, and plan their batch. This updates
    ``unordered``, the lines whose order does not matter.
    """

    async def holder_of(workflow_id: str) -> ordering.Holder:
        try:
            return await _find(client, workflow_id)
        except fa.FlowactorError as error:
            return error

    async def look_up(line: str) -> None:
        with anyio.move_on_after(_LOOK_UP_SECONDS), suppress(fa.FlowactorError):
            view = await client.queues.describe(queues[line])
            if view.queue.concurrency == 1:
                unordered.discard(line)
            else:
                unordered.add(line)

    ids = ordering.ids_to_look_up(rows)
    queues = ordering.queues_to_look_up(rows)
    await for_each(list(queues), look_up)
    holders = dict(zip(ids, await for_each(ids, holder_of), strict=True))
    return ordering.plan(rows, holders, unordered)


def arrange_alone(rows: Sequence[Pending], unordered: set[str]) -> DeliveryBatch | None:
    """Like ``arrange``, but return None if the order depends on anything in the cluster."""
    if ordering.ids_to_look_up(rows) or ordering.queues_to_look_up(rows):
        return None
    return ordering.plan(rows, {}, unordered)


def is_repeatable_for(batch: DeliveryBatch, seconds: float) -> bool:
    """True if the cluster can tell for this long whether each row has arrived. That holds for a
    start without policies whose run is retained for long enough, such as a Django task.
    """
    for turn in batch.turns:
        call = turn.pending.call
        if not isinstance(turn.row, Start) or turn.row.policies or call is None:
            return False
        # ``filing.keep`` is the call's own retention. Without it, only the nodes know the period.
        if not (call.filing and call.filing.keep) or _shortest_seconds(call.filing.keep) < seconds:
            return False
    return True


def mark_attempted(tables: Tables, batch: DeliveryBatch, now: float) -> bool:
    """Note that the delivery of these rows begins. A negative ``due`` names the latest relay that
    has begun it, since two relays of one cluster may overlap.

    The commit of this transaction is durable, and with it the commits that have written the rows.
    Otherwise a run could start although a crash of the database undoes its row.

    Returns False if the batch is outdated, because a row has been deleted or given up since.
    """
    rows = batch.rows
    is_current = True
    for table in sorted({row.table for row in rows}):
        keys = [row.key for row in rows if row.table == table]
        where: list[Condition] = [("key", "in", keys), STILL_WAITS]
        is_new: Condition = ("attempted", "exact", 0)
        if tables.update(table, *where, is_new, attempted=now, due=-now) < len(keys):
            # Some rows were attempted before and keep that time, or they are no longer waiting.
            tables.update(table, *where, due=-now)
            is_current &= tables.count(table, *where) == len(keys)
    return is_current


async def send(client: fa.Client, batch: DeliveryBatch) -> list[TurnOutcome]:
    """Deliver each row after its predecessors. A long chain stops after ``_SEQUENCE_SECONDS``, so
    that it does not delay the next batch.
    """
    return _with_postponements(await _Sending(client, batch).run())


class _Sending:
    """The delivery of one batch. Each row has a task, which waits for the previous row of its
    chains.

    Attributes:
        _obstacles: for each chain, the first row that was not delivered. It blocks the later ones.
        _undeployed: for each chain, the workflow types and queues that the cluster turned out to
            lack.
        _advanced: the chains in which a row was delivered. They stop once ``_until`` has passed.
    """

    def __init__(self, client: fa.Client, batch: DeliveryBatch) -> None:
        self._client: Final = client
        self._turns: Final = batch.turns
        self._by_id: Final = by_id(turn.pending for turn in batch.turns)
        self._obstacles: Final[dict[Chain, TurnOutcome]] = {}
        self._undeployed: Final = defaultdict[Chain, dict[object, fa.FlowactorError]](dict)
        self._advanced: Final[set[Chain]] = set()
        self._until = math.inf

    async def run(self) -> list[TurnOutcome]:
        """Send the batch, and return an outcome for each turn.

        Simple starts without predecessors are sent together first, and are done if they have
        created their own runs. Every other row gets a task.
        """
        last_in_chain = dict[Chain, Pending]()
        predecessors = dict[Pending, list[Pending]]()
        for turn in self._turns:
            predecessors[turn.pending] = [
                last_in_chain[chain] for chain in turn.chains if chain in last_in_chain
            ]
            last_in_chain.update(dict.fromkeys(turn.chains, turn.pending))
        unblocked = [turn for turn in self._turns if not predecessors[turn.pending]]
        answers = await _start_together(self._client, unblocked)
        outcomes = {
            turn.pending: self._note(TurnOutcome(turn))
            for turn in unblocked
            if isinstance(turn.row, Start) and answers.get(turn.row.key) == turn.row.run_id
        }
        remaining = [turn for turn in self._turns if turn.pending not in outcomes]
        ended = {turn.pending: anyio.Event() for turn in remaining}
        self._until = anyio.current_time() + _SEQUENCE_SECONDS

        async def take(turn: RowTurn) -> None:
            for earlier in predecessors[turn.pending]:
                if earlier not in outcomes:
                    await ended[earlier].wait()
            outcome = await self._take(turn, answers.get(turn.pending.key))
            outcomes[turn.pending] = self._note(outcome)
            ended[turn.pending].set()

        await for_each(remaining, take)
        return [outcomes[turn.pending] for turn in self._turns]

    def _note(self, outcome: TurnOutcome) -> TurnOutcome:
        """Record whether the row has advanced or blocked its chains, and return ``outcome``."""
        chains = outcome.turn.chains
        if outcome.is_delivered:
            self._advanced.update(chains)
        else:
            # A row that leaves its line blocks only its first chain, the workflow id.
            for chain in chains[:1] if outcome.leaves_line else chains:
                self._obstacles.setdefault(chain, outcome)
        return outcome

    async def _take(self, turn: RowTurn, answer: _Answer | None) -> TurnOutcome:
        """Send one row, unless an earlier row blocks it or its chain has used up its time."""
        id_chain = turn.chains[0]
        line_chain = turn.chains[-1]  # the same as ``id_chain`` if the row has no ordered line
        if obstacle := self._obstacles.get(id_chain):
            self._note_undeployed(turn, obstacle.turn.pending.call, obstacle.error)
            is_refused = obstacle.is_refused and obstacle.turn.pending.table == "messages"
            leaves_line = obstacle.leaves_line
            return TurnOutcome(turn, is_sent=False, is_refused=is_refused, leaves_line=leaves_line)
        is_late = anyio.current_time() > self._until and not self._advanced.isdisjoint(turn.chains)
        # The plan leaves ``turn.row`` empty for a row that must wait for a later batch, and sets
        # ``turn.error`` for a row that fails without being sent.
        if turn.row is None or is_late or line_chain in self._obstacles:
            return TurnOutcome(turn, is_sent=False)
        error = turn.error or await self._send_in_line(turn, turn.row, answer)
        if isinstance(error, SlotFrozenError) and not error.outcome_unknown:
            # This is routine, so the row gets no error, and nothing is logged.
            return TurnOutcome(turn, is_sent=False, due=system.now() + _FROZEN_RETRY_SECONDS)
        return TurnOutcome(turn) if error is None else await self._refused(turn, turn.row, error)

    async def _send_in_line(
        self, turn: RowTurn, row: Row, answer: _Answer | None
    ) -> fa.FlowactorError | None:
        """Send a row, and return its error, if any.

        If an earlier start of the line was refused because the same workflow type or queue is
        missing, return that error without sending. Otherwise a deploy between the two requests
        would reverse their order.
        """
        call = turn.pending.call
        undeployed = self._undeployed[turn.chains[-1]]
        for part, earlier in undeployed.items():
            if call and ordering.missing_part(earlier, call) == part:
                return earlier
        error = await _send(self._client, row, answer)
        self._note_undeployed(turn, call, error)
        return error

    def _note_undeployed(
        self, turn: RowTurn, call: fa.Call | None, error: fa.FlowactorError | None
    ) -> None:
        if call and isinstance(error, fa.UnknownWorkflowType | fa.NotFound):
            self._undeployed[turn.chains[-1]][ordering.missing_part(error, call)] = error

    async def _refused(self, turn: RowTurn, row: Row, error: fa.FlowactorError) -> TurnOutcome:
        """Decide when to retry a refused row, and whether a later row resolves or replaces it."""
        due = _next_attempt(row, error, system.now())
        fa.logger.warning(
            "the outbox could not %s %r, and %s: %s",
            "start" if isinstance(row, Start) else "deliver a message to",
            row.id,
            "has given up" if due == NEVER else "will retry",
            _text_of(error),
        )
        outcome = TurnOutcome(turn, error=error, due=due, is_refused=_may_last(error))
        rows_of_id = self._by_id[row.id]
        later = rows_of_id[rows_of_id.index(turn.pending) + 1 :]
        if due == NEVER or not outcome.is_refused:
            return outcome
        if ordering.must_read_more(turn.pending, later):
            return evolve(outcome, due=system.now())
        remedy = None
        is_id_taken = isinstance(row, Start) and _text_of(error).startswith(CONFLICT)
        # A later row can help only if it is a start, or if it cancels the run that has the id.
        if any(is_id_taken or each.table == "starts" for each in later):
            try:
                holder = await _find(self._client, row.id)
            except fa.FlowactorError:
                return outcome  # the next attempt looks again
            if is_id_taken and ordering.freeing_cancellation(turn.pending, holder, later):
                return evolve(outcome, due=system.now())  # the next batch begins with that
            if is_id_taken and ordering.is_conflict_over(turn.pending, holder):
                return outcome
            remedy = ordering.remedy_for(turn.pending, error, holder, later)
        awaits_cleanup = isinstance(error, CleanupError)
        leaves_line = not (remedy or awaits_cleanup)
        return evolve(
            outcome, leaves_line=leaves_line, remedy=remedy, awaits_cleanup=awaits_cleanup
        )


def _with_postponements(outcomes: list[TurnOutcome]) -> list[TurnOutcome]:
    """Let the starts that are stuck behind a refused row wait for its next attempt. Otherwise they
    would fill every batch. ``reading`` skips such messages by their workflow id.
    """
    dues = dict[Chain, float]()  # the next attempt of the row that blocks each chain
    moving = set[Chain]()  # the chains that the next batch can continue immediately
    result = list[TurnOutcome]()
    for each in outcomes:
        chains = each.turn.chains
        due = each.due
        is_given_up = due == NEVER or (each.remedy and not each.awaits_cleanup)
        follows_progress = not each.is_sent and not moving.isdisjoint(chains)
        if each.is_delivered or is_given_up or follows_progress:
            moving.update(chains)
        else:
            due = due or max(dues.get(chain, 0.0) for chain in chains)
            if due:
                dues.update(dict.fromkeys(chains, due))
        is_postponed = due != each.due and each.turn.pending.table == "starts"
        result.append(evolve(each, due=due) if is_postponed else each)
    return result


async def _start_together(client: fa.Client, turns: Sequence[RowTurn]) -> dict[str, _Answer]:
    """Send the starts that need no other request first, and return the answers by their keys."""
    if is_tracing():  # ``start_all`` creates no spans
        return {}
    calls = {}
    for turn in turns:
        row = turn.row
        call = turn.pending.call
        if not isinstance(row, Start) or call is None or turn.error:
            continue
        if not (row.attempted or row.not_before or row.policies):
            calls[row.key] = repeatable(call, row.key), row.id
    return dict(zip(calls, await start_all(client, calls.values()), strict=True)) if calls else {}


def settle(tables: Tables, outcomes: Sequence[TurnOutcome], began: float, now: float) -> None:
    """Delete the rows that were delivered, and update the others."""
    for table in (Message.table, Start.table):
        by_key = {x.turn.pending.key: x for x in outcomes if x.turn.pending.table == table}
        if delivered := [key for key, each in by_key.items() if each.is_delivered]:
            tables.delete(table, delivered)
        undelivered = {key: each for key, each in by_key.items() if not each.is_delivered}
        _update_remaining(tables, table, undelivered, began, now)
    for each in outcomes:
        # A start that waits for a cancelled run to end gets ``CLEANUP_SECONDS`` before it is
        # replaced.
        if each.remedy and not (each.awaits_cleanup and _is_recent(tables, each.remedy, now)):
            _give_up(tables, each)


def refused_ids(outcomes: Sequence[TurnOutcome]) -> set[str]:
    """The workflow ids that have a row which the cluster has refused."""
    return {each.turn.pending.id for each in outcomes if each.error and each.is_refused}


def _update_remaining(
    tables: Tables, table: Table, left: dict[str, TurnOutcome], began: float, now: float
) -> None:
    """Store the errors and retry times of the undelivered rows, which ``left`` has by key.
    ``began`` is the time with which ``mark_attempted`` has marked this batch.
    """
    # These rows certainly did not arrive. Clear their mark, unless another batch has also attempted
    # them.
    if certain := [key for key, x in left.items() if not (x.error and x.error.outcome_unknown)]:
        is_only_attempt: list[Condition] = [
            ("attempted", "exact", began),
            (f"{UNINDEXED}due", "exact", -began),
        ]
        tables.update(table, ("key", "in", certain), *is_only_attempt, attempted=0)
    # ``PATIENCE_SECONDS`` counts from a message's first refusal.
    if table == "messages" and (refused := [key for key, x in left.items() if x.is_refused]):
        tables.update(table, ("key", "in", refused), ("refused", "exact", 0), refused=now)
    postponed = defaultdict[float, list[str]](list)
    for key, each in left.items():
        if each.error:
            error = _text_of(each.error)
            tables.update(table, ("key", "exact", key), STILL_WAITS, error=error, due=each.due)
        elif each.due:
            postponed[each.due].append(key)
    for due, keys in postponed.items():
        tables.update(table, ("key", "in", keys), STILL_WAITS, due=due)


def _is_recent(tables: Tables, start: Start, now: float) -> bool:
    """True if the start is new, or a cancellation of its id may just have arrived."""
    since = now - CLEANUP_SECONDS
    # The journal lists the delivered rows.
    where: list[Condition] = [("at", "gt", since), ("id", "exact", start.id)]
    return start.created > since or (tables.has("journal") and tables.count("journal", *where) > 0)


def _give_up(tables: Tables, refused: TurnOutcome) -> None:
    """Give up a row that has a remedy. For a start, also give up the messages to its run."""
    row = refused.turn.row
    error = refused.error
    assert row is not None
    assert error is not None
    text = f"Given up for a later start of this id, so you can delete this row. {_text_of(error)}"
    if not tables.update(row.table, ("key", "exact", row.key), STILL_WAITS, error=text, due=NEVER):
        return  # another relay has dealt with it
    if isinstance(row, Message) or not tables.has("messages"):
        return
    later: list[Condition] = [("id", "exact", row.id), ("created", "gt", row.created), STILL_WAITS]
    text = "Given up together with the start of its run, so you can delete this row"
    # The messages up to the next start of this id were meant for the run that will never exist.
    for (until,) in tables.select("starts", ["created"], *later, order=["created"], limit=1):
        for (key,) in tables.select("messages", ["key"], *later, ("created", "lt", until)):
            tables.update("messages", ("key", "exact", key), error=text, due=NEVER)


async def _send(client: fa.Client, row: Row, answer: _Answer | None) -> fa.FlowactorError | None:
    """Deliver one row, and return its error instead of raising it. ``answer`` is the reply if
    ``_start_together`` has already sent the row.
    """
    try:
        if is_sealed(row.payload):
            raise Encryption.of_step().obstacle(row)
        with fa.context(dict.fromkeys(fa.current_context())):  # only the row's own context
            if isinstance(row, Message):
                await _send_message(client, row)
            elif not row.attempted or await _should_repeat(client, row):
                await _send_start(client, row, answer)
    except fa.FlowactorError as error:  # one row must not hold up other runs
        return error
    return None


def _text_of(error: fa.FlowactorError) -> str:
    """The value of the column ``error``. It names only public classes."""
    kind = (
        type(error).__bases__[0] if isinstance(error, _DoubtError | CleanupError) else type(error)
    )
    return f"{kind.__name__}: {error}".replace("\0", "")[:_ERROR_LENGTH_MAX]


def _may_last(error: fa.FlowactorError) -> bool:
    """True if the error is about the row itself. False for an outage, which is always retried."""
    return isinstance(error, fa.CallerError | MalformedDataError | _DoubtError)


def _next_attempt(row: Row, error: fa.FlowactorError, now: float) -> float:
    """The time at which to retry a refused row, or ``NEVER`` to give up."""
    waiting_since = row.created if isinstance(row, Start) else (row.refused or now)
    seconds = now - waiting_since
    if isinstance(row, Message) and _may_last(error):
        # A cancellation must not wait for a run: that would be a later one with the same id.
        # After a restore, though, its run is known to come.
        # Such a row has ``patience``: extra seconds for which it is retried.
        is_missed = row.is_cancellation and not row.patience
        is_final = isinstance(error, fa.AlreadyClosed | _DoubtError)
        if is_missed or is_final or seconds > PATIENCE_SECONDS + row.patience:
            return NEVER
    return now + min(max(seconds / 4, RETRY_SECONDS_MIN), RETRY_SECONDS_MAX)


async def _send_start(client: fa.Client, row: Start, answer: _Answer | None) -> None:
    """Start a run, and raise if the start would only attach to a cancelled run
    (``Start.obstacle``).

    The cluster remembers its reply to a start with policies, so such a row must check before it is
    sent. Other rows check only if they did not create a run, which is rare. A row with an
    ``answer`` has been sent already.
    """
    run = await _find(client, row.id) if row.policies else None
    refusal = row.obstacle(run) if run else None
    if refusal is None:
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
    # An earlier delivery of this row may have created a run that has been replaced since.
    if refusal and not await _find(client, row.id, row.run_id):
        raise refusal


async def _find(client: fa.Client, workflow_id: str, run_id: str = "") -> RunView | None:
    try:
        return await client.get_handle(workflow_id, run_id or None).describe()
    except fa.NotFound:
        return None


async def _send_message(client: fa.Client, row: Message) -> None:
    """Deliver a message. Raise ``_DoubtError`` if an earlier attempt is unsafe to repeat."""
    message = fa.Message.from_bytes(row.message)
    if message.kind == "cancel":
        if row.attempted and _may_be_later(await client.get_handle(row.id).describe(), row):
            raise _DoubtError(
                f"the run {row.id!r} may have begun after an earlier delivery. {_ADVICE}"
            )
        with suppress(fa.AlreadyClosed):  # there is nothing left to cancel
            # Without ``insist``, a cancellation that once found no run keeps getting ``NotFound``.
            await deliver(client, message, row.key, insist=bool(row.patience or row.refused))
    elif message.kind == "signal" and 0 < row.attempted < system.now() - _SIGNAL_ID_SECONDS:
        raise _DoubtError(
            "an earlier delivery was interrupted too long ago to tell whether the signal arrived."
            f" {_ADVICE}"
        )
    else:
        await deliver(client, message, row.key)


def _may_be_later(run: RunView, row: Message) -> bool:
    """True if the run may have started after the first attempt to deliver this cancellation.

    The relay's clock and the cluster's may differ, so the comparison has a margin. Usually a close
    call counts as the original run, because the cluster would recognize the duplicate. Once the
    cluster has forgotten the first delivery, a close call counts as a later run if that run could
    still be cancelled.
    """
    is_forgotten = row.attempted < system.now() - _SIGNAL_ID_SECONDS
    is_at_risk = is_forgotten and run.status.is_open and not run.cancel_requested
    margin = -RETRY_SECONDS_MAX if is_at_risk else RETRY_SECONDS_MAX
    return run.started_ns > (row.attempted + margin) * 1e9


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
        raise _DoubtError(
            f"an earlier start of {row.id!r} was interrupted too long ago to tell whether it"
            " arrived. If it did, delete this row of the outbox. Otherwise, set the row's column"
            " 'attempted' to 0"
        )
    if run := await _find(client, row.id):
        # Repeating only attaches to this run. But if the earlier attempt has created it, and it
        # expires before the request arrives, the work would run twice.
        may_expire_first = 0 < run.expires_ns / 1e9 < system.now() + RETRY_SECONDS_MAX
        return not (may_expire_first and run.started_ns / 1e9 >= row.attempted)
    if system.now() - row.attempted < _RETENTION_SECONDS_MIN:
        return True
    retention = await _retention_of(client, row)
    if system.now() - max(row.attempted, row.not_before) >= retention:
        raise _DoubtError(
            f"an earlier start of {row.id!r} was interrupted, and its run may have finished and"
            f" been deleted since, because its retention is {retention:g} s. If it has run, delete"
            " this row of the outbox. Otherwise, set the row's column 'attempted' to 0"
        )
    return True


async def _retention_of(client: fa.Client, row: Start) -> float:
    """The shorter retention period that the row's run gets. Only the cluster knows the defaults of
    the nodes, so unless the call has its own retention, this creates a run of the same call, and
    deletes it before it begins.
    """
    call = row.decoded()
    if call.filing and call.filing.keep:
        return _shortest_seconds(call.filing.keep)
    probe_id = f"outbox-probe-{row.key}"
    probe = await client.start(call, id=probe_id, delay=_PROBE_DELAY_SECONDS)
    filing = (await probe.describe()).filing
    await probe.terminate("the outbox has only looked up the retention period")
    await probe.delete()
    return _shortest_seconds(filing.keep) if filing and filing.keep else math.inf


def _shortest_seconds(retention: Any) -> float:
    """The shorter period of an encoded retention, in which 0 means forever."""
    spans_ns = (retention.completed_ns, retention.failed_ns)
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
