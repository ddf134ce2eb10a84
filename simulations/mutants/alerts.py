"""Mutants of the failure handler."""

from typing import Final

from attrs import evolve

from flowactor.codec import records
from flowactor.machine.alerts.rules import Alerts
from flowactor.machine.commands import Send
from flowactor.machine.messages.kinds import StartChild
from flowactor.machine.messages.operations import Lane
from flowactor.machine.replies import RunStatus
from flowactor.machine.runs.failing_steps import FailingSteps
from flowactor.machine.state import PendingStep, RunState
from simulations import swarm
from simulations.alerts import with_alerts
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.workflows import app

ALERTS: Final = Workload(
    lambda seed: with_alerts(evolve(swarm.draw(seed), app=app, acts=(), old=(), invariants=()))
)


@mutant(Alerts.failed, rule="one_alert_per_failure", workload=ALERTS)
def timeout_starts_no_alert(original: Original, self: Alerts, run: RunState) -> None:
    """Only a run whose code has raised an error is reported."""
    if run.status is RunStatus.FAILED:
        original(self, run)


@mutant(Alerts.marked, rule="one_alert_per_failure", workload=ALERTS)
def child_of_an_alert_is_reported(
    _original: Original, _self: Alerts, _lane: Lane, send: Send, _start: StartChild
) -> Send:
    """A child does not learn that it descends from an alert."""
    return send


@mutant(Alerts.report_parked, rule="one_alert_per_failure", workload=ALERTS)
def parked_run_starts_no_alert(_original: Original, self: Alerts, _before_ns: int) -> None:
    """A run stays parked, and nobody hears of it."""
    self.waiting.clear()


@mutant(Alerts._parent_id, rule="one_alert_per_failure", workload=ALERTS)
def built_in_actor_is_the_parent(_original: Original, self: Alerts, run: RunState) -> str:
    """The alert of a scheduled or debounced run names an internal actor as its parent."""
    parent = self._live.outbox.relations.of((run.slot, run.run_id)).parent
    return records.decode(parent).workflow_id if parent else ""


@mutant(FailingSteps.failed, rule="one_alert_per_failure", workload=ALERTS)
def each_failure_counts_as_the_first(
    original: Original,
    self: FailingSteps,
    run: RunState,
    step: PendingStep,
    now_ns: int,
    retry_ns: int,
) -> None:
    """A step that is retried quickly never seems to have been failing for long."""
    original(self, run, evolve(step, last_failure=None), now_ns, retry_ns)


@mutant(Alerts.report_failing, rule="one_alert_per_failure", workload=ALERTS)
def each_step_starts_an_alert(
    original: Original, self: Alerts, run: RunState, step: PendingStep
) -> None:
    """A run forgets which errors it has reported."""
    original(self, run, step)
    self._errors.delete(run.run_id, "builtins.ValueError")


@mutant(
    Alerts._handler_before_restore,
    rule="one_alert_per_failure",
    test="tests/backups/test_first_entries.py::test_a_timeout_since_the_backup_starts_its_alert",
)
def restore_loses_an_alert(_original: Original, self: Alerts, _run: RunState) -> None:
    """A run that times out before the restored node has announced its handler gets no alert."""
