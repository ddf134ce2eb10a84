"""The checker of messages between runs, over all groups.

- I50: each message is handled once, and in order within its lane. Its sender gets at most one
  answer and one reply.
- I51: no child is left, or ended, against its policy.
- I52: in an idle cluster every message was handled, and no run waits for an answer or for the
  outcome of a run that has ended.
"""

from collections import defaultdict, deque
from collections.abc import Mapping
from typing import Final

from attrs import define

from flowactor.identity import RunId, StepKey, describe_key
from flowactor.machine import notices
from flowactor.machine.commands import ContinueAsNew, EndMessage, Send
from flowactor.machine.events import CancelRequested, MessageAnswered, ReplyReceived
from flowactor.machine.messages.kinds import (
    AwaitEnd,
    ParentClose,
    SendCancel,
    SendTerminate,
    SendUpdate,
    StartChild,
    Wanted,
    describe_message,
    id_of_message,
)
from flowactor.machine.messages.operations import Lane
from flowactor.machine.operations import InboxRef
from flowactor.machine.replies import Rejected
from flowactor.simulation.failure import CheckFailed


@define
class _Asked:
    """A message that the code of a run has sent, and what the run has consumed about it."""

    send: Send
    refused: bool = False
    is_awaited: bool = True
    answers: int = 0
    replies: int = 0


class MessagesChecker:
    """Tracks each message from the moment it is sent until its sender consumes the response.

    The checker sees each notice once, when the first node applies its log entry.
    """

    def __init__(self) -> None:
        # The numbers of the messages that were sent but not handled yet, oldest first.
        self._on_the_way: Final[defaultdict[Lane, deque[int]]] = defaultdict(deque)
        self._asked: Final[dict[tuple[RunId, StepKey], _Asked]] = {}
        # A child's run id -> its parent's run id, its workflow id, and its policy.
        self._children: Final[dict[str, tuple[RunId, str, ParentClose]]] = {}
        self._open: Final[set[str]] = set()  # the runs that have not ended
        self._cancelled: Final[set[str]] = set()  # the runs that have consumed a cancellation
        self._held: Final[set[str]] = set()  # the runs that may not execute, such as paused ones
        self._redelivered: Final[set[tuple[RunId, int]]] = set()  # (actor, number in its inbox)

    def look(self, notice: notices.Notice) -> None:
        """Check the next notice."""
        match notice:
            case notices.Advanced():
                self._advanced(notice)
            case notices.MessageSent(lane, number, send):
                self._on_the_way[lane].append(number)
                self._check_policy(lane, send)
            case notices.MessageHandled():
                self._handled(notice)
            case notices.MessageRedelivered():
                self._redelivered.add((notice.run_id, notice.new_number))
            case notices.RunForked():
                self._forked(notice)
            case notices.HoldChanged(run_id, is_held):
                if is_held:
                    self._held.add(run_id)
                else:
                    self._held.discard(run_id)
            case notices.RunOpened(run_id):
                self._open.add(run_id)
            case notices.RunClosed(run_id):
                self._open.discard(run_id)
            case _:
                pass

    def _forked(self, fork: notices.RunForked) -> None:
        """Register the messages and responses that a fork has copied from the original run.

        A message that the fork sends again gets a new answer, so its copied answer is not
        counted.
        """
        run_id = fork.run_id
        # ``plan.again`` has the keys of these messages, and ``plan.kept`` is the copied history.
        again = dict(fork.plan.again)
        for send in fork.plan.commands:
            if isinstance(send, Send):
                self._asked[run_id, send.key] = _Asked(send)
                if send.key in again and isinstance(send.message, StartChild):
                    child = (run_id, send.target, send.message.on_parent_close)
                    self._children[id_of_message(run_id, send.key)] = child
        for event in (event for kept in fork.plan.kept for event in kept.events):
            if isinstance(event, MessageAnswered | ReplyReceived):
                self._consumed(run_id, event)
        # ``plan.events`` also has the fork's inbox. An answer there makes the count -1 until the
        # fork consumes it.
        for event in fork.plan.events:
            if isinstance(event, MessageAnswered) and event.key in again:
                self._asked[run_id, event.key].answers -= 1

    def _advanced(self, fact: notices.Advanced) -> None:
        """Record the responses that an activation consumed and the messages that it sent."""
        redelivered = {
            index
            for index, item in enumerate(fact.advance.consumed)
            if isinstance(item, InboxRef) and (fact.run_id, item.number) in self._redelivered
        }
        for index, event in enumerate(fact.events):
            if index in redelivered:
                continue  # an operator has asked for it again, see I73
            if isinstance(event, CancelRequested):
                self._cancelled.add(fact.run_id)
            elif isinstance(event, MessageAnswered | ReplyReceived):
                self._consumed(fact.run_id, event)
        for command in fact.advance.commands:
            if isinstance(command, ContinueAsNew | EndMessage):
                # The code that sent the earlier messages has ended, and waits for no response.
                for (run_id, _), asked in self._asked.items():
                    if run_id == fact.run_id:
                        asked.is_awaited = False
            if isinstance(command, Send):
                if (fact.run_id, command.key) in self._asked:
                    raise _failed("I50", fact.run_id, command.key, "was sent twice")
                self._asked[fact.run_id, command.key] = _Asked(command)
                if isinstance(command.message, StartChild):
                    self._children[command.run_id] = (
                        fact.run_id,
                        command.target,
                        command.message.on_parent_close,
                    )

    def _consumed(self, run_id: RunId, event: MessageAnswered | ReplyReceived) -> None:
        asked = self._asked.get((run_id, event.key))
        if asked is None:
            raise _failed("I50", run_id, event.key, "is answered, but was never sent")
        if isinstance(event, MessageAnswered):
            asked.answers += 1
        else:
            asked.replies += 1
        if max(asked.answers, asked.replies) > 1:
            raise _failed("I50", run_id, event.key, "is answered twice")

    def _handled(self, fact: notices.MessageHandled) -> None:
        """Check that the handled message is the oldest outstanding message of its lane."""
        lane = fact.lane
        waiting = self._on_the_way[fact.lane]
        if not waiting or waiting[0] != fact.number:
            how = f"before message {waiting[0]}" if fact.number in waiting else "twice"
            raise CheckFailed(
                "I50",
                f"message {fact.number} ({describe_message(fact.send.message)}) from"
                f" {lane.sender!r} to {lane.target!r} is handled {how}",
            )
        waiting.popleft()
        if fact.send.wanted is not Wanted.NONE:
            self._asked[lane.run_id, fact.send.key].refused = isinstance(fact.answer, Rejected)

    def _check_policy(self, lane: Lane, send: Send) -> None:
        """Check that a cancellation or termination is justified: either the sender's code asked
        for it, or the target is a child whose ``on_parent_close`` policy requires it.
        """
        if isinstance(send.message, SendCancel | SendTerminate):
            # This relies on the descriptions of these messages being the values of the policies.
            policy = ParentClose(describe_message(send.message))
            is_required = self._children.get(send.run_id) == (lane.run_id, lane.target, policy)
            if not is_required and (lane.run_id, send.key) not in self._asked:
                said = f"the end of {lane.sender!r} would {policy.value} {lane.target!r}"
                raise CheckFailed("I51", f"{said}, which is not its child with this policy")

    def check_idle(self, run_ids: Mapping[str, RunId]) -> None:
        """The final check. ``run_ids`` has the run of each workflow id."""
        for lane, waiting in self._on_the_way.items():
            if waiting:
                said = f"message {waiting[0]} from {lane.sender!r} to {lane.target!r} is lost"
                raise CheckFailed("I52", said, [lane.run_id])
        for child, (parent, name, policy) in self._children.items():
            # A child may outlive its cancellation, and a held child cannot consume it yet.
            is_notified = policy is ParentClose.CANCEL and child in self._cancelled | self._held
            outlives = child in self._open and parent not in self._open
            if outlives and not is_notified and policy is not ParentClose.ABANDON:
                said = f"child {name!r} outlives its parent, which should {policy.value} it"
                raise CheckFailed("I51", said, [RunId(child)])
        for (run_id, key), asked in self._asked.items():
            if run_id not in self._open or run_id in self._held or not asked.is_awaited:
                continue
            send = asked.send
            if (asked.refused or send.wanted is Wanted.ANY) and not asked.answers:
                raise _failed("I52", run_id, key, "never gets its answer")
            has_reply = isinstance(send.message, StartChild | AwaitEnd | SendUpdate)
            is_reply_owed = (
                has_reply and not asked.refused and run_ids.get(send.target) not in self._open
            )
            if is_reply_owed and not asked.replies:
                raise _failed("I52", run_id, key, f"gets no reply, but {send.target!r} has ended")


def _failed(invariant: str, run_id: RunId, key: StepKey, problem: str) -> CheckFailed:
    return CheckFailed(
        invariant, f"message {describe_key(key)} of run {run_id} {problem}", [run_id]
    )
