"""Tracks the messages that a run has sent to other runs until they are answered.

At most ``MESSAGES_UNANSWERED_MAX`` messages of a run wait for an answer at once. Further senders
block, and continue in order as the answers arrive.

A replay must get the same commands in the same activations. So the keys, the moments at which
senders block, and the sizes in ``emit`` may change only at a new level.

For example, a task awaits an update of another run. ``key`` names the message, and ``send`` issues
a ``Send`` command and keeps a ``SentMessage``. The task waits in its ``waiting``, until the
interpreter passes the answer and the reply to ``receive``.

Call ``claim`` before ``send``, so that a fork does not deliver a finished message again.
"""

from typing import TYPE_CHECKING, Any, Final, Self

from attrs import evolve

from flowactor.codec.changes.parameters import without_parameters
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.identity import StepKey
from flowactor.levels import CHILDREN_IN_PORTIONS, COMPLETED_CALLS
from flowactor.limits import ACTIVATION_BYTES_MAX, ACTIVATION_CHILDREN_MAX, MESSAGES_UNANSWERED_MAX
from flowactor.machine.commands import CallNote, Send
from flowactor.machine.events import EarlierCall, MessageAnswered, ReplyReceived
from flowactor.machine.messages.kinds import (
    AwaitEnd,
    Message,
    SendSignal,
    SendUpdate,
    StartChild,
    Wanted,
    payload_of,
)
from flowactor.machine.replies import Done, Rejected
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.retries.earlier_calls import as_recorded
from flowactor.workflow.engine.retries.item_values import ANY_TARGET
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.engine.tasks import Task, Wait, suspend

if TYPE_CHECKING:
    from flowactor.workflow.definition import WorkflowDefinition
    from flowactor.workflow.engine.scheduler import Scheduler


def arguments_of(command: Send) -> bytes:
    """The arguments as the code passed them, before a node added defaults to a call by name."""
    return without_context(command.given or payload_of(command.message))


class SentMessage:
    """The sender's record of one message.

    Attributes:
        signature: the signature of its arguments, if known.
        compared_by: the signature with which a replay compares its arguments. A child that is
            started by name or with ``fa.call`` may have only this one.
        waiting: the tasks to wake when its answer or its reply arrives.
        earlier: in a fork, the same message of its origin.
        note: what a later fork must know to recognize the message, besides its arguments.
        target: the receiver's workflow id, or ``ANY_TARGET`` for a child whose id is generated.
        has_reply: a reply is expected after the answer.
        wants_answer: the sender waits for the answer, and not only for the reply.
        answer, reply: None until they arrive.
    """

    __slots__ = (
        "answer",
        "compared_by",
        "earlier",
        "has_reply",
        "note",
        "reply",
        "signature",
        "target",
        "waiting",
        "wants_answer",
    )

    def __init__(self, signature: Signature | None, *, has_reply: bool) -> None:
        self.signature: Final = signature
        self.compared_by = signature
        self.has_reply: Final = has_reply
        self.wants_answer = False
        self.target = ANY_TARGET
        self.earlier: EarlierCall | None = None
        self.note: CallNote | None = None
        self.answer: Done | Rejected | None = None
        self.reply: ReplyReceived | None = None
        self.waiting: Final[dict[Task, None]] = {}

    def described(self, key: StepKey) -> str:
        """Name the message and its receiver, without its position."""
        _, name, _ = key
        return name if self.target == ANY_TARGET else f"{name} for {self.target!r}"

    def __deepcopy__(self, _: object) -> Self:
        """A query gets copies of handles, but not of the tasks behind them."""
        return self


class Queued(Wait):
    """A task waits in a queue, which it leaves if it is cancelled."""

    __slots__ = ("_queue", "_task")

    def __init__(self, queue: dict[Task, None], task: Task) -> None:
        self._queue = queue
        self._task = task
        queue[task] = None

    def abort(self) -> bool:
        del self._queue[self._task]
        return True


class Delivering(Queued):
    """A task waits until the target has its message."""

    __slots__ = ()
    is_work = True


class RunOutbox:
    """The outgoing messages of one run.

    Attributes:
        ends: pending requests for the outcome of other runs, by workflow id and run id.
        started: the type, version and definition of each new child that is not checked yet.
    """

    def __init__(self, scheduler: "Scheduler") -> None:
        self.ends: Final[dict[tuple[str, str], SentMessage]] = {}
        self.started: Final[dict[tuple[str, int, WorkflowDefinition | None], None]] = {}
        self._scheduler: Final = scheduler
        # The messages whose answer or reply is still expected.
        self._sent: Final[dict[StepKey, SentMessage]] = {}
        self._unanswered = 0  # how many of the ``MESSAGES_UNANSWERED_MAX`` slots are taken
        self._blocked_senders: Final[dict[Task, None]] = {}

    def key(self, task: Task, name: str) -> StepKey:
        """The key of the task's next message of this name."""
        return task.next_key(name, "message ")

    def claim(
        self, task: Task, key: StepKey, target: str, message: Message, sent: SentMessage
    ) -> None:
        """Set ``sent.note``, and in a fork set ``sent.earlier`` to the origin's matching
        message.

        ``AwaitEnd`` only waits for the end of a run, so it has no effect to reuse.
        """
        sent.target = target
        if not isinstance(message, AwaitEnd):
            arguments = payload_of(message)
            scheduler = self._scheduler
            _, sent.note, sent.earlier = scheduler.retries.claim(
                scheduler, task, key, target, arguments, sent.signature
            )

    def is_reused(self, key: StepKey) -> bool:
        """True if this message gets the outcome that it had in the origin of the fork."""
        sent = self._sent.get(key)
        return bool(sent and sent.earlier and sent.earlier.outcome)

    async def send(
        self,
        task: Task,
        key: StepKey,
        to: tuple[str, str],
        message: Message,
        sent: SentMessage,
        wanted: Wanted,
    ) -> None:
        """Send a message to (workflow id, run id), waiting if too many are unanswered.

        ``wanted`` selects the answers that the run receives: ``NONE``, only a ``REFUSAL``, or
        ``ANY``. Each costs an activation, so a caller that awaits a reply can ask for fewer.
        """
        sent.wants_answer = wanted is Wanted.ANY
        if self._unanswered < MESSAGES_UNANSWERED_MAX:
            self._unanswered += 1
        else:
            # The task inherits the slot of an answered message, so the count stays the same.
            await suspend(Queued(self._blocked_senders, task))
        if self._unanswered > MESSAGES_UNANSWERED_MAX // 2:
            wanted = Wanted.ANY  # frees its slot without a reply, which may never come
        self._sent[key] = sent
        self.emit(task, key, to, message, wanted)

    def emit(
        self, task: Task, key: StepKey, to: tuple[str, str], message: Message, wanted: Wanted
    ) -> None:
        """Issue the ``Send`` command, without waiting or counting the message as unanswered."""
        # The identity lets the receiver's steps keep their idempotency keys after a restore.
        calls_code = isinstance(message, StartChild | SendSignal | SendUpdate)
        identity = self._scheduler.identity_of(task, key) if calls_code else b""
        # In a fork, this tells the state machine which earlier outcome to reuse. ``as_recorded``
        # strips the arguments, which the message already has.
        earlier = as_recorded(sent.earlier) if (sent := self._sent.get(key)) else None
        site = call_sites.here(task.site)
        replay = self._scheduler.replay
        if sent and replay.recorded:
            message = self._adopted(key, message, sent, site)
        elif sent and replay.reworded and replay.recorded is None:
            arguments = without_context(payload_of(message))
            replay.reworded.check(sent.described(key), arguments, site)
        # The node may later fill in defaults for a call by name. ``given`` keeps the arguments as
        # the code passed them, so that a replay can compare those.
        is_untyped = sent and sent.signature is None and self._scheduler.level >= COMPLETED_CALLS
        given = payload_of(message) if is_untyped else b""
        note = sent.note if sent else None
        # A replay does not compare ``site`` (the source line), ``identity``, ``earlier`` or
        # ``note``.
        command = Send(key, *to, message, wanted, site, identity, earlier, given, note=note)
        if sent:
            # If the task is handling an error, remember that this message is part of the cleanup.
            self._scheduler.retries.note_call(key, self._scheduler.level)
            kept_keys = self._scheduler.retries.kept_keys
            if kept_keys and calls_code and self._scheduler.replay.recorded is None:
                command = kept_keys.message(command)
        # The size decides where an activation ends, which must not depend on the context.
        size = len(without_context(payload_of(message))) + len(getattr(message, "reason", ""))
        if isinstance(message, StartChild) and self._scheduler.level >= CHILDREN_IN_PORTIONS:
            # A minimum size limits the number of children that one activation starts.
            size = max(size, ACTIVATION_BYTES_MAX // ACTIVATION_CHILDREN_MAX)
        self._scheduler.emit(command, size)

    def _adopted(self, key: StepKey, message: Any, sent: SentMessage, site: str) -> Any:
        """In a replay, give a message its recorded arguments if they differ acceptably."""
        replayed = self._scheduler.replay.records
        old = replayed.next
        if type(old) is not Send or old.key != key:
            return message
        recorded, produced = arguments_of(old), without_context(payload_of(message))
        if sent.signature is None and produced == without_parameters(produced):
            recorded = without_parameters(recorded)  # the node has added the names
        if recorded != produced and replayed.may_adopt(sent.compared_by, recorded, produced):
            if sent.compared_by and sent.compared_by.may_change:
                self._scheduler.replay.note_reworded(sent.described(key), recorded, produced, site)
            return evolve(message, arguments=recorded)
        return message

    def receive(self, event: MessageAnswered | ReplyReceived) -> None:
        """Wake the tasks that wait for this event. A reply may arrive before the answer, and then
        counts as the answer too.
        """
        sent = self._sent.get(event.key)
        if sent is None:
            return
        if sent.answer is None:
            sent.answer = event.answer if isinstance(event, MessageAnswered) else Done()
            self._unblock_next_sender()
        elif isinstance(event, MessageAnswered) and isinstance(event.answer, Rejected):
            sent.answer = event.answer  # a fork has sent it again
        if isinstance(event, ReplyReceived):
            sent.reply = event
        if sent.reply is not None or not sent.has_reply or isinstance(sent.answer, Rejected):
            del self._sent[event.key]
        for task in sent.waiting:
            self._scheduler.wake(task)
        sent.waiting.clear()

    def _unblock_next_sender(self) -> None:
        """Pass the slot of an answered message to the first blocked sender, or else free it."""
        first = next(iter(self._blocked_senders), None)
        if first is None:
            self._unanswered -= 1
        else:
            del self._blocked_senders[first]
            self._scheduler.wake(first)

    def reread(self, command: Send) -> Send:
        """Decode the arguments of a recorded command with the current types, and encode them
        again. A replay can then match the command although a class has gained a field.
        """
        sent = self._sent.get(command.key)
        if sent is None or sent.signature is None:
            return command
        message: Any = command.message
        values = sent.signature.decode(message.arguments)
        arguments = sent.signature.encode(*values, level=self._scheduler.level)
        return evolve(command, message=evolve(message, arguments=arguments), given=b"")
