"""The events of a run: everything that its workflow code learns from the outside.

An event waits in the run's inbox until the code consumes it, and then becomes part of the history.
For example, a workflow that calls one step and then sleeps consumes ``RunStarted``,
``StepCompleted`` and ``TimerFired``. A replay feeds it the same events in the same order.
"""

import enum

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload, Payload, StartInput
from flowactor.codec.record_layouts import record, since
from flowactor.identity import RunId, StepKey, TimerKey
from flowactor.levels import (
    ACCOUNTED_RETRIES,
    CHECKED_RETRIES,
    CHECKED_SIGNALS,
    CONTINUE_AS_NEW,
    CONTINUE_IN_NEW_VERSION,
    FAILED_MESSAGES,
    FAILING_STEPS,
    FAILURE_HANDLERS,
    GUARDED_RETRIES,
    KEPT_KEYS,
    REFUSED_MISTAKES,
    REPAIR,
    REPLACED_STEPS,
    RESUMED_STEPS,
    RETRIED_MESSAGES,
    REUSED_CALLS,
    RUN_CONTEXTS,
    RUN_LEVELS,
    SCHEDULED_TIMES,
    STABLE_KEYS,
    TASK_NAMES,
    TRACES,
    UNKNOWN_OUTCOMES,
)
from flowactor.machine.failures import Failure
from flowactor.machine.replies import Done, Rejected, RunStatus


@record(501)
@frozen
class Outcome:
    """The outcome of a run or an update. ``refused`` applies only to an update. Since level 4."""

    status: RunStatus
    result: Payload = b""
    failure: Failure | None = None
    reason: str = ""
    refused: bool = False


class CallRole(enum.Enum):
    """What a finished call has to do with the errors that a retry repairs. Since level 10."""

    NONE = 0
    """It did not follow such an error, or it was made to handle one."""
    OTHER_ITEM = 1
    """It is the work of an item that has not failed, such as the next turn of a loop."""
    CLOSING = 2
    """It may have needed the failed work, as a ``publish()`` after a loop does."""
    CLEANUP_BATCH = 3
    """It is cleanup, which runs again, but has handled a batch: ``finally: flush(rows)``."""


@record(1800)
@frozen
class EarlierCall:
    """A step or a message of a fork's origin after the fork point. Since level 8.

    Attributes:
        number: its index in the list that the fork has started with.
        outcome: set if it has completed. The same call in the fork gets this outcome at once.
        target: the workflow id to which a message was sent; empty for a step.
        run_id: the run of a child. Without an ``outcome``, the fork waits for that run.
        first_key: how the receiver of an unfinished call recognizes it: the prefix of a step's
            first idempotency key, or the id of an update.
        is_checked: the retry matches by ``call_matching``, which needs the fields below. Otherwise
            it matches by arguments alone.
        context, is_handling: see ``CallNote``. They count only if ``is_known``.
        is_unique: the origin has made no equal call, also before the fork point.
        is_kept: it was made before the fork point, and the fork executes it again.
        role: whether it was another item's work or a closing call, if it followed an error.
        has_checkpoints: it is an unfinished step that has recorded results.
        needs_decision: the retry asks before it reuses this closing call, or puts the items
            of this cleanup into another batch.
        may_be_undone: it has finished, and nothing shows whether a saga has compensated it. The
            retry asks about it as about a closing call.
    """

    number: int
    key: StepKey
    arguments: Payload
    outcome: Outcome | None = None
    target: str = ""
    run_id: str = ""
    first_key: str = ""
    is_checked: bool = since(CHECKED_RETRIES, default=False)
    context: Payload = since(CHECKED_RETRIES, default=b"")
    is_handling: bool = since(CHECKED_RETRIES, default=False)
    is_known: bool = since(CHECKED_RETRIES, default=False)
    is_unique: bool = since(CHECKED_RETRIES, default=False)
    is_kept: bool = since(CHECKED_RETRIES, default=False)
    has_checkpoints: bool = since(CHECKED_RETRIES, default=False)
    role: CallRole = since(ACCOUNTED_RETRIES, default=CallRole.NONE)
    needs_decision: bool = since(ACCOUNTED_RETRIES, default=False)
    may_be_undone: bool = since(GUARDED_RETRIES, default=False)

    @property
    def is_message(self) -> bool:
        return bool(self.target)

    @property
    def kind(self) -> tuple[str, bool]:
        """A key that is equal for all calls of one step, or for all messages with one name."""
        return self.key[1], self.is_message

    @property
    def has_work(self) -> bool:
        """True if executing this call from scratch would repeat an effect."""
        return self.is_reused or self.has_checkpoints

    @property
    def is_reused(self) -> bool:
        """True if a fork does not do the work of this call again."""
        return self.outcome is not None or bool(self.run_id)


@record(735)
@frozen
class Origin:
    """The identity of the run from which a fork was made.

    Until the ``Forked`` event, the fork's code sees these ids instead of its own, so that it
    replays the kept history exactly. ``earlier`` is normally part of ``Forked``. A fork that keeps
    no activations has it here, because its code starts before that event. Such a fork also has
    ``decimals``, the settings of the decimal context that the origin's code has used.
    """

    workflow_id: str
    run_id: RunId
    started_ns: int
    # The seed of the origin's random numbers. For a fork of a fork, it is the first run's id.
    seed: RunId
    earlier: tuple[EarlierCall, ...] = since(REUSED_CALLS, default=())
    decimals: str = since(RUN_CONTEXTS, default="")


@record(2310)
@frozen
class KeptKey:
    """The idempotency key that a fork takes over from an unfinished call. Since level 11.

    Attributes:
        digest: a digest of the arguments with which the key was used, if they are known.
        first_key: ``EarlierCall.first_key``, if the origin is a fork that has not reached the
            call. Another call may have the same ``step`` then.
        arguments: those arguments, if the fork needs them and has room for them.
        context: the call's context and captured data, as in ``CallNote``.
    """

    step: StepKey
    key: str
    digest: NotPayload = b""
    first_key: str = ""
    arguments: Payload = b""
    context: Payload = b""


@record(2470)
@frozen
class UnknownCall:
    """A call of a fork's origin that may have had its effect. Since level 12.

    Attributes:
        kept: its key and its arguments. The key of a failed update is the identity of its message,
            in hexadecimal. It is empty if the call cannot be repeated under the same key.
        target: the workflow id to which an update was sent; empty for a step.
        first_key: as in ``EarlierCall``.
        doubt: why keeping its key may be wrong. Empty if nothing suggests that.
    """

    kept: KeptKey
    target: str = ""
    first_key: str = ""
    doubt: str = ""


@record(2471)
@frozen
class UnknownCalls:
    """The calls that a fork with ``keys="keep"`` must account for. Since level 12.

    Attributes:
        known: digests of the origin's names of calls, and of its other calls with these names.
        may_ask: False if the caller has chosen a matching that never asks.
    """

    calls: tuple[UnknownCall, ...]
    known: tuple[NotPayload, ...]
    may_ask: bool


@record(2490)
@frozen
class CheckpointedCalls:
    """The unfinished calls of a fork's origin that have recorded checkpoints. Since level 12.

    Attributes:
        calls: the calls that the fork compares with its own calls in the same places. They have
            no keys, and only calls that have run an agent have their arguments.
        may_start_over: False only if a client before level 13 has not chosen the fork's ``keys``.
    """

    calls: tuple[KeptKey, ...]
    may_start_over: bool


@record(2850)
@frozen
class Caution:
    """A reason why a retry must not begin unasked. Since level 13.

    Attributes:
        text: a sentence for the question. It contains none of the user's values.
        step: the step whose option ``after_repair`` settles it, if any.
        workflow_type: the type that has called that step, if it was an ancestor of the run.
    """

    text: str
    step: str = ""
    workflow_type: str = ""


@record(2851)
@frozen
class Guards:
    """Marks a fork that lets no call run on a guess, and has its cautions. Since level 13."""

    cautions: tuple[Caution, ...] = ()


@record(736)
@frozen
class Forked:
    """The fork point: everything before this event is kept from the origin. From here on the code
    sees these ids.

    ``resumed`` lists the calls of steps that the origin left unfinished and the fork resumes, each
    with the prefix of its first idempotency key. Below level 7, that is the id of the run that
    first attempted it. ``earlier`` has the origin's calls after the fork point. The origin's code
    has already handled the first ``replayed`` events of the fork's inbox. ``kept_keys`` and
    ``unknown`` are set only if the fork was started with ``keys="keep"``.
    """

    workflow_id: str
    run_id: RunId
    origin_id: str
    origin_run_id: RunId
    resumed: tuple[tuple[StepKey, RunId], ...] = since(RESUMED_STEPS, default=())
    earlier: tuple[EarlierCall, ...] = since(REUSED_CALLS, default=())
    replayed: int = since(CHECKED_RETRIES, default=0)
    kept_keys: tuple[KeptKey, ...] = since(KEPT_KEYS, default=())
    unknown: UnknownCalls | None = since(UNKNOWN_OUTCOMES, default=None)
    checkpointed: CheckpointedCalls | None = since(REPLACED_STEPS, default=None)
    guards: Guards | None = since(GUARDED_RETRIES, default=None)

    @property
    def is_redelivery(self) -> bool:
        """True for the plan of a ``FailedDelivery``."""
        return self.run_id == self.origin_run_id


@record(2853)
@frozen
class KeptCheckpoint:
    """A checkpoint that a redelivery inherits. Its fields are as in ``history.Checkpoint``. Since
    level 13.
    """

    step: StepKey
    key: str
    value: Payload
    arguments: Payload


@record(2852)
@frozen
class FailedDelivery:
    """What an actor's failed message has done, for its redelivery. Since level 13.

    Attributes:
        plan: as for a retry. Both its run ids are the actor's.
        seed: the identity of the message's first delivery, from which its random values derive.
        argument_digests: for the unfinished steps that this delivery has called, the digests of
            the arguments to which their checkpoints belong.
        refused: the steps whose only attempt has raised a final error. The plan lists them as
            unknown, and the state machine removes the ones that have no checkpoints.
        checkpoints: what the unfinished steps have recorded. The state machine adds them.
    """

    plan: Forked
    seed: NotPayload = b""
    argument_digests: tuple[tuple[StepKey, Payload], ...] = ()
    refused: tuple[StepKey, ...] = ()
    checkpoints: tuple[KeptCheckpoint, ...] = ()


class Subject(enum.Enum):
    """What a retry has asked about. Since level 12."""

    RESULT = 0
    """Whether a call gets the result of a finished call."""
    KEY = 1
    """Whether a call gets the idempotency key of a call whose outcome is unknown."""
    NEW_KEY = 2
    """Whether a call may run although it cannot have that key."""


@record(2000)
@frozen
class CallDecided:
    """An operator's decision whether a retry reuses a call's earlier result. Since level 9.

    Attributes:
        call: the key of the call, as people see it.
        reuses: it gets the earlier result or key. Otherwise it is executed with a new key.
        is_for_remaining: it also holds for the later calls of that step outside a repair.
        run_id: the run that has asked. Its forks may inherit the event, but only to draw the same
            random values.
    """

    call: str
    reuses: bool
    is_for_remaining: bool
    run_id: str
    subject: Subject = since(UNKNOWN_OUTCOMES, default=Subject.RESULT)


@record(1988)
@frozen
class Alert:
    """A run that has failed, timed out or been parked. ``context`` holds arguments that carry the
    run's context. Since level 8. With ``step``, the run is open and that step keeps failing.
    """

    workflow_id: str
    run_id: RunId
    workflow_type: str
    version: int
    parent_id: str
    status: RunStatus
    reason: str
    failure: Failure | None
    context: Payload
    step: str = since(FAILING_STEPS, default="")
    task: str = since(TASK_NAMES, default="")


@record(10)
@fast_frozen
class RunStarted:
    """The first event of every run. ``arguments`` is the payload of the argument tuple.

    ``level`` is the group's level when the run started. Its rules apply to everything that the code
    can observe, until the run ends and in every replay. After continue-as-new, ``position`` is the
    number of earlier activations. ``scheduled`` is the time for which a schedule started the run,
    in ISO 8601. After a move to a new version, ``earlier_signals`` are the names of the signals
    that the previous version handled. The new version must not drop those. A child has an
    ``identity`` (see ``call_identities``). ``generation`` counts how often the run has continued.
    A failure handler gets its argument and its context from ``alert``. ``options`` describes the
    options with which a parent has started a workflow that it does not know (``keywords``).
    """

    arguments: StartInput
    level: int = since(RUN_LEVELS, default=1)
    position: int = since(CONTINUE_AS_NEW, default=0)
    origin: Origin | None = since(REPAIR, default=None)
    scheduled: str = since(SCHEDULED_TIMES, default="")
    earlier_signals: tuple[str, ...] = since(CONTINUE_IN_NEW_VERSION, default=())
    identity: NotPayload = since(STABLE_KEYS, default=b"", eq=False)
    generation: int = since(STABLE_KEYS, default=0, eq=False)
    alert: Alert | None = since(FAILURE_HANDLERS, default=None)
    options: str = since(REFUSED_MISTAKES, default="", eq=False)


@record(11)
@fast_frozen
class StepCompleted:
    """A step or ``compute`` returned. ``result`` is the payload of its value."""

    step: StepKey
    attempt: int
    result: Payload


@record(12)
@frozen
class StepEnded:
    """A step failed permanently, after ``attempts`` attempts. No retry follows."""

    step: StepKey
    attempts: int
    failure: Failure


@record(13)
@frozen
class TimerFired:
    timer: TimerKey
    due_ns: int


@record(14)
@frozen
class SignalReceived:
    """``arguments`` is the payload of the handler's argument tuple. A signal has the ``id``
    that its sender gave it, or a ``cause`` (see ``call_identities``), or both if the id is reused.
    It ``may_be_dropped`` if an older run has sent it, which expects that of a missing handler.
    """

    name: str
    arguments: Payload
    trace: str = since(TRACES, default="")
    cause: NotPayload = since(STABLE_KEYS, default=b"", eq=False)
    id: str = since(STABLE_KEYS, default="", eq=False)
    delivery: FailedDelivery | None = since(RETRIED_MESSAGES, default=None, eq=False)
    may_be_dropped: bool = since(CHECKED_SIGNALS, default=False, eq=False)


@record(550)
@frozen
class UpdateReceived:
    """``arguments`` is the payload of the handler's argument tuple. An update has a ``cause`` if a
    run has sent it without giving it an id, or if its id is reused.
    """

    id: str
    name: str
    arguments: Payload
    trace: str = since(TRACES, default="")
    cause: NotPayload = since(STABLE_KEYS, default=b"", eq=False)


@record(560)
@frozen
class PromiseSettled:
    """A promise was resolved with the payload ``value``, or rejected with ``failure``."""

    key: str
    value: Payload = b""
    failure: Failure | None = None


@record(15)
@frozen
class CancelRequested:
    reason: str


@record(502)
@frozen
class MessageAnswered:
    """The run's message with this key was accepted or refused. Since level 4."""

    key: StepKey
    target: str
    answer: Done | Rejected


@record(503)
@frozen
class ReplyReceived:
    """Another run has replied to the message with this key. Since level 4."""

    key: StepKey
    workflow_id: str
    run_id: RunId
    outcome: Outcome
    # The keyed actor's handler that gets the reply. Empty if code is waiting for the reply.
    on_end: str = ""
    cause: NotPayload = since(STABLE_KEYS, default=b"", eq=False)
    delivery: FailedDelivery | None = since(RETRIED_MESSAGES, default=None, eq=False)


@record(600)
@frozen
class Reminder:
    """A message from a keyed actor to itself. Message number ``set_by`` has set it. A reminder that
    failed and is ``redelivered`` no longer has a row, so it cannot be replaced or removed.
    """

    name: str
    key: str
    arguments: Payload
    due_ns: int
    set_by: int
    redelivered: bool = since(FAILED_MESSAGES, default=False)
    cause: NotPayload = since(STABLE_KEYS, default=b"", eq=False)
    delivery: FailedDelivery | None = since(RETRIED_MESSAGES, default=None, eq=False)


RunEvent = (
    MessageAnswered
    | ReplyReceived
    | RunStarted
    | Forked
    | CallDecided
    | StepCompleted
    | StepEnded
    | TimerFired
    | SignalReceived
    | UpdateReceived
    | PromiseSettled
    | CancelRequested
    | Reminder
)


def handler_name(event: RunEvent) -> str:
    """The handler of a keyed actor that the event calls; empty if it is not a message."""
    if isinstance(event, ReplyReceived):
        return event.on_end
    return event.name if isinstance(event, UpdateReceived | SignalReceived | Reminder) else ""


def is_actor_message(event: RunEvent) -> bool:
    """True if the event is a new message for a keyed actor, which handles one message at a time.

    Other events, such as step results, belong to the message that the actor is already handling.
    """
    return bool(handler_name(event))
