"""Mutants of at-most-once steps, and of how attempts are counted."""

from random import Random
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.attempts.start_records import StartRecords
from flowactor.concurrency import Promise
from flowactor.machine.attempts import decision
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.commands import RetryRule
from flowactor.machine.execution import steps
from flowactor.machine.state import PendingStep
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Depth, Scenario, Start
from simulations import swarm
from simulations.at_most_once import PREFIX, check_at_most_once, with_at_most_once
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.workflows import app


def _only_payouts(scenario: Scenario, depth: Depth) -> Scenario:
    return with_at_most_once(evolve(scenario, app=app, acts=(), old=(), invariants=()), depth)


AT_MOST_ONCE: Final = Workload(lambda seed: _only_payouts(swarm.draw(seed), Depth.CORE))
MOVING_AT_MOST_ONCE: Final = Workload(
    lambda seed: _only_payouts(Scenario(app=app, nodes=3, seed=seed, seconds=6.0), Depth.NODE),
    Depth.NODE,
)


def _one_crash(seed: int) -> Scenario:
    at = round(Random(seed).uniform(2, 5), 3)
    crash = Crash(1, at, at + 0.5)
    return _only_payouts(
        Scenario(app=app, nodes=1, seed=seed, seconds=6.0, faults=(crash,)), Depth.CORE
    )


def _crash_during_a_fee(seed: int) -> Scenario:
    """A payout pays its fee last. A ledger shows whether the crash has repeated it."""
    at = round(Random(seed).uniform(4, 6.5), 3)
    return Scenario(
        app=app,
        nodes=1,
        seed=seed,
        seconds=7.0,
        acts=tuple(Start(0.5 * number, "Payout", f"{PREFIX}{number}") for number in range(5)),
        faults=(Crash(1, at, at + 0.5),),
        invariants=(check_at_most_once,),
    )


@mutant(StartRecords.record, rule="at_most_one_start", workload=AT_MOST_ONCE)
async def body_starts_without_a_record(
    original: Original,
    starts: StartRecords,
    run: Any,
    step: PendingStep,
    progress: Any,
    holder: str,
) -> None:
    """The owner starts the body of an at-most-once step without telling the log."""
    starts._unused[step.command.step] = Promise()


@mutant(steps.restart_steps, rule="at_most_one_start", workload=AT_MOST_ONCE)
def new_owner_forgets_the_start(original: Original, live: Any, run: Any) -> None:
    """The record that a step has started is dropped when its run gets a new owner."""
    for key in run.steps:
        live.progress.drop(run.run_id, key)
    original(live, run)


@mutant(steps.restart_steps, rule="at_most_one_start", workload=AT_MOST_ONCE)
def interruption_counts_as_an_error(original: Original, live: Any, run: Any) -> None:
    """A step that retries its errors is also retried when its run gets a new owner."""
    for step in run.steps.values():
        if step.rule.retries_errors:
            step.command = evolve(step.command, retry=evolve(step.rule, at_most_once=False))
    original(live, run)


@mutant(steps._leave_uncounted, rule="only_failures_count", workload=Workload(_one_crash))
def crash_uses_up_an_attempt(original: Original, step: PendingStep) -> None:
    """An attempt that a change of the owner cuts off counts towards the limit."""


@mutant(decision._leaves_doubt, rule="single_attempt", workload=Workload(_crash_during_a_fee))
def single_attempt_is_repeated(original: Original, rule: RetryRule, reason: Reason) -> bool:
    """A step with ``maximum_attempts=1`` runs again after an interruption."""
    return bool(original(evolve(rule, is_single=False), reason))


@mutant(decision.decide, rule="unbegun_attempts_are_free", workload=AT_MOST_ONCE)
def unbegun_attempt_fails(
    original: Original,
    rule: RetryRule,
    attempt: int,
    reason: Reason,
    failure: Any,
    lost_commits: int = 0,
) -> Any:
    """An attempt whose body was never called is treated like an error of the body."""
    wrong = Reason.RAISED if reason is Reason.NOT_BEGUN else reason
    return original(rule, attempt, wrong, failure, lost_commits)


@mutant(decision._counts, rule="lost_commits_are_bounded", workload=AT_MOST_ONCE)
def lost_commits_never_count(
    original: Original, rule: RetryRule, reason: Reason, lost_commits: int
) -> bool:
    """A step whose commit is always lost is repeated without end."""
    return bool(original(rule, reason, 0))
