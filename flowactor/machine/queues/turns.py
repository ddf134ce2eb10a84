"""Lets the children of one run reach a queue in the order of their starts. Since level 8.

A child joins its queue from its own group, so children in different groups can overtake each other.
The parent therefore announces each child to the queue, in a single lane, which keeps the order.
The queue's group holds back a child's events until the children before it have arrived. A start
that creates no run sends ``skipped`` instead.

For example, a parent announces A and then B. B joins first, so its event is stored in its ``Turn``.
When A joins, the queue gets A's events and then B's events, and both turns are deleted.

A stopped group thus delays the later children of the same parent, but no other run of the queue.
The alternative, sending each start only after the previous child has joined, would take three round
trips per child. A single group that handles its messages at once needs none of this.
"""

from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.identity import RunId
from flowactor.machine.messages.kinds import Address, TellQueue
from flowactor.machine.rows.run_records import StoredRecords, StoredTable


@record(1902)
@frozen
class QueueEvent:
    """A message to a queue, with the run that has sent it."""

    sender: Address
    message: TellQueue


@record(1901)
@frozen
class Turn:
    """A child that has been announced or has arrived, in a linked list of its parent's children.

    Attributes:
        is_first: it has been announced, and all children before it have been passed on.
        has_arrived: it has joined, or was skipped.
        events: the events that are held back.
        next: the turn that was announced after it. Under the parent's run id: the last turn.
    """

    is_first: bool = False
    has_arrived: bool = False
    events: tuple[QueueEvent, ...] = ()
    next: str = ""


TURNS: Final = StoredTable[Turn]("queue_turns")
"""The records belong to the actor of the queue."""


def turn_of(parent: RunId, number: int) -> str:
    """The name of the turn that a parent takes with its message ``number``."""
    return f"{parent} {number}"


def in_turn(
    turns: StoredRecords[Turn], queue: RunId, sender: Address, message: TellQueue
) -> list[QueueEvent]:
    """Take a message that has a turn, and return the events that the queue may hear now."""
    name = message.turn
    parent = message.turn.rpartition(" ")[0]
    known = turns.get(queue, name)
    turn = known or Turn()
    if message.what == "announced":
        # Append the turn to the parent's list. The record under the parent's id points to its end.
        if last := turns.get(queue, parent):
            turns.put(queue, last.next, evolve(turns.require(queue, last.next), next=name))
        turns.put(queue, parent, Turn(next=name))
        turn = evolve(turn, is_first=last is None)
    elif message.what == "skipped":
        turn = evolve(turn, has_arrived=True)
    elif known or (message.what, message.ticket) == ("joined", 1):
        # Ticket 1 is the child's first time in the queue. It may arrive before the announcement.
        turn = evolve(turn, has_arrived=True, events=(*turn.events, QueueEvent(sender, message)))
    else:
        return [QueueEvent(sender, message)]  # its turn is over
    # Release turns from the front of the list, up to the first child that has not arrived.
    events: list[QueueEvent] = []
    while turn.is_first and turn.has_arrived:
        events += turn.events
        turns.delete(queue, name)
        if not turn.next:
            turns.delete(queue, parent)
            return events
        name = turn.next
        turn = evolve(turns.require(queue, turn.next), is_first=True)
    turns.put(queue, name, turn)
    return events
