"""Errors that flowactor raises deliberately, grouped by who has to act.

::

    FlowactorError
    |-- CallerError                the call is wrong; retrying it unchanged will fail again
    |   |-- InvalidInput           a value does not fit its type or a limit, or cannot be encoded
    |   |   `-- UnencodableValue
    |   |-- UnknownWorkflowType    no node in the cluster has registered this type
    |   |-- AlreadyExists          the id belongs to a run with another type or input
    |   |-- NotFound               no such run, variable, query or signal
    |   |-- AlreadyClosed          the run has ended and accepts no signals
    |   |-- UpdateFailed           an update was refused or has failed; the cause says why
    |   |-- VersionMismatch        compare-and-set: the variable has changed since it was read
    |   |-- ConfigurationError     a setting, an address or a data directory that cannot work
    |   |-- Forbidden              the caller's role lacks the right; the message names it
    |   `-- WorkflowMisuse         flowactor's API is used in the wrong place or the wrong way
    |       |-- ForeignAwait       a workflow awaited something the interpreter cannot make durable
    |       `-- ReadOnlyViolation  a query tried to change the run
    |-- WorldError                 a peer, the network or a disk failed
    |   |-- Unavailable            no quorum, no leader, or no route to one
    |   |-- Overloaded             a documented limit is reached: wait and retry
    |   |-- DeadlineExceeded       no answer in time; the work itself continues
    |   |-- SessionExpired         this request can no longer be guaranteed to run at most once
    |   |-- Refused                the other side rejects this node (cluster, version, identity)
    |   |-- MalformedDataError     bytes from outside that cannot be decoded
    |   |-- UnsealError            an encrypted or compressed value cannot be opened
    |   |   `-- KeyMissing         its key is not in the key file
    |   `-- StorageError
    |       |-- StoragePoisoned    a sync failed: this process acknowledges nothing more
    |       |-- StorageCorrupt     damage other than a torn tail: this node cannot continue
    |       |-- StorageFull        no space left: free some; nothing acknowledged was lost
    |       `-- StorageRefused     the directory belongs to another node or to a newer version
    |-- RunError                   how the run itself ended, raised by ``handle.result()``
    |   |-- WorkflowFailed         its code raised; ``failure`` holds type, message, fields, cause
    |   |-- WorkflowCancelled
    |   |-- WorkflowTerminated
    |   `-- WorkflowTimedOut
    |-- QueryFailed                a query method raised; the run itself is not affected
    |-- StepError                  a failed step, raised in the workflow where it was awaited
    |   |-- StepFailed             the step raised a type that this process does not know
    |   |-- StepOutcomeUnknown     a step was interrupted, and must not run again
    |   |-- WorkerLost             the worker or executor of an attempt failed or is unreachable
    |   `-- StepTimedOut           ``kind`` names the timeout that expired
    |-- NonRetryableError          for users to raise or subclass in a step: no more attempts
    |   `-- BlobLost               a blob is missing from its store, or damaged
    |-- RetryAfter                 for users to raise or subclass in a step: sets the next delay
    |-- PromiseRejected            a person rejected a promise by command or in the dashboard
    |-- TooSlowError               a block of workflow code exceeded its ``fail_after``
    |-- EndlessLoop                workflow code looped without waiting, so its run was ended
    |-- FlowStalled                no edge of a flow takes a value
    |-- DeterminismViolation       the code does not match the recorded history of its run
    `-- InternalError              a bug of flowactor broke this one request

A broken invariant of flowactor itself is an ``AssertionError`` and stops the part that broke it.
If that part is a single request, its caller gets an ``InternalError``.
"""

import math
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Any, ClassVar

__all__ = [
    "AlreadyClosed",
    "AlreadyExists",
    "BlobLost",
    "CallerError",
    "ConfigurationError",
    "DeadlineExceeded",
    "DeterminismViolation",
    "EndlessLoop",
    "FlowStalled",
    "FlowactorError",
    "Forbidden",
    "ForeignAwait",
    "InternalError",
    "InvalidInput",
    "KeyMissing",
    "MalformedDataError",
    "NonRetryableError",
    "NotFound",
    "Overloaded",
    "PromiseRejected",
    "QueryFailed",
    "ReadOnlyViolation",
    "Refused",
    "RetryAfter",
    "RunError",
    "SessionExpired",
    "StepError",
    "StepFailed",
    "StepOutcomeUnknown",
    "StepTimedOut",
    "StorageCorrupt",
    "StorageError",
    "StorageFull",
    "StoragePoisoned",
    "StorageRefused",
    "TooSlowError",
    "Unavailable",
    "UnencodableValue",
    "UnknownWorkflowType",
    "UnsealError",
    "UpdateFailed",
    "VersionMismatch",
    "WorkerLost",
    "WorkflowCancelled",
    "WorkflowFailed",
    "WorkflowMisuse",
    "WorkflowTerminated",
    "WorkflowTimedOut",
    "WorldError",
    "by_code",
]


class FlowactorError(Exception):
    """The base class of flowactor's errors.

    Attributes:
        retry_is_safe: True if the same call can be repeated without taking effect twice.
        outcome_unknown: True if the call may have taken effect, or may still do so.
    """

    retry_is_safe: ClassVar[bool] = False
    outcome_unknown: bool = False


class CallerError(FlowactorError):
    """The call was invalid and had no effect.

    Attributes:
        may_be_temporary: True if an outage can cause the same error, as when a store rejects
            credentials. Unlike other errors of this class, it does not stop a step's retries.
    """

    may_be_temporary: bool = False


class InvalidInput(CallerError):
    """A value does not match its declared type. The message contains the path of the field."""


class UnencodableValue(InvalidInput):
    """The payload codec cannot encode this value. The message names its type and its path."""


class UnknownWorkflowType(CallerError):
    """No node of the cluster has registered this workflow type (and version)."""


class AlreadyExists(CallerError):
    """The workflow id belongs to a run with a different type or input."""


class NotFound(CallerError):
    """No run, variable, query or signal has this name."""


class AlreadyClosed(CallerError):
    """The run has ended and accepts no more requests."""


class UpdateFailed(CallerError):
    """An update failed and will never produce a result. ``__cause__`` is the error raised by its
    validator or handler, or ``AlreadyClosed`` if the run ended first.

    Attributes:
        refused: True if the handler was never called. Otherwise, the handler may have changed the
            workflow's state.
    """

    def __init__(self, message: str, refused: bool = False) -> None:
        super().__init__(message)
        self.refused = refused


class VersionMismatch(CallerError):
    """A compare-and-set failed because the variable's version was not the expected one. Read the
    variable again before you retry.

    ``ClusterVariable.compare_and_set`` returns False instead of raising this.
    """


class ConfigurationError(CallerError):
    """A setting is invalid. The message says what to change."""


class Forbidden(CallerError):
    """The caller's role does not have permission for this. The message names the missing
    permission.
    """


class WorkflowMisuse(CallerError):
    """flowactor's workflow API is used in the wrong place or the wrong way."""


class ForeignAwait(WorkflowMisuse):
    """A workflow awaited something that does not belong to flowactor. The message names the file,
    the line and the fix.
    """


class ReadOnlyViolation(WorkflowMisuse):
    """A query tried to change its run."""


class WorldError(FlowactorError):
    """A peer, the network or a disk failed; the same request may succeed later."""

    retry_is_safe = True


class Unavailable(WorldError):
    """There was no quorum, no leader or no route to the cluster before the deadline."""


class Overloaded(WorldError):
    """A documented limit was reached. The call had no effect."""


class DeadlineExceeded(WorldError):
    """No answer arrived within the caller's timeout. The requested work continues."""

    outcome_unknown = True


class SessionExpired(WorldError):
    """The cluster no longer remembers this session, so it cannot rule out running the request
    twice.

    A session expires after an hour.
    """

    retry_is_safe = False
    outcome_unknown = True


class Refused(WorldError):
    """The other side does not accept this connection or request."""

    retry_is_safe = False


class MalformedDataError(WorldError):
    """Data received from outside cannot be decoded."""

    retry_is_safe = False


class UnsealError(WorldError):
    """A stored value cannot be decrypted or decompressed. The message says why.

    Attributes:
        key_id: the key that encrypted the value. Empty if the error came from another process.
    """

    retry_is_safe = False

    def __init__(self, message: str, key_id: str = "") -> None:
        super().__init__(message)
        self.key_id = key_id


class KeyMissing(UnsealError):
    """A stored value is encrypted with a key that is not in the key file. The message names the
    key. Nothing is lost: the value can be read again as soon as the key is added.
    """


class StorageError(WorldError):
    """The disk or the data on it cannot be used."""

    retry_is_safe = False


class StoragePoisoned(StorageError):
    """A disk sync failed, so this process must not acknowledge any more writes."""


class StorageCorrupt(StorageError):
    """The data is damaged in a way that an interrupted write cannot explain."""


class StorageFull(StorageError):
    """The device is full. Nothing acknowledged was lost."""

    retry_is_safe = True


class StorageRefused(StorageError):
    """The directory belongs to another node or cluster, or to a newer version of flowactor."""


class RunError(FlowactorError):
    """The base class for runs that ended without a result.

    ``WorkflowHandle.result`` raises its subclasses.

    Attributes:
        workflow_id: the id of the run that ended, if this error was raised in another run's code.
    """

    workflow_id: str = ""


class WorkflowFailed(RunError):
    """The workflow's code raised. ``__cause__`` is the original error if its type is known here.

    The cause has a traceback of the lines that ran on the node.
    """


class WorkflowCancelled(RunError):
    """The run was cancelled and has finished its cleanup."""


class WorkflowTerminated(RunError):
    """The run was ended from outside, without running any more of its code."""


class WorkflowTimedOut(RunError):
    """The run exceeded its own timeout."""


class QueryFailed(FlowactorError):
    """The workflow's query method raised. The message contains the type and text of its error.

    The run is not affected.
    """


class StepError(FlowactorError):
    """A step failed. Raised in the workflow that awaited it."""


class StepFailed(StepError):
    """A step failed with an error whose type is not known in this process.

    Attributes:
        error_type: qualified name of the original type, ``module.Name``.
    """

    def __init__(self, message: str, error_type: str = "") -> None:
        super().__init__(message)
        self.error_type = error_type


class StepOutcomeUnknown(StepError):
    """A step with ``at_most_once=True`` or ``maximum_attempts=1`` was interrupted, so it may or may
    not have had its effect. It is not run again. If a timeout interrupted an at-most-once step,
    ``__cause__`` is the ``StepTimedOut``.
    """

    outcome_unknown = True


class StepTimedOut(StepError):
    """A step exceeded a timeout.

    Attributes:
        kind: ``"start_to_close"``, ``"schedule_to_close"`` or ``"heartbeat"``.
    """

    def __init__(self, message: str, kind: str = "start_to_close") -> None:
        super().__init__(message)
        self.kind = kind


class WorkerLost(StepError):
    """The worker or executor that was running an attempt of a step failed or became unreachable.

    The attempt counts as failed, and the step's retry policy applies. The body may have had its
    effect, and may still be running.
    """

    outcome_unknown = True


class NonRetryableError(FlowactorError):
    """Raise this, or a subclass, in a step to fail it immediately, regardless of its retry policy.

    This also works if it is raised inside a nursery in the step.
    """


class BlobLost(NonRetryableError):
    """A blob is missing from its store, or damaged. A step that raises this is not retried."""


class RetryAfter(FlowactorError):
    """Raise this, or a subclass, in a step to set the delay before the next attempt.

    The delay replaces the backoff of the retry policy once, even if it exceeds
    ``maximum_interval``. The attempt still counts towards ``maximum_attempts``, and
    ``schedule_to_close`` still applies.

    The delay is durable, and gets no jitter. If no attempt is left, this error is raised in the
    workflow. If the delay would end after ``schedule_to_close``, the step fails immediately with
    ``StepTimedOut``.

    Args:
        delay: seconds, a ``timedelta``, the ``datetime`` of the next attempt, or the value of an
            HTTP ``Retry-After`` header. With None or a malformed header, the policy decides.
        message: describes the failure.

    Raises:
        InvalidInput: ``delay`` has another type.
    """

    _delay: float | datetime | None = None

    def __init__(self, delay: float | timedelta | datetime | str | None, message: str = "") -> None:
        self.delay = delay
        asked = "later" if self.delay is None else f"after {delay}"
        super().__init__(message or f"the step asks to be retried {asked}")
        if delay is not None and self.delay is None:
            self.add_note(f"{delay!r:.80} is not a valid Retry-After value, so it is ignored")

    @property
    def delay(self) -> float | datetime | None:
        """The seconds until the next attempt, or its time."""
        return self._delay

    @delay.setter
    def delay(self, delay: float | timedelta | datetime | str | None) -> None:
        given: object = _parse_retry_after(delay) if isinstance(delay, str) else delay
        if isinstance(given, timedelta):
            given = given.total_seconds()
        if given is None or isinstance(given, datetime):
            # A naive datetime is taken as local time.
            self._delay = given and (given if given.tzinfo else given.astimezone(UTC))
        elif isinstance(given, int | float) and given is not True and not math.isnan(given):
            self._delay = max(0.0, float(given))
        else:
            raise InvalidInput(
                f"RetryAfter: delay is {delay!r:.80}, but it must be seconds,"
                " a timedelta, a datetime"
                " or the value of a Retry-After header"
            )

    def __reduce__(self) -> tuple[Any, ...]:
        # Copy and unpickle without ``__init__``, which would take the message for the delay.
        return type(self).__new__, (type(self), *self.args), vars(self)


def _parse_retry_after(header: str) -> float | datetime | None:
    """The header has a number of seconds or an HTTP date."""
    with suppress(ValueError):
        seconds = float(header)
        return seconds if math.isfinite(seconds) else None
    with suppress(ValueError, OverflowError):
        when = parsedate_to_datetime(header)
        return when if when.tzinfo else when.replace(tzinfo=UTC)
    return None


class PromiseRejected(FlowactorError):
    """A promise was rejected on the command line or in the dashboard. The message is the reason."""


class TooSlowError(FlowactorError):
    """The block under ``fail_after`` or ``fail_at`` took too long and was cancelled."""


class FlowStalled(FlowactorError):
    """A flow node passed on a value that none of its edges accepts. The message names the node and
    the value.
    """


class EndlessLoop(FlowactorError):
    """Workflow code looped without waiting for anything, so its run was ended. The message names
    the file, the line and the fix. Workflow code cannot catch this error.

    Attributes:
        file, line: the ``await`` at which the code was stopped.
        turns: how many times the code had resumed since the run's last event or command.
    """

    def __init__(self, message: str, file: str = "", line: int = 0, turns: int = 0) -> None:
        super().__init__(message)
        self.file = file
        self.line = line
        self.turns = turns


class DeterminismViolation(FlowactorError):
    """The workflow's code does not match its recorded history."""

    _mismatch: object = None
    """The two commands that differ, if the error was raised by a replay in this process."""


class InternalError(FlowactorError):
    """A bug in flowactor broke this request. The node keeps running; its events contain the
    details.
    """

    outcome_unknown = True


def by_code(code: str, message: str) -> FlowactorError:
    """Return the error that was sent as (class name, message). An unknown class name gives
    ``Unavailable``.
    """
    cls = globals().get(code)
    if isinstance(cls, type) and issubclass(cls, FlowactorError):
        return cls(message)
    return Unavailable(f"{code}: {message}")
