"""The parts of the state that requests may read and change."""

from typing import TYPE_CHECKING

from flowactor._support.lazy_classes import frozen
from flowactor.identity import ACTOR_VERSION
from flowactor.machine.replies import Rejected
from flowactor.machine.state import RunState

if TYPE_CHECKING:
    from flowactor.machine.actors.lifecycle import KeyedActors
    from flowactor.machine.alerts.rules import Alerts
    from flowactor.machine.clients.cluster_variables import Variables
    from flowactor.machine.dormancy.rules import Dormancy
    from flowactor.machine.forks.imports import Imports
    from flowactor.machine.live_state import LiveState
    from flowactor.machine.owners.ownership import Ownership
    from flowactor.machine.queues.declarations import Declarations
    from flowactor.machine.retention.deletion import Deletion


@frozen
class MachineState:
    """The parts of a machine that are passed to a request's ``apply``."""

    live: "LiveState"
    ownership: "Ownership"
    variables: "Variables"
    actors: "KeyedActors"
    deletion: "Deletion"
    imports: "Imports"
    declarations: "Declarations"
    alerts: "Alerts"
    dormancy: "Dormancy"

    def receiver(self, workflow_id: str, run_id: str, salt: str = "") -> RunState | Rejected:
        """Like ``open_run``, for a signal or an update: the first one creates a keyed actor.

        ``salt`` makes the run id of a new actor harder to guess.
        """
        run = self.open_run(workflow_id, run_id)
        is_new = isinstance(run, Rejected) and run.code == "NotFound" and not run_id
        if is_new and self.actors.is_actor_id(workflow_id):
            return self.actors.create(workflow_id, salt)
        return run

    def open_run(self, workflow_id: str, run_id: str) -> RunState | Rejected:
        """An open run, or the rejection if there is none. An empty ``run_id`` means the current run
        of the workflow id. An idle actor becomes active, and a dormant run wakes.
        """
        run = self.live.find(workflow_id, run_id)
        if isinstance(run, RunState):
            return run
        # Any other result is the summary of a run that is not loaded. ``ACTOR_VERSION`` marks a
        # keyed actor, which never closes.
        if run is not None and run.version == ACTOR_VERSION:
            return self.actors.wake(run.run_id)
        if run is not None and self.dormancy.wake(run.run_id):
            return self.open_run(workflow_id, run_id)  # it may have timed out
        name = (
            f"run {run_id!r} of workflow {workflow_id!r}" if run_id else f"workflow {workflow_id!r}"
        )
        if run is None:
            return Rejected("NotFound", f"there is no {name}{self.actors.hint(workflow_id)}")
        return Rejected("AlreadyClosed", f"{name} has ended: {run.status.value}")
