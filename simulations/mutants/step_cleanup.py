"""Mutants of the wait for the cleanup of a cancelled step."""

from typing import Any, Final

from attrs import evolve

from flowactor.cluster.attempts.saga_bodies import SagaBodies
from flowactor.cluster.attempts.step_reports import StepReports
from flowactor.machine.execution import run_timeouts, steps
from flowactor.machine.state import StepState
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Depth, Scenario
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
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
def timeout_skips_cleanup(original: Original, live: Any, run: Any) -> None:
    """A run that times out gets no time for its cleanup."""
    original(live, run)
    if run.status.is_open:
        original(live, run)


@mutant(run_timeouts.close_if_timed_out, rule="timeout_allows_cleanup", workload=STEP_CLEANUP)
def timeout_becomes_cancellation(original: Original, live: Any, run: Any) -> bool:
    """A run that has cleaned up after its timeout closes as its code has ended."""
    return False
