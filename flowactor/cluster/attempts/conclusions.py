"""Turns the failure that a runner has reported into what the run's owner proposes.

The state machine makes the decision about an attempt. But it cannot word the error of an unknown
outcome, because it sees only the encrypted form of the cause. So the owner asks for the same
decision beforehand.
"""

from typing import Final

from attrs import evolve

from flowactor.levels import ATTEMPT_REASONS
from flowactor.machine.attempts.decision import Sequel, decide, outcome_unknown
from flowactor.machine.attempts.reasons import Phase, Reason
from flowactor.machine.commands import RetryRule
from flowactor.machine.failures import Failure
from flowactor.machine.operations import FailAttempt
from flowactor.machine.state import PendingStep
from flowactor.steps.attempts.endings import as_cause, ended_by
from flowactor.steps.attempts.old_reports import without_reason
from flowactor.workflow import StepCall
from flowactor.workflow.steps.transactional import is_transactional

_UNAVAILABLE: Final = "flowactor.errors.Unavailable"


def rule_of(call: StepCall, step: PendingStep) -> RetryRule:
    """The recorded rule of a call, unless a deploy has since made the step at-most-once."""
    if call.at_most_once and not step.rule.at_most_once:
        return evolve(step.rule, at_most_once=True, retries_errors=False, is_single=False)
    return step.rule


def concluded(call: StepCall, step: PendingStep, phase: Phase, failure: Failure) -> Failure:
    """Return the failure with which an attempt in this phase ends."""
    rule = rule_of(call, step)
    reason = phase.reason_for(failure.reason)
    if reason is Reason.DATABASE_LOST and is_transactional(call.function):
        reason = Reason.NOT_BEGUN  # the transaction is all that the step does
    if reason is not failure.reason:
        failure = ended_by(reason, failure)
    sequel = decide(rule, step.attempt, reason, failure).sequel
    has_one_start = rule.at_most_once and not rule.retries_errors
    # A request of the body to its cluster may have had its effect although it has failed.
    is_unanswered = reason is Reason.RAISED and failure.error_type == _UNAVAILABLE
    is_in_doubt = sequel is Sequel.OUTCOME_UNKNOWN or (has_one_start and is_unanswered)
    if is_in_doubt and phase is Phase.MAY_HAVE_BEGUN:
        unknown = outcome_unknown(step.command.step, rule, failure.message, as_cause(failure))
        return evolve(unknown, reason=reason)
    if has_one_start and sequel is not Sequel.RUNS_AGAIN:
        return evolve(failure, retryable=False)  # the recorded rule may allow more
    return failure


def as_logged(operation: FailAttempt, level: int) -> FailAttempt:
    """Move the reason out of the failure, which is stored and shown to clients of any version."""
    failure = operation.failure
    if failure.reason is Reason.RAISED:
        return operation
    if level < ATTEMPT_REASONS:
        return evolve(operation, failure=without_reason(failure))
    return evolve(operation, failure=evolve(failure, reason=Reason.RAISED), reason=failure.reason)
