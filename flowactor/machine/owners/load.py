"""Counts the busy runs of each owner, so that new work can go to a node that has capacity.

The number of open runs would be the wrong measure, because most of them wait for days.

The counts are not stored. They are brought up to date at the end of each log entry, from the runs
that the entry has changed, so a machine that was restored from rows has the same counts.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

from flowactor.identity import ACTOR_VERSION, NodeId, RunId
from flowactor.machine.runs.holds import Holds
from flowactor.machine.state import RunState, StepState


class Load:
    """The busy runs of a group.

    Attributes:
        busy: the ids of the busy runs by owner, read-only.
        changed: the runs that the current log entry has changed, in order.
    """

    def __init__(self, open_runs: Mapping[RunId, RunState], holds: Holds) -> None:
        self.busy: Final = defaultdict[NodeId, set[RunId]](set)
        self.changed: Final[dict[RunId, None]] = {}
        self._open: Final = open_runs
        self._holds: Final = holds
        # The reverse of ``busy``: the owner for which each busy run is currently counted.
        self._owners: Final[dict[RunId, NodeId]] = {}

    @property
    def total(self) -> int:
        """The number of busy runs."""
        return len(self._owners)

    def count_active(self, since_ns: int) -> int:
        """The number of busy runs that have had an activation or have woken after this time."""
        runs = filter(None, map(self._open.get, self._owners))
        return len([run for run in runs if run.now_ns > since_ns or run.floor_ns > since_ns])

    def count_unread(self) -> int:
        """The number of busy workflows with events that their code has not got yet. Actors do not
        count, because their messages also wait while an earlier one executes a step.
        """
        runs = map(self._open.get, self._owners)
        return len([run for run in runs if run and run.inbox and run.version != ACTOR_VERSION])

    def add(self, run: RunState) -> None:
        """Count a run for its owner. The end of the entry corrects this if it is not busy."""
        self._owners[run.run_id] = run.owner
        self.busy[run.owner].add(run.run_id)

    def take_woken(self) -> list[RunState]:
        """Update the counts at the end of a log entry, and return the runs that have become busy.

        These runs are not counted yet, so that the caller can first move them to a less busy owner.
        It must then ``add`` each of them.
        """
        newly_busy = []
        owners = self._owners
        for run_id in self.changed:
            run = self._open.get(run_id)
            counted_owner = owners.get(run_id)
            if run is None or not self._is_busy(run):
                if counted_owner is not None:
                    self.busy[owners.pop(run_id)].remove(run_id)
            elif counted_owner is None:
                newly_busy.append(run)
            elif counted_owner != run.owner:
                self.busy[counted_owner].remove(run_id)
                self.add(run)
        self.changed.clear()
        return newly_busy

    def _is_busy(self, run: RunState) -> bool:
        if not run.owner or self._holds.of(run.run_id):
            return False
        for step in run.steps.values():
            if step.state is StepState.RUNNING:
                return True
        return bool(run.inbox)
