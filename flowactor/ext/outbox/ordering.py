"""Decides in which order the rows of a batch are delivered. Nothing here does any I/O.

**The rule.** Rows that share a workflow id or a line (see ``keys``) take effect as if they had been
delivered one at a time, in the order in which they were written. So a row is sent only after the
cluster has answered for its predecessors. All other rows are sent concurrently, and share commits.
Starts without a key form a line only in a queue with a concurrency of 1.

**A row does not block its own remedy.** Suppose that a start is refused because an old run still
has its id, and the next row cancels that run. In strict order, the cancellation would wait behind
the start forever. So the rule has three exceptions:

- Messages for an id without a run wait for its first start.
- A cancellation passes a start that was refused because the id has an open run.
- A refused row is given up if a later start takes its place (``remedy_for``). This is committed
  before the later start is sent, so no crash can make the two change places.

**Rejected alternative.** Sending a whole line at once would need the queue to sort its arrivals,
because the runs are in different groups, and any one request may be retried or refused. The queue
would have to wait for gaps that a dead relay may never fill.

**What a change must preserve.** Any prefix of a batch may be delivered twice. A row that cannot be
sent still gets a turn, so that it holds back the later rows of its chains. See
``tests/ext/outbox/test_model.py``.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from attrs import frozen

import flowactor as fa
from flowactor.errors import MalformedDataError
from flowactor.ext.outbox.candidates import Busy
from flowactor.ext.outbox.rows import Message, Row, Start
from flowactor.ext.outbox.searches import Pending, by_id
from flowactor.extending import RunView

Holder = RunView | fa.FlowactorError | None
"""The run that has a workflow id, if any, or the reason why that is unknown."""
Chain = tuple[str, str]
"""Names a workflow id or a line. The rows of a chain are delivered one after another."""


@frozen
class RowTurn:
    """The position of a row in a batch.

    Attributes:
        chains: its workflow id, followed by its line if the order of that line matters.
        row: None if it has to wait for a later batch.
        error: it fails with this error without being sent.
    """

    pending: Pending
    chains: tuple[Chain, ...]
    row: Row | None
    error: fa.FlowactorError | None = None


@frozen
class DeliveryBatch:
    """The rows to deliver next, in order."""

    turns: Sequence[RowTurn]

    @property
    def rows(self) -> list[Row]:
        """The rows that may be sent."""
        return [turn.row for turn in self.turns if turn.row]

    def busy(self, before: Busy, rows_max: int) -> Busy:
        """Add the workflow ids and the lines that have more than this many rows."""
        counts = Counter(chain for turn in self.turns for chain in turn.chains)
        chains = [chain for chain, count in counts.items() if count > rows_max]
        return Busy(
            before.ids.union(name for kind, name in chains if kind == "id"),
            before.lines.union(name for kind, name in chains if kind == "line"),
        )


def ids_to_look_up(rows: Sequence[Pending]) -> list[str]:
    """The workflow ids whose order depends on the run that has the id now."""
    return [
        name
        for name, (first, *later) in by_id(rows).items()
        if (first.table == "messages" and any(each.table == "starts" for each in later))
        or (first.has_conflict and any(map(_is_cancellation, later)))
    ]


def queues_to_look_up(rows: Sequence[Pending]) -> dict[str, str]:
    """The queue of each line that has several starts and no key."""
    counts = Counter(each.line for each in rows)
    return {
        each.line: place.queue
        for each in rows
        if each.call and (place := each.call.place) and not place.key and counts[each.line] > 1
    }


def plan(
    rows: Sequence[Pending], holders: Mapping[str, Holder], unordered: Collection[str]
) -> DeliveryBatch:
    """Arrange the result of ``reading.read_batch``.

    Args:
        rows: in the order in which they were written.
        holders: the answers for ``ids_to_look_up``.
        unordered: the lines whose order does not matter.
    """
    # The sort key of each row. Adding or subtracting 0.5 moves a row right next to another one.
    positions = {each: float(index) for index, each in enumerate(rows)}
    sendable = set[Pending]()
    for workflow_id, rows_of_id in by_id(rows).items():
        first_start = None
        if workflow_id in holders:
            first_start = _reorder(rows_of_id, holders[workflow_id], positions)
        # The rows of an id can be sent up to the first one that needs a new batch, or whose payload
        # or predecessors have not been read.
        earlier: list[Pending] = []
        for each in sorted(rows_of_id, key=positions.__getitem__):
            unread = each.unread
            if each.line in unordered:
                unread = unread - {"line"}
            if each is first_start:  # it passes earlier messages anyway
                unread = unread - {"messages"}
            if unread or each.row is None or _needs_new_batch(earlier, each):
                break
            earlier.append(each)
        sendable.update(earlier)

    def turn_of(each: Pending) -> RowTurn:
        line = [("line", each.line)] if each.line and each.line not in unordered else []
        holder = holders.get(each.id)
        error = holder if isinstance(holder, fa.FlowactorError) else None
        return RowTurn(
            each, (("id", each.id), *line), each.row if each in sendable else None, error
        )

    return DeliveryBatch([turn_of(each) for each in sorted(rows, key=positions.__getitem__)])


def _reorder(
    rows: list[Pending], holder: Holder, positions: dict[Pending, float]
) -> Pending | None:
    """Move a cancellation ahead of a refused start, or messages behind the id's first start.

    ``rows`` belong to one workflow id, and are moved by changing their ``positions``. Returns the
    first start if the messages have to wait for it.
    """
    first = rows[0]
    if first.has_conflict:
        if freeing := freeing_cancellation(first, holder, rows[1:]):
            positions[freeing] = positions[first] - 0.5
        return None
    if holder is not None:
        return None
    # ``ids_to_look_up`` has made sure that there is a start.
    first_start = next(each for each in rows if each.table == "starts")
    for message in rows[: rows.index(first_start)]:
        if not _is_cancellation(message):  # it must not cancel a run that was started after it
            positions[message] = positions[first_start] + 0.5
    return first_start


def _needs_new_batch(earlier: list[Pending], later: Pending) -> bool:
    """True if a row must not share a batch with the ``earlier`` rows of its workflow id.

    An interrupted batch is repeated from its beginning. If it held a signal and then a start that
    replaces the run, the repeated signal could reach the new run. So a row that may end a run waits
    for the next batch. Only earlier starts with policies are safe, because the cluster remembers
    their replies.
    """
    if not earlier:
        return False
    if _is_cancellation(later) or _is_cancellation(earlier[0]):
        return True
    return (
        isinstance(later.row, Start)
        and later.row.may_replace
        and not all(isinstance(each.row, Start) and each.row.policies for each in earlier)
    )


def must_read_more(refused: Pending, later: Sequence[Pending]) -> bool:
    """True if it is too early to tell whether a refused row has a remedy, because some rows between
    it and a later start of its id have not been read. Once the row has an error, ``reading`` reads
    a whole page of its id. Until then, the later start must keep its place in its line.
    """
    starts = (each for each in later if each.table == "starts")
    return not refused.error and any(each.unread - {"line"} for each in starts)


def remedy_for(
    refused: Pending, error: fa.FlowactorError, holder: RunView | None, later: Sequence[Pending]
) -> Start | None:
    """The later start of the same workflow id that takes the place of a refused row, if any.

    Args:
        refused: the row.
        error: its error, which is not an outage.
        holder: the run that has the id.
        later: the rows of that id that follow.
    """
    is_taken = refused.table == "starts" and isinstance(error, fa.AlreadyExists)
    for each in later:
        if not isinstance(start := each.row, Start):
            continue
        if is_taken or refused.table == "messages" or isinstance(error, fa.Refused):
            # The refusal concerns the id's run, so only a start that replaces this run helps.
            if holder and start.replaces(holder):
                return start
        elif _may_avoid(error, refused.call, each.call):
            return start
    return None


def is_conflict_over(refused: Pending, holder: RunView | None) -> bool:
    """True if the run that was in the way of a start has ended or been cancelled since the refusal,
    so that the start deserves another attempt before it is given up.
    """
    start = refused.row
    call = refused.call
    if not (isinstance(start, Start) and call and holder and holder.workflow_type == call.name):
        return False
    is_ending = holder.status.is_open and holder.cancel_requested
    return start.replaces(holder) or (is_ending and start.may_replace)


def _may_avoid(error: fa.FlowactorError, refused: fa.Call | None, later: fa.Call | None) -> bool:
    """True if the later call differs in the part that was refused. Otherwise both need a deploy."""
    if refused is None or later is None or isinstance(error, MalformedDataError):
        return later is not None
    if isinstance(error, fa.UnknownWorkflowType | fa.NotFound):
        return missing_part(error, refused) != missing_part(error, later)
    return (refused.name, refused.arguments) != (later.name, later.arguments)


def missing_part(error: fa.FlowactorError, call: fa.Call) -> object:
    """The queue of a call if the error is ``NotFound``, and otherwise its workflow type."""
    if isinstance(error, fa.NotFound):
        return call.place and call.place.queue
    return call.name, call.version


def freeing_cancellation(
    refused: Pending, holder: Holder, later: Sequence[Pending]
) -> Pending | None:
    """The cancellation that passes a start whose id is taken, if any. It is the first one that is
    meant for the run that has the id. Once it has been attempted, it stays ahead.
    """
    start = refused.row
    if holder is None or isinstance(holder, fa.FlowactorError) or not isinstance(start, Start):
        return None
    if holder.run_id == start.run_id:  # an interrupted relay has delivered it after all
        return None
    for each in later:
        if each.row is None or (isinstance(each.row, Start) and each.row.replaces(holder)):
            break
        if _is_cancellation(each):
            is_needed = holder.status.is_open and not holder.cancel_requested
            return each if is_needed or each.row.attempted else None
    return None


def _is_cancellation(pending: Pending) -> bool:
    return isinstance(pending.row, Message) and pending.row.is_cancellation
