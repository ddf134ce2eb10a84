"""The events of a run: the input of its interpreter, in order of consumption."""

from attrs import frozen

from flowactor.codec.records import record, since
from flowactor.identity import StepKey, TimerKey

__all__ = [
    "CancelRequested",
    "Failure",
    "Frame",
    "PromiseSettled",
    "RunEvent",
    "RunStarted",
    "SignalReceived",
    "StepCompleted",
    "StepEnded",
    "TimerFired",
    "UpdateReceived",
]


@record(16)
@frozen
class Frame:
    """A line of code that an exception passed through. ``file`` is relative to the directory on the
    import path, so it does not depend on where the code is installed. ``text`` is the source line.
    """

    file: str
    line: int
    function: str
    text: str


@record(1)
@frozen
class Failure:
    """An exception as a value (rule *errors_are_values*): the parts that survive replay.

    ``error_type`` is ``module.QualifiedName``. ``details`` is a payload with the exception's
    fields, or ``b""``. ``notes`` are the texts passed to ``add_note``. ``traceback`` has the
    outermost frame first. It is stored for people and never compared, because lines move.
    ``was_handled`` means that the failure occurred while ``cause`` was handled, and is not a
    consequence that the code declared.
    """

    error_type: str
    message: str
    details: bytes = b""
    cause: "Failure | None" = None
    notes: tuple[str, ...] = ()
    retryable: bool = True
    traceback: tuple[Frame, ...] = since(3, default=(), eq=False)
    was_handled: bool = since(3, default=False)


@record(10)
@frozen
class RunStarted:
    """The first event of every run. ``arguments`` is the payload of the argument tuple.

    ``level`` is that of the group when the run started. Its rules apply to everything that the code
    can observe, until the run ends and in every replay.
    """

    arguments: bytes
    level: int = since(2, default=1)


@record(11)
@frozen
class StepCompleted:
    """A step or ``compute`` returned. ``result`` is the payload of its value."""

    step: StepKey
    attempt: int
    result: bytes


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
    """``arguments`` is the payload of the handler's argument tuple."""

    name: str
    arguments: bytes


@record(550)
@frozen
class UpdateReceived:
    """``arguments`` is the payload of the handler's argument tuple."""

    id: str
    name: str
    arguments: bytes


@record(560)
@frozen
class PromiseSettled:
    """A promise was resolved with the payload ``value``, or rejected with ``failure``."""

    key: str
    value: bytes = b""
    failure: Failure | None = None


@record(15)
@frozen
class CancelRequested:
    reason: str


RunEvent = (
    RunStarted
    | StepCompleted
    | StepEnded
    | TimerFired
    | SignalReceived
    | UpdateReceived
    | PromiseSettled
    | CancelRequested
)
