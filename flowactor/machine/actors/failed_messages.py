"""Keeps the actor messages whose handler raised, if there is no caller to report the error to.
Since level 6.

A failed message is stored until an operator redelivers or discards it. Nothing else removes it, not
even the deletion of its actor. These rows use no memory, so their number is not limited. Instead,
the work per log entry is limited: a request for all messages of an actor handles the first batches
immediately, and the ``Sweeper`` handles the rest.

A redelivered message gets a new number, so that its steps and children do not collide with the
first delivery. Redelivery fills at most half of the inbox. Since level 13, a failed message carries
the calls that its handler has made, and its redelivery follows the rules of a retry
(``workflow.forks.redeliveries``). If those calls are unknown, it asks before its first call.

**Why.** These messages have no caller to receive the error. Retrying or parking would let one bad
message block all later ones. A limit would either stop the actor or drop messages during the very
incident that they are kept for.

**Costs.** Ignored failures fill the disk, and keep a deleted actor from expiring. To erase all of
an actor's data, discard its failed messages too.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.record_layouts import record, since
from flowactor.identity import BUILT_IN_TYPES, RunId
from flowactor.levels import RETRIED_MESSAGES, STABLE_KEYS
from flowactor.limits import INBOX_ITEMS_MAX, PAGE_BYTES_MAX
from flowactor.machine.commands import EndMessage
from flowactor.machine.events import (
    Caution,
    FailedDelivery,
    Forked,
    Guards,
    Reminder,
    ReplyReceived,
    RunEvent,
    SignalReceived,
)
from flowactor.machine.execution.call_identities import new_cause
from flowactor.machine.failures import Failure
from flowactor.machine.live_state import LiveState
from flowactor.machine.migration.slots import SlotPlacements, SlotState
from flowactor.machine.notices import MessageRedelivered, MessagesDiscarded
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.run_records import ResidentTable, StoredTable
from flowactor.machine.rows.schema import RUN_ID, SLOT, declare_table
from flowactor.machine.state import RunState

_DISCARD: Final = "discard"
_REDELIVER: Final = "redeliver"
_ROWS_READ: Final = 16
"""A row can be megabytes large, and its size is unknown until it is read."""
_FIRST_BATCHES: Final = 4
"""A request handles this many batches immediately, which is about 1,000 messages."""
_INBOX_SHARE: Final = INBOX_ITEMS_MAX // 2
"""Redelivering all messages fills only this much of the inbox, to leave room for new messages."""
_UNRECORDED: Final = Caution(
    "The message has failed under an earlier version, which did not record its calls. Those that it"
    " has finished would run again, with new idempotency keys."
)

KEPT_MESSAGES: Final = declare_table(
    "failed_messages", (RUN_ID, ("number", "INTEGER")), (("record", "BLOB"),), order=58
)
FAILED_TOTALS: Final = declare_table(
    "failed_totals", (SLOT, ("type", "TEXT")), (("count", "INTEGER"),), order=59
)


@record(910)
@frozen
class KeptMessage:
    """A failed message. ``number`` is the number that it had in the inbox.

    ``is_recorded`` means that the event's ``delivery`` describes all calls of its failed delivery.
    """

    number: int
    event: RunEvent
    failure: Failure
    failed_ns: int
    is_recorded: bool = since(RETRIED_MESSAGES, default=False)


@record(911)
@frozen
class FailedCount:
    """How many failed messages an actor has. None of them has a higher number than ``last``."""

    count: int = 0
    last: int = 0


@record(912)
@frozen
class Backlog:
    """The messages up to number ``last`` are still to be redelivered, or their rows deleted.
    Messages that fail later have higher numbers, so a message that fails again stays.
    """

    last: int


FAILED_BACKLOGS: Final = ResidentTable[Backlog]("failed_backlogs", order=35)
FAILED_COUNTS: Final = StoredTable[FailedCount]("failed_counts", order=47)


class FailedMessages:
    """The failed messages of a group's actors.

    Attributes:
        backlogs: the unfinished requests of the actors that have any, read-only. These actors stay
            active.
    """

    def __init__(self, rows: RowOverlay, slots: SlotPlacements, live: LiveState) -> None:
        self._page: Final = rows.page
        self._rows: Final = ChainedRows(rows, live.journal)
        self._slots: Final = slots
        self._live: Final = live
        # An actor has one count, under the name "", and up to two backlogs, under the names
        # ``_DISCARD`` and ``_REDELIVER``.
        self._counts: Final = live.records.table(FAILED_COUNTS)
        self._backlogs: Final = live.records.table(FAILED_BACKLOGS)
        self.backlogs: Final[Mapping[RunId, Mapping[str, Backlog]]] = self._backlogs.by_run

    # -- reading ----------------------------------------------------------------------------------

    def count(self, run_id: RunId) -> int:
        """The number of an actor's failed messages."""
        return self._count(run_id).count

    def has(self, run_id: RunId, number: int | None) -> bool:
        """True if the actor has this failed message. None asks whether it has any."""
        if number is None:
            return bool(self.count(run_id))
        is_kept = number > self._discarded(run_id)
        return is_kept and self._rows.get(KEPT_MESSAGES.name, (run_id, number)) is not None

    def after(self, run_id: RunId, number: int) -> Iterator[KeptMessage]:
        """The next failed messages of an actor, oldest first: about as many as fit in a response,
        and at least one if there are any.
        """
        rows = self._batch(run_id, max(number, self._discarded(run_id)), PAGE_BYTES_MAX)
        return (records.decode(data) for _, data in rows)

    def totals(self) -> Counter[str]:
        """The number of failed messages in the served slots, by actor type."""
        totals = Counter[str]()
        for slot, actor_type, count in self._rows.scan(FAILED_TOTALS.name):
            if self._slots[slot].state is SlotState.SERVED:
                totals[actor_type] += count
        return totals

    def _count(self, run_id: RunId) -> FailedCount:
        return self._counts.get(run_id, "") or FailedCount()

    def _discarded(self, run_id: RunId) -> int:
        """The number of the last row that is discarded but not deleted yet, or 0."""
        backlog = self._backlogs.get(run_id, _DISCARD)
        return backlog.last if backlog else 0

    def _batch(self, run_id: RunId, after: int, room: int) -> Iterator[tuple[int, bytes]]:
        """Yield ``(number, encoded message)`` for the rows after the message number ``after``, up
        to and including the row that exhausts ``room`` bytes.
        """
        while rows := self._page(KEPT_MESSAGES.name, (run_id,), after + 1, _ROWS_READ):
            _, after, _ = rows[-1]
            for _, number, data in rows:
                yield number, data
                room -= len(data)
                if room <= 0:
                    return

    # -- changing ---------------------------------------------------------------------------------

    def keep(self, run: RunState, event: RunEvent, end: EndMessage) -> None:
        """Add a message that has just failed."""
        assert end.failure is not None, "it has failed"
        number = end.number
        is_recorded = end.level >= RETRIED_MESSAGES
        if is_recorded and isinstance(event, SignalReceived | Reminder | ReplyReceived):
            event = evolve(event, delivery=end.delivery)
        kept = KeptMessage(number, event, end.failure, self._live.clock_ns, is_recorded)
        self._rows.put(KEPT_MESSAGES.name, (run.run_id, number), (records.encode(kept),))
        self._add(run, 1, number)

    def redeliver(self, run: RunState, number: int | None) -> None:
        """Move a failed message to the end of the inbox. None moves all of them, in order."""
        if number is None:
            self._begin(run, _REDELIVER)
            return
        (data,) = self._rows.get(KEPT_MESSAGES.name, (run.run_id, number)) or ()
        self._enqueue(run, records.decode(data))
        self._add(run, -1)

    def discard(self, run: RunState, number: int | None) -> None:
        """Delete a failed message. None deletes all of them."""
        before = self._count(run.run_id)
        if number is None:
            self._backlogs.delete(run.run_id, _REDELIVER)
            self._begin(run, _DISCARD)
            self._add(run, -before.count)
        else:
            self._rows.put(KEPT_MESSAGES.name, (run.run_id, number), None)
            self._add(run, -1)
        # The notice has the first and the last number of the discarded range.
        self._live.notices.append(MessagesDiscarded(run.run_id, number or 0, number or before.last))

    def can_continue(self, run_id: RunId) -> bool:
        """True if ``sweep`` would make progress. It has to wait while the actor is frozen for a
        move to another group, and a redelivery also waits for room in the inbox.
        """
        run = self._live.open.get(run_id)
        if run is None:
            return False
        return _DISCARD in self.backlogs[run_id] or len(run.inbox) < _INBOX_SHARE

    def sweep(self, run: RunState, count: int) -> None:
        """Continue the backlogs of an actor, each with at most ``count`` messages."""
        for action, backlog in sorted(self.backlogs[run.run_id].items()):
            if action == _DISCARD:
                # ``discard`` lowers the count for all of these rows at once.
                after = 0
                for number, _ in self._next(run, after, backlog, count):
                    self._rows.put(KEPT_MESSAGES.name, (run.run_id, number), None)
            else:
                after = self._discarded(run.run_id)
                room = max(0, _INBOX_SHARE - len(run.inbox))
                rows = self._next(run, after, backlog, min(count, room))
                for _, data in rows:
                    self._enqueue(run, records.decode(data))
                self._add(run, -len(rows))
            if not self._next(run, after, backlog, 1):
                self._backlogs.delete(run.run_id, action)

    def _begin(self, run: RunState, name: str) -> None:
        """Start to discard or redeliver all messages that have failed so far."""
        self._backlogs.put(run.run_id, name, Backlog(self._count(run.run_id).last))
        self.sweep(run, _FIRST_BATCHES * self._live.batch_rows)

    def _next(
        self, run: RunState, after: int, backlog: Backlog, count: int
    ) -> list[tuple[int, bytes]]:
        """Return up to ``count`` rows of a backlog that follow the message number ``after``."""
        rows = islice(self._batch(run.run_id, after, PAGE_BYTES_MAX), count)
        return [(number, data) for number, data in rows if number <= backlog.last]

    def _enqueue(self, run: RunState, kept: KeptMessage) -> None:
        """Move a message from its row to the inbox. The caller must lower the count."""
        event = kept.event
        self._rows.put(KEPT_MESSAGES.name, (run.run_id, kept.number), None)
        if isinstance(event, Reminder):
            event = evolve(event, redelivered=True)
        if self._live.level >= STABLE_KEYS:  # the source of its new idempotency keys
            assert isinstance(event, SignalReceived | Reminder | ReplyReceived), "it had no caller"
            event = evolve(event, cause=new_cause(run, self._live.clock_ns))
            is_unknown = not kept.is_recorded and run.workflow_type not in BUILT_IN_TYPES
            if is_unknown and self._live.level >= RETRIED_MESSAGES:
                plan = Forked("", run.run_id, "", run.run_id, guards=Guards((_UNRECORDED,)))
                event = evolve(event, delivery=FailedDelivery(plan))
        self._live.enqueue(run, event)
        self._live.notices.append(MessageRedelivered(run.run_id, kept.number, run.inbox_last))

    def _add(self, run: RunState, change: int, last: int = 0) -> None:
        """Change the count of an actor, and the total of its hash slot and type. ``last`` is the
        number of a message that has just failed, or 0 if messages are removed.
        """
        if not change:
            return
        before = self._count(run.run_id)
        count = before.count + change
        if count:
            self._counts.put(run.run_id, "", FailedCount(count, max(before.last, last)))
        else:
            self._counts.delete(run.run_id, "")
        key = (run.slot, run.workflow_type)
        (old_total,) = self._rows.get(FAILED_TOTALS.name, key) or (0,)
        total = old_total + change
        self._rows.put(FAILED_TOTALS.name, key, (total,) if total else None)
