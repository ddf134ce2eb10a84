"""Mutants of the retry delay that an error sets, and of jitter."""

from typing import Final

from attrs import evolve

from flowactor.identity import RunId, StepKey
from flowactor.machine.attempts import decision
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.commands import RetryRule
from flowactor.machine.failures import Failure
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.retry_after import with_retry_after
from simulations.workflows import app

RETRY_AFTER: Final = Workload(
    lambda seed: with_retry_after(evolve(swarm.draw(seed), app=app, acts=(), old=(), invariants=()))
)


@mutant(decision.delay_ns, rule="error_sets_retry_delay", workload=RETRY_AFTER)
def policy_caps_retry_after(
    original: Original,
    rule: RetryRule,
    call: tuple[RunId, StepKey],
    attempt: int,
    reason: Reason,
    failure: Failure,
    now_ns: int,
) -> int:
    """The delay that an error asks for is cut to the maximum interval of the retry policy."""
    delay_ns: int = original(rule, call, attempt, reason, failure, now_ns)
    return delay_ns if failure.retry_after_ns is None else min(delay_ns, rule.maximum_ns)


@mutant(decision.jitter_ns, rule="jitter_spreads_retries", workload=RETRY_AFTER)
def jitter_is_ignored(
    original: Original, rule: RetryRule, call: tuple[RunId, StepKey], attempt: int
) -> int:
    """A step waits only for its backoff."""
    return 0
