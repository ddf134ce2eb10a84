"""Mutants of the wait for the cleanup of a cancelled step."""

from typing import Any, Final

from attrs import evolve

from flowactor.cluster.attempts.saga_bodies import SagaBodies
from flowactor.cluster.attempts.step_reports import StepReports
from flowactor.limits import CLEANUP_RENEWALS_MAX
from flowactor.machine.execution import run_timeouts, steps
from flowactor.machine.migration.moves import SlotMigrations
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.state import StepState
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Depth, Scenario
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload, scripted
from simulations.scenarios import (
    a_compensation_meets_a_drain,
    a_signal_meets_a_timeout,
    cleanup_meets_a_drain,
    cleanup_meets_an_outage,
)
from simulations.step_cleanup import with_step_cleanup
from simulations.workflows import app


def _draw(seed: int) -> Scenario:
    scenario = evolve(swarm.draw(seed), app=app, acts=(), old=(), invariants=())
    if seed % 3 == 0:
        return with_step_cleanup(scenario, Depth.CORE)
    calm = with_step_cleanup(evolve(scenario, faults=()), Depth.CORE)
    if seed % 3 == 1:
        return calm
    at = calm.acts[0].at + 1.5  # probably during a cleanup
    restarts = tuple(Crash(node, at, at + 0.2) for node in range(1, scenario.nodes + 1))
    return with_step_cleanup(evolve(scenario, faults=restarts), Depth.CORE)


STEP_CLEANUP: Final = Workload(_draw)
OUTAGE: Final = scripted(cleanup_meets_an_outage.STORY)
DRAIN: Final = scripted(cleanup_meets_a_drain.STORY)
WAITING_STEP: Final = scripted(a_compensation_meets_a_drain.STORY)
LATE_SIGNAL: Final = scripted(a_signal_meets_a_timeout.STORY)


@mutant(StepReports.wait_for_cleanup, rule="cleanup_is_awaited", workload=STEP_CLEANUP)
async def cleanup_is_not_awaited(original: Original, reports: StepReports, step: Any) -> None:
    """The owner reports the end of a cancelled step at once."""


@mutant(steps.restart_steps, rule="cleanup_is_awaited", workload=STEP_CLEANUP)
def cancelled_step_starts_again(original: Original, live: Any, run: Any) -> None:
    """A new owner takes a step that is being cancelled for an ordinary one."""
    for step in list(run.steps.values()):
        if step.is_cancelled:
            live.steps.change(run, step, StepState.RUNNING, 0)
    original(live, run)


@mutant(SagaBodies.wait, rule="cleanup_is_awaited", workload=STEP_CLEANUP)
async def saga_does_not_wait(
    original: Original, bodies: SagaBodies, run_id: Any, steps: Any
) -> list[str]:
    """A saga compensates while its cancelled steps are still running."""
    return []


@mutant(run_timeouts.reach_deadline, rule="timeout_allows_cleanup", workload=STEP_CLEANUP)
def timeout_skips_cleanup(original: Original, live: Any, run: Any, **details: bool) -> None:
    """A run that times out gets no time for its cleanup."""
    original(live, run, **details)
    if run.status.is_open:
        original(live, run, **details)


@mutant(run_timeouts.close_if_timed_out, rule="timeout_allows_cleanup", workload=STEP_CLEANUP)
def timeout_becomes_cancellation(original: Original, live: Any, run: Any) -> bool:
    """A run that has cleaned up after its timeout closes as its code has ended."""
    return False


@mutant(run_timeouts._reach_second_deadline, rule="timeout_allows_cleanup", workload=OUTAGE)
def outage_uses_up_the_cleanup(original: Original, live: Any, run: Any, timing_out: Any) -> None:
    """A run whose time for cleanup has passed during an outage is closed at the restart."""
    original(live, run, evolve(timing_out, renewals=CLEANUP_RENEWALS_MAX))


@mutant(run_timeouts._is_held_back, rule="timeout_allows_cleanup", workload=DRAIN)
def drain_uses_up_the_cleanup(original: Original, live: Any, run: Any, event: Any) -> bool:
    """A run is closed although its draining owner has not let it clean up."""
    return False


@mutant(run_timeouts._has_steps_in_drain, rule="timeout_allows_cleanup", workload=WAITING_STEP)
def drain_uses_up_a_compensation(original: Original, live: Any, run: Any) -> bool:
    """A run is closed although its compensation is waiting for the restart of its owner."""
    return False


@mutant(
    Ownership.precedes_restore,
    rule="timeout_allows_cleanup",
    test="tests/machine/dormancy/test_rules.py::test_a_run_that_wakes_late_after_a_restore",
)
def restore_undoes_finished_work(original: Original, ownership: Ownership, time_ns: int) -> bool:
    """A dormant run that has completed in the lost cluster compensates in the restored one."""
    return ownership.awaits_first_voter


@mutant(
    SlotMigrations._has_runs_due_before_restore,
    rule="timeout_allows_cleanup",
    test="tests/machine/dormancy/test_rules.py"
    "::test_a_move_waits_for_the_runs_that_were_due_before_a_restore",
)
def move_forgets_the_restore(original: Original, migrations: SlotMigrations) -> bool:
    """A dormant run that has expired before a restore moves to another group, and compensates."""
    return False


@mutant(
    run_timeouts._awaits_field,
    rule="timeout_allows_cleanup",
    test="tests/features/values/test_newer_fields.py::test_a_run_that_waits_for_a_field_cleans_up",
)
def deploy_skips_cleanup(original: Original, run: Any) -> bool:
    """A run that waits for a node with a new field times out without its cleanup."""
    return False


@mutant(run_timeouts.is_timing_out, rule="timeout_allows_cleanup", workload=LATE_SIGNAL)
def timed_out_run_takes_the_next_signal(original: Original, live: Any, run: Any) -> bool:
    """A signal with a start is lost in a run that is only cleaning up."""
    return False
