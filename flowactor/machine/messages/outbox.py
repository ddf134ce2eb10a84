"""Stores the messages that runs have sent to other runs, until their delivery is complete.

A message starts in ``new``. If it cannot be handled in the same log entry, it becomes a row in its
lane. When its answer arrives, the row loses its content but stays, as a reminder that the target
still stores the answer. It is deleted once the target has been told to forget that answer. See
``exchange`` for the protocol.

This is unrelated to ``ext.outbox``, which is a table in an application's database.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple

from flowactor.codec import records
from flowactor.identity import RunId, Slot, StepKey, slot_of
from flowactor.machine.commands import AnswerUpdate, Send
from flowactor.machine.events import Outcome
from flowactor.machine.messages.kinds import (
    Address,
    Message,
    ParentClose,
    SendCancel,
    SendReply,
    SendTerminate,
    StartChild,
    Wanted,
)
from flowactor.machine.messages.operations import Lane
from flowactor.machine.messages.relations import Relations
from flowactor.machine.migration.slots import SlotPlacements, SlotState
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.schema import RUN_ID, SLOT, declare_table
from flowactor.machine.state import RunState, RunSummary

# The key of the messages that end a closed run's children. No call in workflow code sends them.
_BY_POLICY: Final[StepKey] = ((), "on_parent_close", 0)

OUTBOX: Final = declare_table(
    "outbox",
    (SLOT, RUN_ID, ("number", "INTEGER")),
    (("sender", "TEXT"), ("target", "TEXT"), ("since_ns", "INTEGER"), ("send", "BLOB")),
    order=16,
)


class Waiting(NamedTuple):
    """A row of the outbox. ``send`` is None once it has its answer; ``size`` is in bytes."""

    send: Send | None
    since_ns: int
    size: int = 0


def outcome_of(run: RunState | RunSummary) -> Outcome:
    """The outcome of a closed run."""
    return Outcome(run.status, run.result or b"", run.failure, run.reason)


class GroupOutbox:
    """The messages of all runs in served slots.

    Attributes:
        new: sent by the current operation. Most are handled right after it, and never become rows.
        lanes: the rows by the slot of their target, then by lane, then by rising number. Answered
            rows of a lane come first.
        unanswered: how many rows have no answer.
        hand_over: ``MessageExchange.hand_over``.
    """

    def __init__(self, rows: ChainedRows, slots: SlotPlacements) -> None:
        self._rows: Final = rows
        self.relations: Final = Relations(rows)
        self.new: Final[deque[tuple[Lane, int, Send]]] = deque()
        self.lanes: Final[dict[Slot, dict[Lane, dict[int, Waiting]]]] = {}
        self.unanswered = 0
        self.hand_over: Callable[[Lane, Send], bool] = lambda _lane, _send: False
        for row in rows.scan(OUTBOX.name):
            # The first column is the sender's hash slot, whereas ``lanes`` uses the target's.
            if slots[row[0]].state is SlotState.SERVED:
                self._remember(*_from_row(row))

    # -- sending ----------------------------------------------------------------------------------

    def send(self, run: RunState | RunSummary, send: Send) -> None:
        """Send a message of a run, open or closed."""
        key = (slot_of(run.workflow_id), run.run_id)
        if isinstance(send.message, StartChild):
            policy = send.message.on_parent_close
            self.relations.add_child(key, RunId(send.run_id), send.target, policy)
        lane = Lane(run.workflow_id, run.run_id, send.target)
        self.new.append((lane, self.relations.next_number(key), send))

    def send_about_queue(self, run: RunState | RunSummary, send: Send) -> None:
        """Like ``send``, for an admission or an event for a queue. It may take effect at once."""
        if not self.hand_over(Lane(run.workflow_id, run.run_id, send.target), send):
            self.send(run, send)

    def reply(self, run: RunState | RunSummary, to: Address, outcome: Outcome) -> None:
        """Send the reply to a message that the run has received."""
        reply = SendReply(outcome, to.on_end)
        # The last two arguments are ``site``, since no line of code sends this, and ``identity``.
        self.send(run, Send(to.key, to.workflow_id, to.run_id, reply, Wanted.NONE, "", to.cause))

    def update_answered(
        self, run: RunState | RunSummary, caller: bytes, answer: AnswerUpdate
    ) -> None:
        """Reply to the run with this encoded address, which has sent the update."""
        status = RunStatus.COMPLETED if answer.failure is None else RunStatus.FAILED
        outcome = Outcome(status, answer.result, answer.failure, refused=answer.refused)
        self.reply(run, records.decode(caller), outcome)

    def closed(self, run: RunState) -> None:
        """Send the messages for a run that has ended: cancel or terminate its children, and give
        its outcome to its parent and to the runs that wait for it.
        """
        key = (run.slot, run.run_id)
        related = self.relations.of(key)
        if related.children:
            self._end_children(run)
        if related.parent is not None:
            self.reply(run, records.decode(related.parent), outcome_of(run))
        if related.watchers:
            for watcher in self.relations.take_watchers(key):
                self.reply(run, watcher, outcome_of(run))

    def _end_children(self, run: RunState) -> None:
        """Apply each child's ``on_parent_close`` policy. An abandoned child gets no message."""
        key = (run.slot, run.run_id)
        reason = f"its parent {run.workflow_id!r} has ended: {run.status.value}"
        messages: dict[str, Message] = {
            ParentClose.CANCEL.value: SendCancel(reason),
            ParentClose.TERMINATE.value: SendTerminate(reason),
        }
        for child in self.relations.children(key):
            self.relations.remove_child(key, child.run_id)
            if message := messages.get(child.policy):
                # By run id: if the start is refused, the workflow id belongs to another run.
                self.send(
                    run, Send(_BY_POLICY, child.workflow_id, child.run_id, message, Wanted.NONE)
                )

    # -- rows -------------------------------------------------------------------------------------

    def rows_of(self, lane: Lane) -> Mapping[int, Waiting]:
        """The rows of a lane; none unless the slot of its sender is served."""
        return self.lanes.get(slot_of(lane.target), {}).get(lane, {})

    def is_waiting(self, lane: Lane) -> bool:
        """True if a message of the lane has no answer."""
        if not self.unanswered:
            return False
        rows = self.lanes.get(slot_of(lane.target), {}).get(lane)
        # Answered rows come first, so it is enough to check the last row.
        return rows is not None and next(reversed(rows.values())).send is not None

    def has_pending(self, lane: Lane) -> bool:
        """Like ``is_waiting``, but also counts the messages of the current operation."""
        return self.is_waiting(lane) or any(lane == other for other, _, _ in self.new)

    def undelivered(self) -> Iterator[tuple[Lane, int, Send, int]]:
        """All messages without an answer, in no order: (lane, number, message, since when)."""
        for lanes in self.lanes.values():
            for lane, rows in lanes.items():
                for number, (send, since_ns, _) in rows.items():
                    if send is not None:
                        yield lane, number, send, since_ns

    def waited_ns(self, now_ns: int) -> int:
        """How long the oldest message without an answer has waited."""
        return max([0, *(now_ns - since_ns for *_, since_ns in self.undelivered())])

    def put(self, lane: Lane, number: int, send: Send | None, since_ns: int) -> None:
        """Write a row. With ``send`` None, note that it has its answer."""
        data = None if send is None else records.encode(send)
        self._remember(lane, number, Waiting(send, since_ns, len(data or b"")))
        key = (slot_of(lane.sender), lane.run_id, number)
        self._rows.put(OUTBOX.name, key, (lane.sender, lane.target, since_ns, data))

    def delete_below(self, lane: Lane, floor: int) -> None:
        """Delete a lane's rows with numbers below ``floor``, whose answers the target has
        forgotten.
        """
        for number in [number for number in self.rows_of(lane) if number < floor]:
            self._forget(lane, number)
            self._rows.put(OUTBOX.name, (slot_of(lane.sender), lane.run_id, number), None)

    def _remember(self, lane: Lane, number: int, row: Waiting) -> None:
        """Add or replace a row in memory only, and keep ``unanswered`` up to date."""
        rows = self.lanes.setdefault(slot_of(lane.target), {}).setdefault(lane, {})
        if number in rows and rows[number].send is not None:
            self.unanswered -= 1
        if row.send is not None:
            self.unanswered += 1
        rows[number] = row

    def _forget(self, lane: Lane, number: int) -> None:
        """Remove a row from memory only."""
        slot = slot_of(lane.target)
        lanes = self.lanes[slot]
        if lanes[lane].pop(number).send is not None:
            self.unanswered -= 1
        if not lanes[lane]:
            del lanes[lane]
        if not lanes:
            del self.lanes[slot]

    # -- moves ------------------------------------------------------------------------------------

    def freeze(self, slots: Collection[Slot]) -> None:
        """Stop delivering and settling the messages of senders in these slots. Their rows stay."""
        for lane in [lane for lanes in self.lanes.values() for lane in lanes]:
            if slot_of(lane.sender) in slots:
                for number in list(self.rows_of(lane)):
                    self._forget(lane, number)

    def serve(self, slots: Collection[Slot], clock_ns: int) -> None:
        """Resume delivering the messages of these slots. Their waiting times start again, because
        they may come from another group's clock.
        """
        for row in self._rows.scan(OUTBOX.name):
            if row[0] in slots:
                lane, number, waiting = _from_row(row)
                self.put(lane, number, waiting.send, clock_ns)


def _from_row(row: tuple[Any, ...]) -> tuple[Lane, int, Waiting]:
    _, run_id, number, sender, target, since_ns, data = row
    send = None if data is None else records.decode(data)
    return Lane(sender, run_id, target), number, Waiting(send, since_ns, len(data or b""))
