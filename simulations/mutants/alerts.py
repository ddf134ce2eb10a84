"""Mutants of the failure handler."""

from typing import Final

from attrs import evolve

from flowactor.machine.alerts import Alerts
from flowactor.machine.commands import Send
from flowactor.machine.messages.kinds import StartChild
from flowactor.machine.messages.operations import Lane
from flowactor.machine.replies import RunStatus
from flowactor.machine.state import RunState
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
