"""Mutants of the retry delay that an error sets."""

from typing import Final

from attrs import evolve

from flowactor.machine.execution import steps
from flowactor.machine.failures import Failure
from flowactor.machine.state import PendingStep
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.retry_after import with_retry_after
from simulations.workflows import app

RETRY_AFTER: Final = Workload(
    lambda seed: with_retry_after(evolve(swarm.draw(seed), app=app, acts=(), old=(), invariants=()))
)


@mutant(steps._delay_ns, rule="error_sets_retry_delay", workload=RETRY_AFTER)
def policy_caps_retry_after(
    original: Original, step: PendingStep, failure: Failure, now_ns: int
) -> int:
    """The delay that an error asks for is cut to the maximum interval of the retry policy."""
    delay_ns: int = original(step, failure, now_ns)
    return delay_ns if failure.retry_after_ns is None else min(delay_ns, step.rule.maximum_ns)
