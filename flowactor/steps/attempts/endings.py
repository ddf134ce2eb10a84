"""Builds the failures with which runners report why an attempt has ended."""

from attrs import evolve

from flowactor.errors import Unavailable
from flowactor.levels import ATTEMPT_REASONS
from flowactor.limits import NANOSECONDS
from flowactor.machine.attempts.decision import Verdict, decide
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.commands import RetryRule
from flowactor.machine.failures import Failure
from flowactor.workflow import StepInfo, encode_failure


def ended_by(reason: Reason, error: BaseException | Failure, delay: float | None = None) -> Failure:
    """Return the failure of an attempt that has ended for this reason.

    ``delay`` replaces the usual wait before the next attempt, in seconds.
    """
    failure = error if isinstance(error, Failure) else encode_failure(error)
    if delay is not None:
        failure = evolve(failure, retry_after_ns=round(delay * NANOSECONDS))
    # No error of the host is final for a body that was never called.
    return evolve(failure, reason=reason, retryable=failure.retryable or reason is Reason.NOT_BEGUN)


def as_cause(failure: Failure) -> Failure:
    """Return a failure without the fields that apply only to the outcome of an attempt."""
    return evolve(failure, reason=Reason.RAISED, retry_after_ns=None, retry_at_ns=0)


def stopped(info: StepInfo, cause: Failure | None = None) -> Failure:
    """The failure of an attempt that a stop has ended. ``cause`` is what the body raised."""
    error = Unavailable(f"step {info.name} was cut off, because its node or worker is stopping")
    return evolve(ended_by(Reason.STOPPED, error), cause=cause and as_cause(cause))


def withdrawal(info: StepInfo) -> Failure | None:
    """The failure with which a process returns an attempt that has not begun, so that a planned
    change of owner does not wait for it. None unless it is a task or cannot be repeated.
    """
    if not (info.task or (info.is_at_most_once and info.level >= ATTEMPT_REASONS)):
        return None
    what = f"the task {info.task}" if info.task else f"step {info.name}"
    error = Unavailable(f"{what} has not begun, because its node or worker is giving it up")
    return ended_by(Reason.NOT_BEGUN, error, delay=0)


def verdict_on(info: StepInfo, failure: Failure) -> Verdict:
    """Predict the decision about a failure, where only the attempt's ``StepInfo`` is known."""
    # The intervals do not matter, and an at-most-once rule is the stricter of the two kinds.
    rule = RetryRule(
        initial_ns=0,
        coefficient_milli=0,
        maximum_ns=0,
        attempts_max=info.attempt if info.is_last_attempt else 0,
        non_retryable=info.non_retryable,
        at_most_once=info.is_at_most_once,
        counts_only_failures=True,
        retries_errors=True,
    )
    return decide(rule, info.attempt, failure.reason, failure, info.lost_commits)


def runs_again(info: StepInfo, reason: Reason) -> bool:
    """True if another attempt follows when this one is stopped for this reason."""
    # A retry policy may list these types of errors.
    names = {Reason.TIMED_OUT: "StepTimedOut", Reason.OWNER_LOST: "WorkerLost"}
    error_type = f"flowactor.errors.{names.get(reason, 'Unavailable')}"
    return verdict_on(info, Failure(error_type, "", reason=reason)).runs_again
