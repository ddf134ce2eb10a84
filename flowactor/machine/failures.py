"""Represents exceptions as records, so that they can be stored and sent."""

from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record, since
from flowactor.identity import NodeId
from flowactor.levels import (
    ATTEMPT_REASONS,
    FAILING_STEPS,
    ONLY_FAILURES_COUNT,
    RETRY_AFTER,
    TRACEBACKS,
)
from flowactor.machine.attempts.reasons import Reason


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


@record(656)
@frozen
class LogLine:
    """A line of a run, with the wall clock of its node. ``step`` is empty in workflow code."""

    stamp_ns: int
    node: NodeId
    level: str
    step: str
    attempt: int
    text: str


@record(1)
@frozen
class Failure:
    """An exception as a value (rule *errors_are_values*): the parts that survive replay.

    ``error_type`` is ``module.QualifiedName``. ``details`` is a payload with the exception's
    fields, or ``b""``. ``notes`` are the strings passed to ``add_note``. ``traceback`` has the
    outermost frame first. It is stored for people and never compared, because lines move.
    ``was_handled`` means that the failure occurred while ``cause`` was handled, and is not a
    consequence that the code declared. ``was_cut_off`` is what levels below 13 have in place of a
    ``reason``: the attempt does not count. If ``retry_after_ns`` is set, the step
    raised ``RetryAfter``: its next attempt waits that long, and at least until ``retry_at_ns``.
    ``log`` has the last lines that a failed attempt wrote with ``fa.logger``. Like the traceback,
    it is only for people. ``reason`` says why the attempt has ended. It is set only on the way from
    a runner to the run's owner, which moves it into ``FailAttempt``.
    """

    error_type: str
    message: str
    details: Payload = b""
    cause: "Failure | None" = None
    notes: tuple[str, ...] = ()
    retryable: bool = True
    traceback: tuple[Frame, ...] = since(TRACEBACKS, default=(), eq=False)
    was_handled: bool = since(TRACEBACKS, default=False)
    was_cut_off: bool = since(ONLY_FAILURES_COUNT, default=False)
    retry_after_ns: int | None = since(RETRY_AFTER, default=None)
    retry_at_ns: int = since(RETRY_AFTER, default=0)
    log: tuple[LogLine, ...] = since(FAILING_STEPS, default=(), eq=False)
    reason: Reason = since(ATTEMPT_REASONS, default=Reason.RAISED)


def without_log(failure: Failure) -> Failure:
    """The failure and its causes without their log lines."""
    cause = failure.cause and without_log(failure.cause)
    return evolve(failure, cause=cause, log=()) if failure.log or failure.cause else failure


def _cancelled(how: str) -> Failure:
    return Failure("flowactor.Cancelled", f"the step was cancelled, {how}", retryable=False)


# The outcomes of a cancelled step that its run waits for. They are shown, but never raised.
CLEANED_UP: Final = _cancelled("and has ended")
CLEANUP_TIMED_OUT: Final = _cancelled("but did not end within its cancel_timeout")
CLEANUP_LOST: Final = _cancelled("but its node stopped or lost the run before the step had ended")
