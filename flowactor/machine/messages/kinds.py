"""The kinds of messages that one run can send to another. ``receive`` has the rule for each kind.

To add a kind, add its record to ``Message``, ``payload_of`` and ``describe_message``, and its rule
to ``receive``. To reply later, keep the sender's ``Address`` and call ``GroupOutbox.reply``.
Workflow code calls ``send``, and then ``answer_to`` or ``reply_to``.
"""

import enum
from hashlib import blake2b

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import InputDigest, NotPayload, Payload, StartInput
from flowactor.codec.record_layouts import record, since
from flowactor.codec.records import encode_plain
from flowactor.identity import RunId, StepKey
from flowactor.levels import (
    CHECKED_SIGNALS,
    CHILD_IDS_REUSED,
    CHILDREN_IN_TURN,
    DIGESTS_IN_ADVANCE,
    FAILURE_HANDLERS,
    FAITHFUL_FORKS,
    FORK_STATUSES,
    KEY_LIMITS,
    MESSAGES,
    REFUSED_MISTAKES,
    REPAIRED_ANCESTORS,
    REPEATABLE_SIGNALS,
    STABLE_KEYS,
    TRACES,
    WAITING_PARENTS,
)
from flowactor.machine.events import Alert, Outcome
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import Filing
from flowactor.machine.start_policy import IfTaken, QueuePlace


@record(504)
@frozen
class Address:
    """The sender of a message, and the key under which its code waits for the reply. ``on_end`` is
    the handler that gets the reply, if no code waits for it, and that handler's idempotency keys
    derive from ``cause``.
    """

    workflow_id: str
    run_id: RunId
    key: StepKey
    on_end: str = ""
    cause: NotPayload = since(STABLE_KEYS, default=b"")


class ParentClose(enum.Enum):
    """The policy for a child that is open when its parent ends."""

    CANCEL = "cancel"
    TERMINATE = "terminate"
    ABANDON = "abandon"


class Wanted(enum.Enum):
    """The answers that are delivered to the sender's inbox, where each costs an activation."""

    NONE = 0
    REFUSAL = 1
    ANY = 2


@record(931)
@frozen
class Rerun:
    """The work that a fork, or a descendant of a fork, repeats. Since level 6.

    Attributes:
        original: the run that first did this work. All runs that repeat it name the same run.
        era: the position at which the repeated history begins. Children that were started by
            earlier histories are kept.
        has_ended: True if the earlier run has ended, so its open children will follow their
            ``on_parent_close`` policies.
        kept: in a message, the keys of the starts of its target that precede the fork point.
    """

    original: RunId
    era: int
    has_ended: bool
    kept: tuple[StepKey, ...] = ()


@record(1900)
@frozen
class QueueTurn:
    """The shard of a queue to which a child was announced, and the turn (``queues.turns``)."""

    actor: str
    name: str


@record(1903)
@frozen
class SlotHolder:
    """An ancestor that holds a slot of a queue while it waits, and the shard that admitted it."""

    queue: str
    actor: str
    workflow_id: str
    run_id: RunId


@record(505)
@frozen
class StartChild:
    """Start a run, as ``StartRun`` does. Its outcome is the reply. The machine adds ``trace``,
    ``of_fork``, ``rerun``, ``turn``, ``holders`` and ``of_alert``.
    """

    workflow_type: str
    version: int
    arguments: StartInput
    timeout_ns: int = 0
    on_parent_close: ParentClose = ParentClose.CANCEL
    # The parent's handler that gets the outcome, if no code waits for it.
    on_end: str = ""
    trace: str = ""
    # The child's search attributes and retention.
    filing: Filing | None = None
    # True if the parent is a fork, whose origin may already have started this workflow id.
    of_fork: bool = False
    place: QueuePlace | None = None
    delay_ns: int = 0
    if_closed: IfTaken = since(CHILD_IDS_REUSED, default=IfTaken.BY_INPUT)
    rerun: Rerun | None = since(FAITHFUL_FORKS, default=None)
    digest: InputDigest = since(DIGESTS_IN_ADVANCE, default=b"")
    turn: QueueTurn | None = since(CHILDREN_IN_TURN, default=None)
    holders: tuple[SlotHolder, ...] = since(CHILDREN_IN_TURN, default=())
    # True if the child works for the failure handler, so its own failure starts no alert.
    of_alert: bool = since(FAILURE_HANDLERS, default=False)
    # As in ``RunStarted``. A replay does not compare it, because it depends on the node's imports.
    options: str = since(REFUSED_MISTAKES, default="", eq=False)

    @property
    def level(self) -> int:
        """The lowest level of a group whose log may contain it."""
        if self.options:
            return REFUSED_MISTAKES
        is_plain = self.if_closed is IfTaken.BY_INPUT and self.rerun is None and not self.digest
        return MESSAGES if is_plain else CHILD_IDS_REUSED


@record(506)
@frozen
class SendSignal:
    """Send a signal, as ``SignalRun`` does.

    If it ``is_checked``, it is refused when the receiver cannot handle it. The sender's owner then
    fills in ``misfits``: the type and the version of each workflow whose signal of this name does
    not accept the arguments.
    """

    name: str
    arguments: Payload
    trace: str = since(TRACES, default="")
    id: str = since(REPEATABLE_SIGNALS, default="")
    is_checked: bool = since(CHECKED_SIGNALS, default=False, eq=False)
    misfits: tuple[tuple[str, int], ...] = since(CHECKED_SIGNALS, default=(), eq=False)

    @property
    def level(self) -> int:
        """The lowest level of a group whose log may contain it."""
        return CHECKED_SIGNALS if self.is_checked else 1


@record(511)
@frozen
class SendUpdate:
    """Call an update. The update's result is the reply. An empty ``id`` is generated."""

    name: str
    arguments: Payload
    id: str = ""
    trace: str = since(TRACES, default="")


@record(507)
@frozen
class SendCancel:
    reason: str


@record(508)
@frozen
class SendTerminate:
    reason: str


@record(509)
@frozen
class AwaitEnd:
    """Ask for the outcome of a run as the reply. This replaces the sender's requests with a lower
    ``era``, which came from an earlier history or from an actor's earlier message.
    """

    era: int = 0


@record(510)
@frozen
class SendReply:
    """The reply to the message with the same key."""

    outcome: Outcome
    on_end: str = ""


@record(764)
@frozen
class TellQueue:
    """Tell a queue that a run ``joined``, ``began`` or ``left``.

    ``waits`` means that the run with the ids ``parent`` holds a queue slot while it waits for the
    run ``child`` in the same queue. The sender is that parent or one of its descendants. With
    ``announced``, a parent reserves the ``turn`` of a child, so that its children join in order.
    ``skipped`` gives up the turn of a start that created no run. With ``aside``, a run gives its
    slot back until it joins again. A delayed run is ``expected`` to join at the time ``ticket``.

    The machine sends all events but ``overdue``, with which a queue asks about a run that it
    expected at the time ``ticket``. If the run is lost, the answer is ``missing``, with the run's
    ids in ``parent``. Its ``ticket`` repeats the number that the question had in ``priority``.

    With ``step``, the event is about an attempt of that step (``queues.queued_steps``). An attempt
    ``withdrew`` if it left without beginning. If it was ``throttled``, its key must wait for
    ``ticket`` nanoseconds. If the attempt with the number ``priority`` ``overstays``, its body may
    outlive it, and keeps the slot for at most ``ticket`` nanoseconds.
    """

    what: str
    ticket: int = 0
    key: str = ""
    priority: int = 0
    parent: tuple[str, ...] = since(WAITING_PARENTS, default=())
    child: str = since(WAITING_PARENTS, default="")
    turn: str = since(CHILDREN_IN_TURN, default="")
    step: str = since(KEY_LIMITS, default="")


@record(765)
@frozen
class Admit:
    """A queue allows a run to start, or an attempt of its ``step``.

    ``ticket`` counts how often the run has joined the queue, so that an outdated admission can be
    ignored. With ``reports``, the queue wants to be told about the run's next activation.
    """

    ticket: int
    reports: bool
    step: str = since(KEY_LIMITS, default="")


@record(766)
@frozen
class Postpone:
    """Replace the arguments and the delay of a delayed run. ``version`` 0 matches any version."""

    version: int
    arguments: StartInput
    delay_ns: int
    digest: InputDigest = since(DIGESTS_IN_ADVANCE, default=b"")


@record(1760)
@frozen
class TellOrigin:
    """Tell a run the status of its fork, which has another id. Only the machine sends this.

    Since level 10, the news of a completed fork is passed on from each run to its own origin,
    whatever their ids. ``descendant`` then has the workflow id and the run id of that fork.
    """

    level = FORK_STATUSES

    status: RunStatus
    descendant: tuple[str, ...] = since(REPAIRED_ANCESTORS, default=())


@record(1989)
@frozen
class StartAlert:
    """Start the app's failure handler (``machine.alerts.rules``). Only the machine sends this."""

    alert: Alert


Message = (
    TellQueue
    | TellOrigin
    | StartAlert
    | Admit
    | Postpone
    | StartChild
    | SendSignal
    | SendUpdate
    | SendCancel
    | SendTerminate
    | AwaitEnd
    | SendReply
)


def id_of_message(sender: RunId, key: StepKey) -> RunId:
    """The id of what a message creates, such as a child's run. It is the same in every replay."""
    return RunId(blake2b(encode_plain((sender, key)), digest_size=16).hexdigest())


def payload_of(message: Message) -> bytes:
    """The user's values in a message; empty if it has none."""
    if isinstance(message, SendReply):
        return message.outcome.result
    return (
        message.arguments
        if isinstance(message, StartChild | SendSignal | SendUpdate | Postpone)
        else b""
    )


def describe_message(message: Message) -> str:
    """Describe a message for display. The first word is its kind.

    Message keys contain this string, so it must never change for an existing kind.
    """
    match message:
        case StartChild():
            return f"start {message.workflow_type}"
        case SendSignal():
            return f"signal {message.name}"
        case SendUpdate():
            return f"update {message.name}"
        case SendCancel():
            return "cancel"
        case SendTerminate():
            return "terminate"
        case TellQueue():
            return f"queue {message.what}"
        case TellOrigin():
            return f"fork {message.status.value}"
        case StartAlert():
            return "alert"
        case Admit():
            return "admit"
        case Postpone():
            return "postpone"
        case AwaitEnd():
            return "wait for the result"
        case SendReply():
            return f"reply ({message.outcome.status.value})"
