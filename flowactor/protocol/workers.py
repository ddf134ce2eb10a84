"""The messages between a worker and a node.

A worker connects like a client, with the entry ``worker=1`` in its hello. Each frame is then an
array of the records below. Workers in other languages depend on them, so fields are only appended.

The node gives each attempt on a connection a ``number``, which all messages about it repeat::

    Offer -> Take -> Begin -> Report ... -> Ended
                  -> Nothing            -> Stop
                  -> AskGaps -> Gaps -> Begin or Nothing
    Begin (adopt) -> Report ... -> Ended
                  -> Unknown

Messages cross on the wire, so both sides ignore a message about a number that they have finished
with. A *value* is a payload (``bytes``), or JSON text (``str``) if ``Join`` asks for that.
"""

from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload, Payload
from flowactor.codec.record_layouts import record, since
from flowactor.codec.row_keys import RowKeys
from flowactor.levels import (
    ATTEMPT_DETAILS,
    ATTEMPT_REASONS,
    AWAITED_CLEANUP,
    AWAITED_TASKS,
    DECLARED_FUNCTIONS,
    FAIR_PROCESSES,
    KEPT_BODIES,
    PROCESS_WAITS,
    SAGAS_AWAIT_STEPS,
    SEALED_ROWS,
    STEP_MODULES,
    STOP_REASONS,
)
from flowactor.machine.failures import Failure, Frame

WORKER_FACT: Final = "worker"
WORKER_PROTOCOL: Final = "1"
"""The name and the value of the entry in the hello of a worker."""
PAYLOADS: Final = "payload"
JSON: Final = "json"
"""The forms of values."""


# -- from the worker -------------------------------------------------------------------------------


@record(1280)
@frozen
class Join:
    """The first message of a worker.

    Attributes:
        name: identifies the worker to people. It is the same on all of its connections.
        steps: the label and the name of each step that the worker executes.
        slots: how many bodies the worker runs at once, for all nodes together.
        lease_ms: the node gives up on the worker after this much silence.
        values: ``PAYLOADS`` or ``JSON``.
    """

    name: str
    steps: tuple[tuple[str, str], ...]
    slots: int
    lease_ms: int
    values: str = PAYLOADS


@record(1281)
@frozen
class Take:
    """The worker has reserved the slots of an offer, until ``Begin`` or ``Nothing`` arrives."""

    number: int


@record(1286)
@frozen
class Logged:
    """A log line of a body. ``time_us`` counts microseconds since the epoch, and ``level`` is a
    word such as ``info``.
    """

    time_us: int
    level: str
    text: str


@record(1282)
@frozen
class Report:
    """News from a running body.

    Attributes:
        is_heartbeat: the body has sent a heartbeat.
        details: the value that goes with it, or None to keep the previous value.
        values: stream values, each with the name of its stream.
        is_preparing: the worker holds the body back, for example because its process is starting.
            Its time limits count from the next report without this flag.
    """

    number: int
    is_heartbeat: bool = True
    details: Payload | str | None = None
    values: tuple[tuple[str, Payload | str], ...] = ()
    lines: tuple[Logged, ...] = ()
    is_preparing: bool = False


@record(1287)
@frozen
class Raised:
    """An error of a body. Python workers send a ``Failure`` instead, which has more details."""

    error_type: str
    message: str
    may_retry: bool = True


@record(1288)
@frozen
class OutOfTime:
    """The worker has cancelled the body at its time limit. ``frames`` show where it was."""

    frames: tuple[Frame, ...] = ()


@record(1283)
@frozen
class Ended:
    """The body has ended with a value or an error."""

    number: int
    outcome: Payload | str | Raised | Failure | OutOfTime


@record(1284)
@frozen
class Unknown:
    """The worker does not hold the body that it was asked to adopt."""

    number: int


@record(2790)
@frozen
class Unclaimed:
    """A body or result for which no node waits. The fields come from its ``Begin``."""

    key: str
    run_id: str
    scope: tuple[int, ...]
    step: str
    occurrence: int


@record(1285)
@frozen
class Beat:
    """The worker is alive. The node answers with ``Nodes``.

    Attributes:
        count: chosen by the worker, and repeated in the answer.
        keys: the idempotency keys of the bodies and results that the worker holds.
        is_draining: the worker takes no more offers.
        unclaimed: what the worker would keep beyond its lease, unless the answer refuses it.
        process_waits: from Python workers, the ``steps`` and ``error`` of each ``ProcessWait``.
    """

    count: int
    keys: tuple[str, ...] = ()
    is_draining: bool = False
    unclaimed: tuple[Unclaimed, ...] = since(KEPT_BODIES, default=())
    process_waits: tuple[tuple[int, str], ...] = since(PROCESS_WAITS, default=())


@record(1289)
@frozen
class SaveCheckpoint:
    """Record the payload of an ``fa.compute`` in a step. The node sends ``CheckpointAnswer`` once
    it is committed. ``request`` is chosen by the worker, and repeated in the answer.
    """

    number: int
    request: int
    key: str
    value: Payload


@record(1290)
@frozen
class LoadCheckpoints:
    """Read a page of the checkpoints of a step. ``cursor`` is None for the first page."""

    number: int
    request: int
    cursor: int | None


@record(1291)
@frozen
class BodyEnded:
    """The function of an attempt with ``Begin.reports_end`` has ended. After a timeout or a
    ``Stop``, that can be long after the attempt.
    """

    number: int


@record(2590)
@frozen
class TasksEnding:
    """An attempt with ``Begin.cancel_timeout_ms`` has timed out, and its asyncio tasks are still
    ending. ``Ended`` follows within that time.
    """

    number: int


@record(2750)
@frozen
class AtGate:
    """An attempt with ``Begin.asks_at_gate`` is ready to call its body, and awaits ``OpenGate``."""

    number: int


@record(2950)
@frozen
class Gaps:
    """The answer to ``AskGaps``. Each of the ``fields`` is a ``FieldGap``."""

    number: int
    fields: tuple[tuple[str, str, bool], ...]


AboutAttempt = (
    Take
    | AtGate
    | Report
    | Ended
    | BodyEnded
    | TasksEnding
    | Unknown
    | SaveCheckpoint
    | LoadCheckpoints
)
FromWorker = Join | Beat | Gaps | AboutAttempt


# -- from the node ---------------------------------------------------------------------------------


@record(1300)
@frozen
class Offer:
    """An attempt is waiting. The worker answers with ``Take`` once it has reserved ``slots``, which
    never exceeds the number in its ``Join``.
    """

    number: int
    slots: int


@record(1301)
@frozen
class Begin:
    """Run a body. This is the answer to ``Take``, unless ``adopt`` is set.

    Attributes:
        adopt: attach the attempt to the body or result with this key, or answer ``Unknown``.
        step: the name of the step.
        arguments: an array. As JSON, it has an item for every parameter.
        key: the idempotency key, which is the same for all attempts of a step.
        attempt: counts from 1.
        slots: how many of the reserved slots the body needs. The others are free again.
        timeout_ms, heartbeat_ms: the time limits of the attempt, which the node enforces; 0 if
            there is none.
        details: the value of the last heartbeat of an earlier attempt.
        trace: the W3C ``traceparent`` of the attempt's span, optionally followed by a space and the
            ``tracestate``. It is empty if the node does not trace.
        context: the names and values of the caller's ``fa.context``.
        scope, occurrence, non_retryable, level, run_level, original_run_id: for Python workers; see
            ``StepInfo`` and ``StepCall``.
        cleanup_ms: for Python workers. If it is set, a body that is cancelled or times out gets
            this long to end, and is then answered with ``Ended``, even after a ``Stop``.
        label, in_process: for Python workers, which may have several variants of the step.
        is_last_attempt, task: for Python workers; see ``StepInfo``.
        reports_end: for Python workers. Send ``BodyEnded`` once the function has really ended.
        module: for Python workers, the module of the step that the workflow has called.
        identity: for Python workers; see ``workflow.namesakes``.
        queue, priority: for Python workers, from ``StepInfo.place``.
        is_repeatable: for Python workers; see ``RetryRule``. Below level 13, a node says so only
            for a step with ``in_process``.
        cancel_timeout_ms: for Python workers; see ``StepCall`` and ``TasksEnding``.
        row_keys, lost_commits: for Python workers; see ``StepInfo``.
        has_deadline_first: for Python workers; see ``StopNote``.
        asks_at_gate: for Python workers. Send ``AtGate`` before you call the body.
    """

    number: int
    adopt: bool
    step: str
    arguments: Payload | str
    key: str
    attempt: int
    slots: int
    timeout_ms: int
    heartbeat_ms: int
    details: Payload | str | None
    workflow_id: str
    run_id: str
    workflow_type: str
    trace: str
    context: tuple[tuple[str, str], ...]
    scope: tuple[int, ...]
    occurrence: int
    non_retryable: tuple[str, ...]
    level: int
    run_level: int
    original_run_id: str
    cleanup_ms: int = since(AWAITED_CLEANUP, default=0)
    label: str = since(ATTEMPT_DETAILS, default="")
    in_process: bool = since(ATTEMPT_DETAILS, default=False)
    is_last_attempt: bool = since(ATTEMPT_DETAILS, default=False)
    task: str = since(ATTEMPT_DETAILS, default="")
    reports_end: bool = since(SAGAS_AWAIT_STEPS, default=False)
    module: str = since(STEP_MODULES, default="")
    queue: str = since(FAIR_PROCESSES, default="")
    priority: int = since(FAIR_PROCESSES, default=0)
    is_repeatable: bool = since(FAIR_PROCESSES, default=False)
    cancel_timeout_ms: int = since(AWAITED_TASKS, default=0)
    row_keys: RowKeys | None = since(SEALED_ROWS, default=None)
    lost_commits: int = since(ATTEMPT_REASONS, default=0)
    asks_at_gate: bool = since(ATTEMPT_REASONS, default=False)
    identity: str = since(DECLARED_FUNCTIONS, default="")
    has_deadline_first: bool = since(STOP_REASONS, default=False)


@record(1302)
@frozen
class Nothing:
    """The offer is withdrawn, so its slots are free again. This may arrive before ``Take`` is
    sent.
    """

    number: int


@record(1303)
@frozen
class Stop:
    """The node no longer waits for this attempt. With ``cancel``, the body must end. Otherwise it
    may continue for a lease, so that the next owner of its run can adopt it. ``is_timeout``
    tells Python workers that the attempt has exceeded a time limit.
    """

    number: int
    cancel: bool
    is_timeout: bool = since(STOP_REASONS, default=False)


@record(2591)
@frozen
class TimeOut:
    """An attempt with ``Begin.cancel_timeout_ms`` has exceeded a time limit of the node. Cancel
    the body, and answer with ``OutOfTime`` once its asyncio tasks have ended.
    """

    number: int


@record(2751)
@frozen
class OpenGate:
    """The answer to ``AtGate``: the log has the start of the attempt, so its body may begin."""

    number: int


@record(2951)
@frozen
class AskGaps:
    """Asks a Python worker that has taken an offer how its classes differ from the ``description``
    of a step's arguments. A node asks once on each connection for a step and a description.
    """

    number: int
    step: str
    description: NotPayload


@record(1304)
@frozen
class Nodes:
    """The answer to a ``Beat``: its ``count``, and the id and address of every node. ``refused``
    has the keys among ``Beat.unclaimed`` that no owner will adopt.
    """

    count: int
    nodes: tuple[tuple[int, str], ...]
    refused: tuple[str, ...] = since(KEPT_BODIES, default=())


@record(1305)
@frozen
class CheckpointAnswer:
    """The answer to ``SaveCheckpoint`` or ``LoadCheckpoints``.

    Attributes:
        values: keys and payloads. A key on a later page replaces the same key on an earlier page.
        cursor: for the next page; 0 after the last one.
        error: why the request has failed.
    """

    number: int
    request: int
    values: tuple[tuple[str, Payload], ...] = ()
    cursor: int = 0
    error: Failure | None = None


FromNode = Offer | AskGaps | Begin | Nothing | Stop | OpenGate | TimeOut | Nodes | CheckpointAnswer
