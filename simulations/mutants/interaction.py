"""Mutants of updates, promises, streams and heartbeats."""

from collections.abc import Iterator
from random import Random
from typing import Any, Final

from attrs import evolve

from flowactor.identity import RunId
from flowactor.machine.interaction.heartbeats import ReportProgress, StepProgress
from flowactor.machine.interaction.promises import Promises
from flowactor.machine.interaction.updates import Updates
from flowactor.machine.migration import rows as slot_rows
from flowactor.machine.rows.run_records import ResidentRecords
from flowactor.machine.state import RunState
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.steps.reports import AttemptReports
from flowactor.workflow.engine import run_updates
from flowactor.workflow.messaging.promises import secret_key
from simulations import swarm
from simulations.interaction import check_interaction, draw_interaction
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import CHANGING_CLUSTER, Workload
from simulations.workflows import app


def _with_calls(scenario: Scenario) -> Scenario:
    acts = draw_interaction(Random(f"only calls {scenario.seed}"), scenario.seconds / 2)
    in_time = tuple(sorted(acts, key=lambda act: act.at))
    return evolve(scenario, app=app, acts=in_time, old=(), invariants=(check_interaction,))


INTERACTION: Final = Workload(lambda seed: _with_calls(swarm.draw(seed)))
MOVING_INTERACTION: Final = Workload(
    lambda seed: _with_calls(CHANGING_CLUSTER.draw(seed)), Depth.NODE
)


@mutant(Updates.find, rule="update_answered_once", workload=INTERACTION)
def pending_id_is_new(original: Original, updates: Updates, run_id: RunId, update: str) -> Any:
    """An update that is sent again before its answer is handled again."""
    return updates.answer_of(run_id, update)


@mutant(Updates.close, rule="update_answered_once", workload=INTERACTION)
def callers_outlast_the_run(original: Original, updates: Updates, run: Any) -> None:
    """The updates of a run that has ended stay without an answer."""


@mutant(ResidentRecords.load, rule="update_answered_once", workload=INTERACTION)
def restart_forgets_updates(
    original: Original, table: Any, run_id: RunId, key: str, data: bytes
) -> None:
    """A restarted node does not know pending updates and open promises."""


@mutant(slot_rows.copies, rule="update_answered_once", workload=MOVING_INTERACTION)
def answers_stay_behind(original: Original, rows: Any, slots: Any, after: Any) -> Iterator[Any]:
    """A run moves to another group without the answers of its updates."""
    return (item for item in original(rows, slots, after) if item[1].table != "update_answers")


@mutant(run_updates.refusal_of, rule="validator_guards_handler", workload=INTERACTION)
def validator_is_skipped(
    original: Original,
    scheduler: Any,
    instance: Any,
    handler: Any,
    arguments: bytes,
    *,
    copies: bool = True,
) -> None:
    """An update that is in the log counts as valid."""


@mutant(run_updates.refusals_in, rule="validator_guards_handler", workload=INTERACTION)
def replay_handles_refused_updates(original: Original, commands: Any) -> dict[str, Any]:
    """Standbys call the handlers of updates that the owner has refused."""
    return {}


@mutant(Promises.settle, rule="first_answer_counts", workload=INTERACTION)
def promise_stays_open(original: Original, promises: Promises, run_id: RunId, key: str) -> None:
    """Every answer to a promise counts as the first."""


@mutant(secret_key, rule="tokens_need_the_secret", workload=INTERACTION)
def token_ignores_the_secret(original: Original, derived: str, secret: str) -> str:
    """A promise's key depends only on what readers can see."""
    return derived


@mutant(StepProgress.is_next, rule="report_recorded_once", workload=INTERACTION, seeds=200)
def late_report_counts(original: Original, _: Any, run: RunState, report: ReportProgress) -> bool:
    """A report that is repeated, or comes from a lost attempt, adds its values again."""
    return report.step in run.steps


@mutant(AttemptReports.has_news, rule="report_recorded_once", workload=INTERACTION)
def result_overtakes_values(original: Original, reports: AttemptReports) -> bool:
    """A step ends before its last values are recorded."""
    return False


@mutant(StepProgress.apply, rule="heartbeat_resumes", workload=INTERACTION)
def details_are_lost(original: Original, progress: Any, report: ReportProgress, now: int) -> None:
    """Each attempt begins from the start."""
    original(progress, evolve(report, details=b""), now)
