"""Tracks the steps that keep failing, for ``status`` and for alerts.

The index is derived from the pending steps, so that ``status`` does not have to visit the runs.
Since level 9, a step also stores the time of its first failure, and whether it has been reported.

If the app asks for it, a step is reported once when it has been failing for some time. That is
decided at each failure, and only if the next attempt begins after that time. So a long attempt
that is going well causes no alert, and a long backoff does not delay one. For example, with a limit
of 10 minutes:

1. The step fails at minute 0, and its retry is at minute 4. No alert is planned.
2. It fails at minute 5, and its retry is at minute 13. The alert is planned for minute 10.

Since level 10, a step leaves the index when its attempt reports progress. If it fails again, it has
still been failing since its first failure.

``leave`` finds a step's entries by its ``last_failure`` and its ``alert_ns``. So call it before
changing either, and ``enter`` afterwards. ``settle`` needs neither, because its alert has already
left the queue.
"""

from collections.abc import Callable
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.identity import TASK_TYPE, RunId, StepKey
from flowactor.machine.execution.timers import DueKind, DueQueue
from flowactor.machine.retention.attributes import task_name
from flowactor.machine.retention.index import FILING_RECORDS
from flowactor.machine.rows.run_records import ResidentTable, RunRecords
from flowactor.machine.rows.tables import pack_key
from flowactor.machine.state import PendingStep, RunState


@record(2070)
@frozen
class Failing:
    """When a step first failed, and when its alert is due (0 if none is)."""

    since_ns: int
    alert_ns: int = 0
    is_reported: bool = False


@record(2101)
@frozen
class Recovering:
    """A step has reported progress since its last failure. Since level 10."""


FAILING: Final = ResidentTable[Failing]("failing_steps")
RECOVERING: Final = ResidentTable[Recovering]("recovering_steps")


class FailingSteps:
    """The failing steps of a group's loaded runs.

    Attributes:
        by_error: for each workflow type, error type and task (usually none), since when each
            step has been failing.
        alert_after_ns: returns after how long a step of this run is reported; 0 means never.
    """

    def __init__(self, records: RunRecords, due: DueQueue) -> None:
        self._records: Final = records.table(FAILING)
        self._recovering: Final = records.table(RECOVERING)
        self._filings: Final = records.table(FILING_RECORDS)
        # The task under which a step was indexed, so that ``leave`` finds the same entry.
        self._tasks: Final[dict[tuple[RunId, StepKey], str]] = {}
        self._due: Final = due
        self.by_error: Final[dict[tuple[str, str, str], dict[tuple[RunId, StepKey], int]]] = {}
        self.alert_after_ns: Callable[[RunState], int] = lambda _: 0

    def of(self, run: RunState, step: PendingStep) -> Failing:
        """Return since when a step has been failing. Below level 9 that was not stored, so the time
        of the step's call is used instead.
        """
        return self._records.get(run.run_id, _name(step)) or Failing(step.scheduled_ns)

    def is_recovering(self, run: RunState, step: PendingStep) -> bool:
        """True if the step has reported progress since its last failure."""
        return self._recovering.get(run.run_id, _name(step)) is not None

    def first_by_error(self, run: RunState) -> dict[str, tuple[int, StepKey]]:
        """For each type of error in a run: since when it occurs, and the step that had it first."""
        failing = sorted(
            (self.of(run, step).since_ns, key, step.last_failure.error_type)
            for key, step in run.steps.items()
            if step.last_failure is not None and not self.is_recovering(run, step)
        )
        first: dict[str, tuple[int, StepKey]] = {}
        for since_ns, key, error_type in failing:
            first.setdefault(error_type, (since_ns, key))
        return first

    def progressed(self, run: RunState, step: PendingStep) -> None:
        """Note that the running attempt of a step has reported progress."""
        if step.last_failure is not None and not self.is_recovering(run, step):
            self.leave(run, step)
            self._recovering.put(run.run_id, _name(step), Recovering())

    def enter(self, run: RunState, step: PendingStep) -> None:
        """Index a step if it has failed, and queue its alert."""
        if step.last_failure is not None and not self.is_recovering(run, step):
            key = step.command.step
            failing = self.of(run, step)
            task = ""
            if run.workflow_type == TASK_TYPE:
                task = task_name(TASK_TYPE, self._filings.get(run.run_id))
                self._tasks[run.run_id, key] = task
            error = (run.workflow_type, step.last_failure.error_type, task)
            steps = self.by_error.setdefault(error, {})
            steps[run.run_id, key] = failing.since_ns
            if failing.alert_ns:
                self._due.add((failing.alert_ns, run.run_id, DueKind.ALERT, key))

    def leave(self, run: RunState, step: PendingStep) -> None:
        """Undo ``enter``, if it was done."""
        if step.last_failure is not None:
            key = step.command.step
            task = self._tasks.pop((run.run_id, key), "")
            error = (run.workflow_type, step.last_failure.error_type, task)
            steps = self.by_error.get(error)
            if steps and steps.pop((run.run_id, key), None) is not None:
                self._due.discard((self.of(run, step).alert_ns, run.run_id, DueKind.ALERT, key))
                if not steps:
                    del self.by_error[error]

    def failed(self, run: RunState, step: PendingStep, now_ns: int, retry_ns: int) -> None:
        """Record a failure, and plan the alert if it falls before the retry at ``retry_ns``.

        Call this after ``leave``, and before ``step.last_failure`` is set to the new failure.
        """
        self._recovering.delete(run.run_id, _name(step))
        failing = Failing(now_ns) if step.last_failure is None else self.of(run, step)
        if not failing.is_reported:
            after_ns = self.alert_after_ns(run)
            alert_ns = max(failing.since_ns + after_ns, now_ns)
            alerts_before_retry = after_ns and alert_ns <= retry_ns
            failing = Failing(failing.since_ns, alert_ns if alerts_before_retry else 0)
            self._records.put(run.run_id, _name(step), failing)

    def settle(self, run: RunState, step: PendingStep, *, is_reported: bool) -> None:
        """Clear an alert that has fallen due. If it was not sent, the next failure may plan
        another.
        """
        failing = evolve(self.of(run, step), alert_ns=0, is_reported=is_reported)
        self._records.put(run.run_id, _name(step), failing)

    def drop(self, run: RunState, step: PendingStep) -> None:
        """Forget a step that has ended."""
        self.leave(run, step)
        self._records.delete(run.run_id, _name(step))
        self._recovering.delete(run.run_id, _name(step))


def _name(step: PendingStep) -> str:
    return pack_key(step.command.step).hex()
