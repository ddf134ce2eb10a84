"""Lets a run change its owner between two steps, so that no step is cut off.

A handover is planned when the run's owner is about to stop or to leave the group, or when the run's
hash slot is about to move. The log says which attempts are due, but only the owner knows which of
them it has begun. So the owner decides when the run may go:

1. The log announces the handover, with ``FinishSteps`` for a node or ``FreezeSlots`` for slots.
2. The owner begins no further attempt of the run, and lets those in progress finish.
3. Once their outcomes are recorded, it proposes ``ReleaseRun`` if another attempt is due.
4. The run of a draining node gets another owner at once. A run in a moving slot waits until the
   other runs in those slots are ready too.

The attempts of a released run have not begun, so they keep their numbers under the next owner. A
run without a due attempt needs no release. If a step outlasts the time limit, its run changes the
owner as it would after a crash. All this applies from level 10 on (rule *planned_handover*).

``waits`` has the time limits. A node that waits long for some runs ends the time of its other runs
with a second ``FinishSteps``, which lists the runs that it keeps. An owner that needs more time
than a move gives to ordinary steps proposes ``DelayMove`` (``machine.migration.delays``).
"""

from collections.abc import Iterable
from typing import Final

from flowactor.identity import NodeId, RunId
from flowactor.levels import PATIENT_HANDOVERS
from flowactor.machine.live_state import LiveState
from flowactor.machine.migration.delays import begin_delay, delay_of, end_delay
from flowactor.machine.migration.moves import SlotMigrations
from flowactor.machine.operations import DelayMove, FinishSteps, ReleaseRun
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.state import RunState


class Handovers:
    """The planned handovers of a group."""

    def __init__(self, live: LiveState, ownership: Ownership, migrations: SlotMigrations) -> None:
        self._live: Final = live
        self._ownership: Final = ownership
        self._migrations: Final = migrations

    def is_planned(self, run: RunState) -> bool:
        """True if the owner of this running run should begin no attempt, and release the run."""
        if run.slot in self._migrations.finishing_slots or self.delays_move(run):
            return True
        return self._live.nodes[run.owner].is_finishing and self._has_successor(run)

    def delays_move(self, run: RunState) -> bool:
        """True if the owner has proposed ``DelayMove``, and has yet to release the run."""
        return bool(self._migrations.moves) and delay_of(self._live, run) is not None

    def may_delay_move(self, run: RunState) -> bool:
        """True if the run's slot is about to be frozen, and its owner has not asked for time."""
        return (
            run.slot in self._migrations.finishing_slots
            and self._live.level >= PATIENT_HANDOVERS
            and not self.delays_move(run)
        )

    def movable(self, node: NodeId, kept: Iterable[RunId]) -> list[RunState]:
        """The runs of a node, other than ``kept``, that another node could take."""
        excluded = set(kept)
        runs = (run for run in self._ownership.owned_by(node) if run.run_id not in excluded)
        return [run for run in runs if self._has_successor(run)]

    def _has_successor(self, run: RunState) -> bool:
        """False if no node could take the run, or only one that is draining."""
        successor = self._ownership.choose(run.workflow_type, run.version)
        return bool(successor) and not self._live.nodes[successor].is_finishing

    def apply(self, operation: FinishSteps | ReleaseRun | DelayMove) -> None:
        """Apply or refuse an operation. Repeating one changes nothing."""
        if isinstance(operation, FinishSteps):
            self._begin_drain(operation)
        elif isinstance(operation, DelayMove):
            self._delay(operation)
        else:
            self._release(operation)

    def _delay(self, operation: DelayMove) -> None:
        live = self._live
        run = live.open.get(operation.run_id)
        if run is None or run.epoch != operation.epoch or not self.may_delay_move(run):
            live.refuse(operation.run_id, "DelayMove", "it is repeated, or comes too late")
            return
        begin_delay(live, run, operation.wait_ns)
        live.steps.notify_owner(run)

    def _begin_drain(self, operation: FinishSteps) -> None:
        """Mark a node as finishing its steps, and notify it about its runs that have steps. If it
        is marked already, reassign the runs that it does not keep.
        """
        live = self._live
        node = live.nodes.get(operation.node)
        if node is None or node.incarnation != operation.incarnation:
            live.refuse("", "FinishSteps", f"node {operation.node} is unknown or has restarted")
        elif not (node.draining or node.is_finishing):
            node.is_finishing = True
            live.nodes.put(node)
            for run_id in sorted(live.open):
                run = live.open[run_id]
                if run.owner == node.node and run.steps:
                    live.steps.notify_owner(run)
        elif node.is_finishing and operation.hands_over:
            for run in self.movable(node.node, operation.kept):
                self._ownership.assign_owner(run)

    def _release(self, operation: ReleaseRun) -> None:
        """Note that the run's due attempts have not begun, and reassign it unless its slot is
        moving.
        """
        live = self._live
        run = live.open.get(operation.run_id)
        if run is None or not run.owner or run.epoch != operation.epoch:
            live.refuse(operation.run_id, "ReleaseRun", f"not running at epoch {operation.epoch}")
            return
        live.steps.release(run)
        if self.delays_move(run):
            end_delay(live, run)
            self._migrations.catch_slot(run.slot)
        if run.slot in self._migrations.finishing_slots:
            live.steps.notify_owner(run)
        else:
            self._ownership.assign_owner(run)
