"""Delivers messages between runs, exactly once and in order.

If the target is in the sender's group, ``handle_new`` normally handles a message in the log entry
that sent it. Otherwise the message becomes a row of the sender's outbox. For message 5 of a lane:

1. The target's group applies ``deliver``. It handles the message, and stores the answer with the
   lane. A repeated delivery only gets that answer again.
2. The sender's group applies ``settle``. It marks the row as answered, and tells the sending run.
3. The lane's next delivery has a floor above 5, which lets the target forget the answer.
4. The settlement of that delivery lets the sender delete the row.
"""

from typing import Final

from attrs import evolve

from flowactor.identity import RunId, slot_of
from flowactor.levels import CHILDREN_IN_TURN, DIRECT_ADMISSIONS
from flowactor.machine.commands import Send
from flowactor.machine.events import MessageAnswered
from flowactor.machine.messages.kinds import (
    Address,
    ParentClose,
    QueueTurn,
    StartChild,
    TellQueue,
    Wanted,
    id_of_message,
)
from flowactor.machine.messages.lanes import EXPIRY_NS, Handled
from flowactor.machine.messages.operations import (
    Answer,
    Deliver,
    Delivered,
    Delivery,
    Lane,
    Posted,
    Settle,
    Settlement,
    Stamp,
)
from flowactor.machine.messages.receive import receive
from flowactor.machine.migration.slots import SlotPlacements, SlotState
from flowactor.machine.notices import MessageHandled, MessageSent
from flowactor.machine.queues.turns import turn_of
from flowactor.machine.replies import Done, Rejected
from flowactor.machine.requests.state import MachineState


class MessageExchange:
    """The rules of one group, as sender and as target. One log entry handles at most ``at_once``
    messages directly, and the rest go through the outbox.
    """

    def __init__(self, state: MachineState, slots: SlotPlacements, at_once: int) -> None:
        self._state: Final = state
        self._live: Final = state.live
        self._outbox: Final = state.live.outbox
        self._lanes: Final = state.live.lanes
        self._slots: Final = slots
        self._at_once: Final = at_once
        # How many more messages the current log entry may handle directly.
        self._left = 0
        self._outbox.hand_over = self.hand_over

    def begin(self) -> None:
        """Start a log entry."""
        self._left = self._at_once
        self._lanes.sweep(self._live.clock_ns)

    def handle_new(self) -> None:
        """Handle what the last operation has sent to targets in this group, and what that sends in
        turn. All other messages become rows.
        """
        outbox = self._outbox
        while outbox.new:
            lane, number, send = outbox.new.popleft()
            if isinstance(send.message, StartChild) and send.message.place:
                send = self._with_turn(lane, number, send, send.message)
            if isinstance(send.message, StartChild) and not self._slots.serves_all:
                send = self._with_holders(lane, send, send.message)
            if isinstance(send.message, StartChild) and self._state.alerts.handlers:
                send = self._state.alerts.marked(lane, send, send.message)
            self._live.notices.append(MessageSent(lane, number, send))
            answer = None
            is_here = self._slots.elsewhere(lane.target) is None
            # A message must not overtake an earlier one that still waits in its lane.
            if is_here and self._left and not outbox.is_waiting(lane):
                self._left -= 1
                answer = self._receive(lane, Posted(number, send))
            if answer is None:
                outbox.put(lane, number, send, self._live.clock_ns)
            else:
                self._answer_sender(lane, send, answer)

    def hand_over(self, lane: Lane, send: Send) -> bool:
        """Apply an admission or an event for a queue without sending it, so that it needs no number
        and no row. Returns False if it has to be sent, because its target is in another group or it
        would overtake a message.
        """
        outbox = self._outbox
        if self._live.level < DIRECT_ADMISSIONS or outbox.new or outbox.is_waiting(lane):
            return False
        if self._slots.elsewhere(lane.target) is not None:
            return False
        # An event is only buffered, so it does not count as one of the entry's messages. An event
        # with a turn changes rows, which must not happen in the middle of its sender's rule.
        if isinstance(send.message, TellQueue):
            if send.message.turn:
                return False
        elif self._left:
            self._left -= 1
        else:
            return False
        sender = Address(lane.sender, lane.run_id, send.key)
        return receive(self._state, sender, send, late=False) is not None

    def _receive(self, lane: Lane, posted: Posted) -> Done | Rejected | None:
        """Apply a message to its target. Return the answer, or None if the message must wait."""
        sender = Address(lane.sender, lane.run_id, posted.send.key)
        answer = receive(self._state, sender, posted.send, late=posted.late)
        if answer is not None:
            self._live.notices.append(MessageHandled(lane, posted.number, posted.send, answer))
            if isinstance(start := posted.send.message, StartChild) and start.turn:
                self._skip_unused(posted.send, start.turn)
        return answer

    def _with_holders(self, lane: Lane, send: Send, start: StartChild) -> Send:
        """Add to a child's start the ancestors that hold queue slots while they wait for it.

        A queue must learn when a run that holds a slot waits for work in the same queue. The child
        may be in another group, where it could not look up its ancestors.
        """
        parent = self._live.open.get(lane.run_id)
        is_awaited = start.on_parent_close is not ParentClose.ABANDON
        if parent is None or not is_awaited or self._live.level < CHILDREN_IN_TURN:
            return send
        holders = tuple(self._live.queued.holders(parent).values())
        return evolve(send, message=evolve(start, holders=holders)) if holders else send

    # -- the order of children in a queue (``queues.turns``) --------------------------------------

    def _with_turn(self, lane: Lane, number: int, send: Send, start: StartChild) -> Send:
        """Reserve a child's place in its queue, and return the start with the reservation in its
        ``turn``.

        Children join the queue from their own groups, and could overtake each other. So the parent
        announces them to the queue in order, unless they are sure to join in this entry.
        """
        outbox = self._outbox
        declarations = self._state.declarations
        # Allow two messages for this start and for each new message: a child also sends "joined".
        is_direct = self._slots.serves_all and self._left > 2 * (len(outbox.new) + 1)
        if (is_direct and not outbox.unanswered) or self._live.level < CHILDREN_IN_TURN:
            return send
        parent = self._live.find(lane.sender, lane.run_id)
        # A delayed child would hold up its siblings, and a refused one will never join.
        if not (parent and start.place) or start.delay_ns or declarations.refusal(start.place):
            return send
        shard = declarations.shard_for(start.place, RunId(send.run_id))
        turn = QueueTurn(shard, turn_of(lane.run_id, number))
        outbox.send(parent, _about_turn("announced", turn))
        return evolve(send, message=evolve(start, turn=turn))

    def _skip_unused(self, send: Send, turn: QueueTurn) -> None:
        """Tell the queue if a start has created no run. The message has a lane of its own, because
        there is no child to send it, and the parent may have been deleted.
        """
        with self._live.inspect(RunId(send.run_id)) as child:
            queued = child and self._live.queued.of(child)
        if not queued or queued.turn != turn.name:
            skipped = _about_turn("skipped", turn)
            lane = Lane(send.target, id_of_message(RunId(turn.name), skipped.key), turn.actor)
            # This is message 1 of the new lane.
            self._outbox.new.append((lane, 1, skipped))

    # -- the target -------------------------------------------------------------------------------

    def deliver(self, operation: Deliver) -> Delivered:
        """Handle what is new in each lane. A delivery that is refused changes nothing."""
        settlements = tuple(filter(None, map(self._deliver, operation.deliveries)))
        return Delivered(settlements, Stamp(self._live.clock_ns, self._slots.served()))

    def _deliver(self, delivery: Delivery) -> Settlement | None:
        """Handle the new messages of one lane, and return all answers that the sender may lack.
        Return None if the target's slot is not served here, or the delivery may be outdated.
        """
        lane = delivery.lane
        clock_ns = self._live.clock_ns
        placement = self._slots[slot_of(lane.target)]
        if placement.state is not SlotState.SERVED:
            return None
        handled = self._lanes.get(lane)
        # A delivery echoes the slot's move number and the log time from an earlier reply of this
        # group. Without a stored lane, only they show that it is not an old duplicate (see
        # ``lanes``).
        is_fresh = delivery.move == placement.move and clock_ns - delivery.time_ns < EXPIRY_NS
        if handled is None and delivery.messages and not is_fresh:
            return None  # it may be older than a lane that was cleaned up
        last_handled, stored_answers = handled or Handled()
        answers = [answer for answer in stored_answers if answer.number >= delivery.floor]
        for posted in delivery.messages:
            if posted.number > last_handled:
                answer = self._receive(lane, posted)
                if answer is None:
                    break  # this message must wait, and so must all later ones
                last_handled = posted.number
                answers.append(Answer(last_handled, answer))
        if last_handled:
            self._lanes.put(lane, Handled(last_handled, tuple(answers)), clock_ns)
        return Settlement(lane, delivery.floor, tuple(answers))

    # -- the sender -------------------------------------------------------------------------------

    def settle(self, operation: Settle) -> Done:
        """Give each answer to its sender, once, and delete what the target has forgotten."""
        for settlement in operation.settlements:
            lane = settlement.lane
            rows = self._outbox.rows_of(lane)
            for answer in settlement.answers:
                row = rows.get(answer.number)
                if row is not None and row.send is not None:
                    # A row without its message counts as answered, so a repetition is ignored.
                    self._outbox.put(lane, answer.number, None, row.since_ns)
                    self._answer_sender(lane, row.send, answer.answer)
            self._outbox.delete_below(lane, settlement.floor)
        return Done()

    def _answer_sender(self, lane: Lane, send: Send, answer: Done | Rejected) -> None:
        """Act on the answer to a message, and put it into the sender's inbox if its code wants
        it.
        """
        is_refused = isinstance(answer, Rejected)
        # Any answer but a plain ``Done()`` means that no child was created: the start was refused,
        # or attached to an existing run.
        if isinstance(send.message, StartChild) and answer != Done():
            parent = (slot_of(lane.sender), lane.run_id)
            self._outbox.relations.remove_child(parent, RunId(send.run_id), existed=False)
        # No reply will follow a refusal, so the sender stops waiting for one.
        if is_refused:
            self._state.dormancy.wake(lane.run_id)
            self._live.awaited.remove(lane.run_id, send.key)
        if send.wanted is Wanted.ANY or (is_refused and send.wanted is Wanted.REFUSAL):
            run = self._state.open_run(lane.sender, lane.run_id)
            if not isinstance(run, Rejected):
                self._live.enqueue(run, MessageAnswered(send.key, send.target, answer))


def _about_turn(what: str, turn: QueueTurn) -> Send:
    key = ((), f"queue {what} {turn.name}", 0)
    return Send(key, turn.actor, "", TellQueue(what, turn=turn.name), Wanted.NONE)
