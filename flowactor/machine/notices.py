"""Notices tell the rest of a node what an applied log entry has changed.

The state machine cannot start a step or wake a task itself. Instead, applying an entry returns
notices, and the node's actors react to them. For example, a signal produces ``InboxGrew``, which
prompts the run's owner to read the inbox.

Notices are only hints: actors read the state itself from the machine, by position (rule
*one_delivery_path*). The exception is ``Advanced``, which carries the events it consumed, because
they are no longer in the state.
"""

from collections.abc import Mapping, Sequence

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.identity import NodeId, RunId, SessionId, Slot, StepKey, TimerKey
from flowactor.machine.commands import Send
from flowactor.machine.events import RunEvent
from flowactor.machine.forks.plan import ForkPlan
from flowactor.machine.history import Checkpoint
from flowactor.machine.messages.operations import Delivered, Lane
from flowactor.machine.operations import Advance
from flowactor.machine.queues.state import News
from flowactor.machine.replies import Done, Rejected, Reply, RunStatus
from flowactor.machine.state import RunSummary


@fast_frozen
class RunOpened:
    """A run was opened. ``RunStarted`` is the first item of its inbox."""

    run_id: RunId


@fast_frozen
class Advanced:
    """An activation has been committed.

    The run is now at ``position``. ``events`` are the events that ``advance`` consumed, in order,
    and ``row`` is its row number in the history. Within a run, ``advance.now_ns`` never decreases.
    """

    run_id: RunId
    position: int
    advance: Advance
    events: tuple[RunEvent, ...]
    row: int = 0


@fast_frozen
class InboxGrew:
    """The run's inbox has at least one new item."""

    run_id: RunId


@frozen
class StepsDue:
    """The backoff of these steps has ended. Their new attempts must be started, in this order."""

    run_id: RunId
    steps: tuple[StepKey, ...]


@frozen
class ProgressRecorded:
    """A step has recorded stream values, checkpoints or new heartbeat details."""

    run_id: RunId
    values: int
    checkpoints: tuple[Checkpoint, ...] = ()


@frozen
class SlotKept:
    """A running attempt was given up, and its queue keeps the slot until ``owner`` reports that the
    body has ended. ``slot`` has the queue's actor, and the attempt's id in that queue.
    """

    run_id: RunId
    owner: NodeId
    step: StepKey
    attempt: int
    slot: tuple[str, str]


@frozen
class OwnerChanged:
    """A run has a new owner. Moves to a less busy node are not logged.

    The new owner must start every running step with its new attempt.
    """

    run_id: RunId
    workflow_id: str
    owner: NodeId
    epoch: int


@frozen
class OwnerBalanced(OwnerChanged):
    """A run that has woken up goes to a less busy node. This is routine, so it is not logged."""


@frozen
class RunParked:
    """A run was parked, and cannot continue for this reason.

    ``task`` is the path of its task, if any.
    """

    run_id: RunId
    workflow_id: str
    reason: str
    task: str = ""


@frozen
class RunResumed:
    run_id: RunId


@frozen
class HoldChanged:
    """A pause or a delay has begun or ended. ``timers`` were armed by the admission of a fork.
    ``until_ns`` is the end of the delay that is left, or 0.
    """

    run_id: RunId
    is_held: bool
    timers: tuple[tuple[TimerKey, int], ...] = ()
    until_ns: int = 0


@frozen
class RunForked:
    """The run that was just opened has its history, and these timers with their due times."""

    run_id: RunId
    plan: ForkPlan
    timers: tuple[tuple[TimerKey, int], ...]


@fast_frozen
class RunClosed:
    run_id: RunId
    status: RunStatus


@frozen
class RunLeft:
    """The run's slot was frozen. This group must do nothing more for it: the run has no owner, and
    everything decided before ``epoch`` is obsolete.
    """

    run_id: RunId
    epoch: int


@frozen
class RunArrived:
    """An open run is available with its complete history. It came from another group, or its slot
    is no longer frozen. ``OwnerChanged`` with a higher epoch follows, unless the run is parked.
    """

    run_id: RunId
    epoch: int


@frozen
class ActorIdled:
    """A keyed actor has left the open runs. Everything decided before ``epoch`` is obsolete."""

    run_id: RunId
    epoch: int


@frozen
class ActorWoke:
    """An idle keyed actor is among the open runs again."""

    run_id: RunId
    owner: NodeId


@frozen
class RunUnloaded:
    """A run has become dormant. Everything decided before ``epoch`` is obsolete."""

    run_id: RunId
    epoch: int


@frozen
class RunWoke:
    """A dormant run is loaded again. If ``owner`` is 0, its previous owner cannot take it, and
    ``OwnerChanged`` or ``RunParked`` follows.
    """

    run_id: RunId
    owner: NodeId


@frozen
class SlotsLeft:
    """These slots were frozen. This group no longer serves their contents."""

    slots: tuple[Slot, ...]


@frozen
class MoveWentOn:
    """This group has reached the next phase of a move, so the next operation can be proposed."""

    move: int


@frozen
class MessageSent:
    """A run has sent its message ``number``."""

    lane: Lane
    number: int
    send: Send


@frozen
class MessageHandled:
    """A message has reached the group of its target, which has accepted or refused it."""

    lane: Lane
    number: int
    send: Send
    answer: Done | Rejected


@fast_frozen
class VariableChanged:
    """A stand-alone variable has a new version; 0 means that it was deleted."""

    name: str
    version: int


@frozen
class NodeAnnounced:
    node: NodeId
    incarnation: str


@frozen
class OperationRefused:
    """An internal operation changed nothing. ``run_id`` is empty if it did not concern a single
    run. ``stale`` is True if the state had changed since the decision, and False if the operation
    was never possible.

    Nodes do not log this notice, because repeated and outdated proposals are normal. To see it, use
    a ``cluster.group.probe.Probe``, or the ``notices`` that ``group.apply`` returns in the tests.
    """

    run_id: str
    operation: str
    reason: str
    stale: bool = True


@frozen
class RunImported:
    """A closed run was imported. If ``is_current``, its workflow id now refers to this run."""

    run: RunSummary
    is_current: bool


@frozen
class RunDeleted:
    """A closed run was deleted, either because its retention has ``expired`` or on request."""

    run_id: RunId
    workflow_id: str
    expired: bool


@frozen
class ActorHandled:
    """A message of a keyed actor has ``completed`` or ``failed``."""

    actor_type: str
    outcome: str


@fast_frozen
class QueueDecided:
    """The machine has handled messages of a queue's actor itself (``queues.direct``).

    Attributes:
        taken: the messages that it has taken from the inbox, by number.
        news: the events of this log entry, which it has handled after these messages.
        writes: the rows of the actor that have changed.
    """

    run_id: RunId
    now_ns: int
    taken: Mapping[int, RunEvent]
    news: Sequence[News]
    writes: Mapping[bytes, bytes]
    admissions: Sequence[Send]


@frozen
class MessageRedelivered:
    """The failed message ``number`` of a keyed actor is in its inbox again, as ``new_number``."""

    run_id: RunId
    number: int
    new_number: int


@frozen
class MessagesDiscarded:
    """A keyed actor no longer has its failed messages from number ``first`` to ``last``."""

    run_id: RunId
    first: int
    last: int


Notice = (
    RunOpened
    | Advanced
    | InboxGrew
    | StepsDue
    | ProgressRecorded
    | SlotKept
    | OwnerChanged
    | RunParked
    | RunResumed
    | HoldChanged
    | RunForked
    | RunClosed
    | RunDeleted
    | RunImported
    | RunLeft
    | RunArrived
    | SlotsLeft
    | MoveWentOn
    | MessageSent
    | MessageHandled
    | VariableChanged
    | NodeAnnounced
    | OperationRefused
    | ActorIdled
    | ActorWoke
    | RunUnloaded
    | RunWoke
    | ActorHandled
    | QueueDecided
    | MessageRedelivered
    | MessagesDiscarded
)


@fast_frozen
class Applied:
    """The outcome of one log entry. ``replies`` are (session, sequence, reply) in log order.
    Sequence 0 is the opening of a session, or an operation that carries messages.
    """

    replies: tuple[tuple[SessionId, int, Reply | Delivered], ...]
    notices: tuple[Notice, ...]
