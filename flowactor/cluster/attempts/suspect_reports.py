"""Logs which runs may have killed the node's previous process, and where their code is.

User code can kill the whole process, for example with a segmentation fault. See ``crash_tracking``.
"""

import inspect
from typing import Final

from flowactor.cluster.attempts.crash_tracking import TrackedCalls
from flowactor.cluster.attempts.flight_recorder import HARDLY
from flowactor.machine.machine import Machine
from flowactor.machine.operations import Suspect
from flowactor.machine.state import RunState
from flowactor.observability.events import Observer, RunSuspected
from flowactor.workflow import App
from flowactor.workflow.engine import call_sites


class SuspectReports:
    """Reports each suspect of one group once.

    The flight recorder has only the run's id and the step's name. The rest is in the group's state,
    possibly only after the node has applied its log again.

    Attributes:
        waiting: the suspects that have not been reported.
    """

    def __init__(self, calls: TrackedCalls, app: App, observer: Observer) -> None:
        self._calls: Final = calls
        self._app: Final = app
        self._observer: Final = observer
        # A suspect's weight says how likely it is to be the cause. Unlikely ones are not logged.
        self.waiting = [suspect for suspect in calls.suspects if suspect.weight > HARDLY]

    def report(self, machine: Machine) -> None:
        """Report each suspect whose task or source location is known by now.

        ``calls.suspects`` becomes empty once the group has registered this process. The remaining
        suspects are then reported without a location.
        """
        for suspect in list(self.waiting):
            run = machine.runs.get(suspect.run_id)
            task = "" if run is None else machine.retention.task_of(run)
            # All tasks are called at the same line of flowactor, which would mislead.
            location = "" if run is None or task else call_sites.described(self._site(run, suspect))
            if task or location or not self._calls.suspects:
                self.waiting.remove(suspect)
                workflow_id = "" if run is None else run.workflow_id
                self._observer(
                    RunSuspected(suspect.run_id, suspect.step, workflow_id, location, task)
                )

    def _site(self, run: RunState, suspect: Suspect) -> str:
        """Return the source location of the suspected step or workflow, or "" if it is unknown."""
        if suspect.step:
            return run.site_of(suspect.step)
        definition = self._app.find(run.workflow_type, run.version)
        if definition is None or not run.version:  # an actor has no ``run`` method
            return ""
        return call_sites.of_function(inspect.unwrap(definition.run.function))
