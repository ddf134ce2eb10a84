"""Unloads waiting runs, and wakes them when something happens (rule *dormancy_is_invisible*).

Apart from timing, a run must behave the same whether or not it was unloaded, which
``tests/machine/dormancy/test_twin.py`` checks.

Timers wake runs at a limited pace (``pace``). The time that a run loses that way is added to its
timeouts (rule *pacing_spares_timeouts*).
"""

from collections.abc import Callable, Iterator
from typing import Final, assert_never

from attrs import evolve

from flowactor.codec.records import encode
from flowactor.identity import ACTOR_VERSION, RunId
from flowactor.levels import BACKGROUND_CHECKS, CHECKED_INPUTS, DORMANT_TASK_TOTALS, TIMELY_WAKING
from flowactor.machine.dormancy.checks import CodeChecks
from flowactor.machine.dormancy.index import (
    DormantRun,
    FailingWith,
    Listing,
    OfTask,
    OfVersion,
    WithPromises,
)
from flowactor.machine.dormancy.pace import WakePace
from flowactor.machine.execution.holds import report_delay
from flowactor.machine.execution.timers import DueItem
from flowactor.machine.live_state import LiveState
from flowactor.machine.migration.slots import SlotPlacements
from flowactor.machine.operations import CheckProgress, ReindexRuns, UnloadRuns, WakeRuns
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.state import RunState, StepState


class Dormancy:
    """The rules for the dormant runs of a group.

    Args:
        fire: handles a timer, retry, delay, timeout or alert that is due.
        prepare: turns all applied changes into rows.
    """

    def __init__(
        self,
        rows: ChainedRows,
        live: LiveState,
        slots: SlotPlacements,
        ownership: Ownership,
        fire: Callable[[DueItem], None],
        prepare: Callable[[], None],
    ) -> None:
        self._live: Final = live
        self._ownership: Final = ownership
        self._fire: Final = fire
        self._prepare: Final = prepare
        self.pace: Final = WakePace(rows, live, ownership)
        self.checks: Final = CodeChecks(rows, live, slots, ownership)

    def apply(self, operation: UnloadRuns | WakeRuns | ReindexRuns | CheckProgress) -> None:
        """Apply an operation to each of its runs that it still fits, and ignore the others."""
        match operation:
            case UnloadRuns():
                self._unload(operation)
            case WakeRuns(run_ids):
                for run_id in run_ids:
                    self.wake(run_id)
            case ReindexRuns(count):
                self._reindex(count)
            case CheckProgress():
                self.checks.record(operation)
            case _:
                assert_never(operation)

    # -- unloading --------------------------------------------------------------------------------

    @property
    def waiting_in_memory(self) -> int:
        """The number of loaded runs that are neither busy nor parked."""
        live = self._live
        return len(live.open) - live.load.total - len(live.parked)

    def may_unload(self, run: RunState) -> bool:
        """True if a loaded run only waits, as far as the state shows."""
        live = self._live
        if run.version == ACTOR_VERSION or run.status is not RunStatus.RUNNING:
            return False
        if run.inbox and not live.hold_of(run.run_id):
            return False
        if any(step.state is StepState.RUNNING for step in run.steps.values()):
            return False
        # A run stays loaded if it is suspected of crashing nodes, is trying to end, owes an answer
        # to an update, or has old history to delete. Those rules look only at loaded runs.
        return not (
            run.suspicion
            or run.refused_ends
            or live.updates.pending(run.run_id)
            or run.run_id in live.history.old
        )

    def _unload(self, operation: UnloadRuns) -> None:
        live = self._live
        unloaded = []
        for run_id, epoch, history_length in operation.runs:
            run = live.open.get(run_id)
            # Skip a run whose owner or history has changed since the unloading was proposed.
            if run is None or (run.epoch, run.history_length) != (epoch, history_length):
                continue
            if self.may_unload(run):
                if live.level >= (BACKGROUND_CHECKS if run.position else CHECKED_INPUTS):
                    self.checks.before_unloading((run.workflow_type, run.version))
                live.make_dormant(run, self._record_of(run))
                unloaded.append(run_id)
        if unloaded:
            # A changed record that is missing from memory would be written as a deletion.
            self._prepare()
            for run_id in unloaded:
                live.records.unload(run_id)

    def _record_of(self, run: RunState) -> DormantRun:
        # A due item begins with its time. It is stored as at least 1, because 0 means "never".
        due = self._live.first_due(run)
        return DormantRun(
            slot=run.slot,
            last_owner=run.owner,
            tables=self._live.tables_of(run),
            due_ns=0 if due is None else max(due[0], 1),
            listings=tuple(self._listings(run)),
        )

    def _listings(self, run: RunState) -> Iterator[Listing]:
        """Yield the labels under which the dormant run is counted in reports (see ``index``)."""
        has_task_totals = self._live.level >= DORMANT_TASK_TOTALS
        version = OfVersion(run.workflow_type, run.version, bool(run.position), has_task_totals)
        yield Listing(version, run.started_ns)
        task = self._live.retention.task_of(run)
        if task and has_task_totals:
            queue = self._live.queue_to_index(run) or ""
            yield Listing(OfTask(task, queue, self._state_of_task(run)), 0)
        if promises := self._live.promises.open(run.run_id):
            yield Listing(WithPromises(), run.started_ns, len(promises))
        for error_type, (since_ns, _) in self._live.failing.first_by_error(run).items():
            yield Listing(FailingWith(run.workflow_type, error_type, task), since_ns)

    def _state_of_task(self, run: RunState) -> str:
        """This must agree with how ``cluster.service.task_statistics`` counts loaded tasks."""
        hold = self._live.hold_of(run.run_id)
        if hold is not None and (hold.paused or hold.until_ns):
            return "delayed"
        is_retrying = any(step.state is StepState.BACKING_OFF for step in run.steps.values())
        return "retrying" if is_retrying else "waiting"

    def _reindex(self, count: int) -> None:
        """Give some runs the labels of the current level, and report their delays to queues."""
        live = self._live
        for _ in range(count):
            label = min(live.dormant.outdated_labels(), key=encode, default=None)
            if label is None:
                return
            _, run_id = live.dormant.first(label, min(live.dormant.totals[label]))
            dormant = live.dormant.get(run_id)
            assert dormant is not None, "every listed run has a record"
            with live.inspect(run_id) as run:
                assert run is not None, "a dormant run is open"
                listings = tuple(self._listings(run))
                report_delay(live, run)
            live.dormant.remove(run_id, dormant)
            live.dormant.add(run_id, evolve(dormant, listings=listings))

    # -- waking -----------------------------------------------------------------------------------

    def wake(self, run_id: RunId) -> bool:
        """Wake a run because an operation concerns it. Returns False if it is not dormant.

        Its overdue timers fire first, as they would have if it had stayed in memory. So if it has
        timed out, it is closed when this returns.
        """
        live = self._live
        run = self._load(run_id)
        if run is None:
            return False
        while (due := live.first_due(run)) and due[0] <= live.clock_ns:
            live.due.discard(due)
            self._fire(due)
        return True

    def wake_if_overdue(self, run_id: RunId) -> bool:
        """Like ``wake``, but only for a run that is waiting for its turn to wake."""
        dormant = self._live.dormant.get(run_id)
        is_overdue = dormant is not None and 0 < dormant.due_ns <= self._live.clock_ns
        return is_overdue and self.wake(run_id)

    def wake_due(self) -> None:
        """Load as many of the runs that are due as the pace allows. The caller fires their timers,
        in order with the timers of the other loaded runs.
        """
        if self.is_behind:
            for run_id in self.pace.take_due():
                self._load(run_id)

    def _load(self, run_id: RunId) -> RunState | None:
        dormant = self._live.dormant.get(run_id)
        if dormant is None:
            return None
        run = self._live.load_dormant(run_id, dormant)
        if self._live.level >= TIMELY_WAKING:
            run.floor_ns = max(run.floor_ns, self._live.clock_ns)  # it counts as active from now on
            if 0 < dormant.due_ns <= self._live.clock_ns:
                self._live.extend_timeouts(run, self.pace.unpaced_ns(dormant.due_ns))
        if not dormant.is_reindexed:
            report_delay(self._live, run)
        self._ownership.assign_woken(run, dormant.last_owner)
        return run

    @property
    def is_behind(self) -> bool:
        """True if a run is still dormant although its time has come."""
        due_ns = self._live.dormant.wake_times.next_ns
        return due_ns is not None and due_ns <= self._live.clock_ns

    @property
    def next_due_ns(self) -> int | None:
        """The time at which the next log entry is needed. Overdue runs share their entries."""
        if self.is_behind:
            return self.pace.next_ns
        return self._live.dormant.wake_times.next_ns
