"""Decides whether an attempt counts, and whether the step runs again.

=================  ======================  =====================  ======================
reason             repeatable step         single attempt         at-most-once step
=================  ======================  =====================  ======================
``NOT_BEGUN``      runs again              runs again             runs again
``RAISED``         counts                  fails                  fails [1]
``TIMED_OUT``      counts                  fails                  unknown outcome
``DEFERRED``       runs again              runs again             fails [1]
``DATABASE_LOST``  runs again              fails                  fails [1]
``COMMIT_LOST``    runs again, twice       fails                  fails [1]
``HOST_LOST``      counts                  unknown outcome        unknown outcome
``STOPPED``        runs again              unknown outcome        unknown outcome
``OWNER_LOST``     runs again              unknown outcome        unknown outcome
=================  ======================  =====================  ======================

An attempt that *counts* is followed by another one only if the retry policy allows that. Nothing
follows an attempt that was cancelled, or an error that is marked as final.

[1] If the step ``retries_errors``, its retry policy decides.

The state machine applies this decision. A run's owner and a step's body also ask for it, to
announce what will happen.
"""

import enum
from hashlib import blake2b
from typing import Final, NamedTuple

from flowactor.codec.records import encode_plain
from flowactor.identity import RunId, StepKey, describe_key
from flowactor.limits import (
    LOST_COMMITS_MAX,
    NANOSECONDS,
    NOT_BEGUN_RETRY_SECONDS_MAX,
    RETRY_WAIT_SECONDS_MAX,
    UNCOUNTED_RETRY_SECONDS,
)
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.commands import RetryRule
from flowactor.machine.failures import Failure

WAIT_NS_MAX: Final = RETRY_WAIT_SECONDS_MAX * NANOSECONDS


class Sequel(enum.Enum):
    """What follows an attempt."""

    RUNS_AGAIN = enum.auto()
    FAILS = enum.auto()
    OUTCOME_UNKNOWN = enum.auto()


class Verdict(NamedTuple):
    """``counts`` is True if the attempt uses up one of the step's ``maximum_attempts``."""

    counts: bool
    sequel: Sequel

    @property
    def runs_again(self) -> bool:
        """True if another attempt follows, provided that the step has time left."""
        return self.sequel is Sequel.RUNS_AGAIN


def decide(
    rule: RetryRule, attempt: int, reason: Reason, failure: Failure, lost_commits: int = 0
) -> Verdict:
    """Decide about an attempt that has ended for this reason, with this error.

    ``lost_commits`` is the number of the step's earlier attempts that ended with ``COMMIT_LOST``.
    """
    counts = _counts(rule, reason, lost_commits)
    if _leaves_doubt(rule, reason):
        return Verdict(counts, Sequel.OUTCOME_UNKNOWN)
    if reason is Reason.CANCELLED or not failure.retryable:
        runs_again = False
    elif reason in (Reason.NOT_BEGUN, Reason.OWNER_LOST):
        runs_again = True
    elif rule.at_most_once and not rule.retries_errors:
        runs_again = False
    else:
        runs_again = not counts or _policy_allows(rule, attempt, failure)
    return Verdict(counts, Sequel.RUNS_AGAIN if runs_again else Sequel.FAILS)


def _counts(rule: RetryRule, reason: Reason, lost_commits: int) -> bool:
    match reason:
        case Reason.NOT_BEGUN | Reason.DEFERRED:
            return False
        case Reason.STOPPED:  # a limit counts all attempts in runs from before level 6
            return rule.attempts_max > 0 and not rule.counts_only_failures
        case Reason.OWNER_LOST:
            return not rule.counts_only_failures
        case Reason.DATABASE_LOST:
            return not rule.is_repeatable
        case Reason.COMMIT_LOST:
            return not rule.is_repeatable or lost_commits >= LOST_COMMITS_MAX
        case _:
            return True


def _leaves_doubt(rule: RetryRule, reason: Reason) -> bool:
    """True if nobody knows whether the body has had its effect, and it must not run again."""
    if reason is Reason.TIMED_OUT:
        return rule.at_most_once
    return reason.is_interruption and not rule.is_repeatable


def _policy_allows(rule: RetryRule, attempt: int, failure: Failure) -> bool:
    """``non_retryable`` may list an error type by its qualified name or by its class name."""
    names = (failure.error_type, failure.error_type.rpartition(".")[2])
    if any(name in rule.non_retryable for name in names):
        return False
    return rule.attempts_max == 0 or attempt < rule.attempts_max  # 0 means no limit


def delay_ns(
    rule: RetryRule,
    call: tuple[RunId, StepKey],
    attempt: int,
    reason: Reason,
    failure: Failure,
    now_ns: int,
) -> int:
    """Return the delay before the next attempt. A delay that the error asks for comes first."""
    if failure.retry_after_ns is not None:
        return min(max(failure.retry_after_ns, failure.retry_at_ns - now_ns, 0), WAIT_NS_MAX)
    if reason is Reason.NOT_BEGUN:
        return min(attempt * UNCOUNTED_RETRY_SECONDS, NOT_BEGUN_RETRY_SECONDS_MAX) * NANOSECONDS
    if reason in (Reason.DEFERRED, Reason.STOPPED):
        return UNCOUNTED_RETRY_SECONDS * NANOSECONDS
    return min(backoff_ns(rule, attempt) + jitter_ns(rule, call, attempt), WAIT_NS_MAX)


def jitter_ns(rule: RetryRule, call: tuple[RunId, StepKey], attempt: int) -> int:
    """The share of the rule's jitter that follows an attempt. It is a hash instead of a random
    number, so that all nodes agree on it, and it differs between runs, calls and attempts.
    """
    if rule.jitter_ns <= 0:
        return 0
    digest = blake2b(encode_plain((*call, attempt)), digest_size=8).digest()
    return min(rule.jitter_ns, WAIT_NS_MAX) * int.from_bytes(digest) // 2**64


def backoff_ns(rule: RetryRule, attempt: int) -> int:
    """The delay after ``attempt`` (from 1) has failed: initial * coefficient ** (attempt - 1), at
    most ``maximum_ns`` and ``RETRY_WAIT_SECONDS_MAX``. Computed in integers, so that all nodes
    agree.
    """
    ceiling = min(rule.maximum_ns, WAIT_NS_MAX) if rule.maximum_ns > 0 else WAIT_NS_MAX
    wait = max(rule.initial_ns, 0)
    for _ in range(attempt - 1):
        longer = wait * rule.coefficient_milli // 1000
        if longer == wait or wait >= ceiling:
            break
        wait = max(longer, 0)
    return min(wait, ceiling)


def outcome_unknown(
    step: StepKey, rule: RetryRule, why: str, cause: Failure | None = None
) -> Failure:
    """The error for ``Sequel.OUTCOME_UNKNOWN``."""
    kind = "a step with maximum_attempts=1" if rule.is_single else "an at-most-once step"
    return Failure(
        "flowactor.errors.StepOutcomeUnknown",
        f"the outcome of step {describe_key(step)} is unknown: it was interrupted ({why}), and"
        f" {kind} is not run again. Check whether it had its effect",
        cause=cause,
        retryable=False,
    )
