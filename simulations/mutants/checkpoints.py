"""Mutants of checkpoints inside steps."""

from typing import Any, Final

from attrs import evolve

from flowactor.machine.forks import decisions, reuse
from flowactor.machine.interaction.checkpoints import StepCheckpoints
from flowactor.machine.requests import fork
from flowactor.simulation.faults import Partition
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.steps.reports import AttemptReports
from flowactor.workflow.steps.checkpoint_matching import CallData
from flowactor.workflow.steps.checkpoints import Checkpoints
from simulations import swarm
from simulations.checkpoints import with_checkpoints
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.workflows import app


def _only_researches(scenario: Scenario, depth: Depth) -> Scenario:
    return with_checkpoints(evolve(scenario, app=app, acts=(), old=(), invariants=()), depth)


CHECKPOINTS: Final = Workload(lambda seed: _only_researches(swarm.draw(seed), Depth.CORE))
MOVING_CHECKPOINTS: Final = Workload(
    lambda seed: _only_researches(Scenario(app=app, nodes=3, seed=seed, seconds=6.0), Depth.NODE),
    Depth.NODE,
)
ANY_APP: Final = Workload(lambda seed: evolve(CHECKPOINTS.draw(seed), invariants=()))
"""Without the workload's own check, as in the simulation of a user's app."""


def _lonely_nodes(seed: int) -> Scenario:
    """One node after the other is cut off while its steps continue."""
    faults = tuple(
        Partition(((node,), tuple(sorted({1, 2, 3} - {node}))), at, at + 1.5)
        for node, at in ((1, 0.8), (2, 2.4))
    )
    scenario = Scenario(app=app, nodes=3, seed=seed, seconds=4.0, faults=faults)
    return _only_researches(scenario, Depth.CORE)


@mutant(
    AttemptReports.save_checkpoint, rule="checkpoint_is_final", workload=Workload(_lonely_nodes)
)
async def call_returns_before_its_commit(
    original: Original, reports: AttemptReports, key: str, value: bytes
) -> None:
    """A body continues while its checkpoint is still on the way to the log."""
    reports._queue(lambda _: None, reports.values_sent, key, value)


@mutant(StepCheckpoints.read, rule="checkpoint_is_final", workload=ANY_APP)
def only_the_last_checkpoint_is_read(
    original: Original, checkpoints: StepCheckpoints, run_id: Any, row: int
) -> Any:
    """A later attempt does not follow the chain of its step's checkpoints."""
    return evolve(original(checkpoints, run_id, row), previous=0)


@mutant(fork._inherit_checkpoints, rule="checkpoint_is_final", workload=ANY_APP)
def fork_forgets_checkpoints(original: Original, live: Any, run: Any, plan: Any) -> None:
    """A fork executes the recorded calls of the failed step again."""


@mutant(
    Checkpoints.resume,
    rule="checkpoint_is_final",
    test="tests/workflow/steps/test_checkpoint_positions.py"
    "::test_each_call_is_paid_once_and_gets_its_own_result",
)
def resumed_attempt_counts_from_zero(original: Original, checkpoints: Any, details: bytes) -> None:
    """An attempt that skips calls after a heartbeat meets the checkpoints of the skipped calls."""


@mutant(
    CallData.differences,
    rule="checkpoint_fits_its_call",
    test="tests/features/calls/test_checkpoint_questions.py"
    "::test_a_shorter_list_parks_the_run_and_one_answer_finishes_it",
)
def checkpoint_is_not_compared(original: Original, call: Any, origin: Any) -> tuple[str, ...]:
    """A call with other data gets the result of an earlier attempt, and nobody is asked."""
    return ()


@mutant(
    decisions.answer_key,
    rule="checkpoint_fits_its_call",
    test="tests/features/calls/test_checkpoint_questions.py"
    "::test_a_shorter_list_parks_the_run_and_one_answer_finishes_it",
)
def rerun_reuses_the_checkpoint(original: Original, question_id: str, **choice: bool) -> Any:
    """The state machine records every answer about a checkpoint as ``reuse``."""
    return original(question_id, **{**choice, "reuses": True})


@mutant(
    reuse._move_checkpoints,
    rule="checkpoint_is_final",
    test="tests/features/repair/test_doubtful_checkpoints.py"
    "::test_the_answer_decides_about_checkpoints",
)
def renamed_step_loses_its_checkpoints(
    original: Original, live: Any, run: Any, call: Any, source: Any
) -> None:
    """A renamed step keeps its idempotency key in a retry, but repeats its finished calls."""
