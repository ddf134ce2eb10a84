"""Unloads waiting runs, and wakes them when something happens (rule *dormancy_is_invisible*).

A *dormant* run is open, but is kept only on disk and has no owner. A *held* run is paused, delayed
or queued, so it cannot read its inbox. Any other run with an owner is *busy* if it has an unread
event or a running step. Apart from timing, a run must behave the same whether or not it was
unloaded, which ``tests/machine/dormancy/test_twin.py`` checks.

Timers wake runs at a limited pace, or a million timers at midnight would fill the memory. Each
wake-up costs a span of log time, which grows with the number of busy runs. With 500 busy runs it
costs 4 ms, so 250 runs wake per second. If the group finishes them faster than that, fewer are
busy, and the pace rises. Runs that wait for the engine weigh more than runs in a step, because new
work would have to queue behind them. Unused time is saved up for ``WAKES_AT_ONCE_MAX`` wake-ups, so
a few timers always fire on time.
"""

from collections.abc import Callable, Iterator
from typing import Final

from flowactor.identity import ACTOR_VERSION, RunId
from flowactor.limits import (
    WAKE_NS_MAX,
    WAKE_NS_MIN,
    WAKE_NS_PER_BUSY_RUN,
    WAKE_NS_PER_UNREAD_INBOX,
    WAKES_AT_ONCE_MAX,
)
from flowactor.machine.dormancy.index import (
    DormantRun,
    FailingWith,
    Listing,
    OfVersion,
    WithPromises,
)
from flowactor.machine.execution.timers import DueItem
from flowactor.machine.live_state import LiveState
from flowactor.machine.operations import UnloadRuns, WakeRuns
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.schema import declare_table
from flowactor.machine.rows.tables import META_KEY
from flowactor.machine.state import RunState, StepState

WAKE_PACE: Final = declare_table("wake_pace", (("name", "TEXT"),), (("spent_ns", "INTEGER"),))
"""One row, with the log time up to which wake-ups have been paid for."""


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
        ownership: Ownership,
        fire: Callable[[DueItem], None],
        prepare: Callable[[], None],
    ) -> None:
        self._rows: Final = rows
        self._live: Final = live
        self._ownership: Final = ownership
        self._fire: Final = fire
        self._prepare: Final = prepare
        # The log time up to which wake-ups have been paid for. The gap to the clock is the budget.
        self._spent_ns: int = (rows.get(WAKE_PACE.name, META_KEY) or (0,))[0]

    def apply(self, operation: UnloadRuns | WakeRuns) -> None:
        """Apply an operation to each of its runs that it still fits, and ignore the others."""
        if isinstance(operation, UnloadRuns):
            self._unload(operation)
        else:
            for run_id in operation.run_ids:
                self.wake(run_id)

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
        version = OfVersion(run.workflow_type, run.version, has_begun=bool(run.position))
        yield Listing(version, run.started_ns)
        if promises := self._live.promises.open(run.run_id):
            yield Listing(WithPromises(), run.started_ns, len(promises))
        for error_type, (since_ns, _) in self._live.failing.first_by_error(run).items():
            task = self._live.retention.task_of(run)
            yield Listing(FailingWith(run.workflow_type, error_type, task), since_ns)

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
        if not self.is_behind:
            return
        clock_ns = self._live.clock_ns
        wake_times = self._live.dormant.wake_times
        cost_ns = self.wake_cost_ns
        self._spent_ns = max(self._spent_ns, clock_ns - WAKES_AT_ONCE_MAX * cost_ns)
        while self._spent_ns + cost_ns <= clock_ns and (due := wake_times.pop(clock_ns)):
            self._spent_ns += cost_ns
            # Unlike a ``DueItem``, this item begins with the run id.
            self._load(due[0])
        self._rows.put(WAKE_PACE.name, META_KEY, (self._spent_ns,))

    def _load(self, run_id: RunId) -> RunState | None:
        dormant = self._live.dormant.get(run_id)
        if dormant is None:
            return None
        run = self._live.load_dormant(run_id, dormant)
        self._ownership.assign_woken(run, dormant.last_owner)
        return run

    @property
    def wake_cost_ns(self) -> int:
        """The time between two wake-ups that the group can sustain at present."""
        cost_ns = self._live.load.total * WAKE_NS_PER_BUSY_RUN
        if cost_ns < WAKE_NS_MAX:
            cost_ns += self._live.load.count_unread() * WAKE_NS_PER_UNREAD_INBOX
        return min(max(cost_ns, WAKE_NS_MIN), WAKE_NS_MAX)

    @property
    def is_behind(self) -> bool:
        """True if a run is still dormant although its time has come."""
        due_ns = self._live.dormant.wake_times.next_ns
        return due_ns is not None and due_ns <= self._live.clock_ns

    @property
    def next_due_ns(self) -> int | None:
        """The time at which the next log entry is needed. Overdue runs share their entries."""
        if self.is_behind:
            return self._spent_ns + WAKES_AT_ONCE_MAX // 2 * self.wake_cost_ns
        return self._live.dormant.wake_times.next_ns
