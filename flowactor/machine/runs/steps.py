"""Stores the pending steps of runs, which have an attempt in progress or wait for a retry.

A step is pending from the activation that calls it until it has an outcome. For example, it is
``RUNNING`` during its first attempt, ``BACKING_OFF`` after that has failed, and ``RUNNING`` again
when its retry is due. A step that waits for a slot of a queue is ``QUEUED``.

``machine.execution.steps`` has the rules for these changes. This module stores the result: it keeps
``RunState.steps``, the queue of due times and the table ``steps`` consistent with each other.

Change ``due_ns`` only through ``change``, because the old value is needed to find the step in the
queue. After changing any other field, call ``put``, or the change is lost at a restart.
``name_in_queue`` turns a step's key into a string, here also for steps without a queue.
"""

from collections.abc import Iterator
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.record_layouts import record
from flowactor.identity import ACTOR_VERSION, RunId, StepKey
from flowactor.levels import RETRIED_MESSAGES
from flowactor.machine.execution.timers import DueKind, DueQueue
from flowactor.machine.interaction.checkpoints import StepCheckpoints
from flowactor.machine.interaction.heartbeats import StepProgress
from flowactor.machine.level import Level
from flowactor.machine.queues.queued_steps import QueuedSteps, name_in_queue
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.run_records import ResidentTable, RunRecords
from flowactor.machine.rows.schema import RUN_ID, declare_table
from flowactor.machine.rows.tables import (
    INTEGER_MAX,
    pack_failure,
    pack_key,
    unpack_failure,
    unpack_key,
)
from flowactor.machine.runs.failing_steps import FailingSteps
from flowactor.machine.runs.holds import Holds
from flowactor.machine.runs.part import RunLookup
from flowactor.machine.state import PendingStep, RunState, StepState
from flowactor.ports import RowWrite

STEPS: Final = declare_table(
    "steps",
    (RUN_ID, ("step", "BLOB")),
    (
        ("name", "TEXT"),
        ("attempt", "INTEGER"),
        ("state", "TEXT"),
        ("scheduled_ns", "INTEGER"),
        ("due_ns", "INTEGER"),
        ("command", "BLOB"),
        ("failure", "BLOB"),
    ),
    # Few steps have a failure, so only their rows are indexed.
    rare=(("failure", "failure IS NOT NULL"),),
    order=15,
)


@record(2192)
@frozen
class ReleasedAttempt:
    """An attempt that its owner has left to the next owner without beginning it. Since level 10."""

    attempt: int


RELEASED: Final = ResidentTable[ReleasedAttempt]("released_attempts")


class PendingSteps:
    """The pending steps of a group's runs. As a ``RunPart``, it loads, writes and digests
    ``RunState.steps``. ``LiveState.take_notices`` empties both attributes below after each entry.

    Attributes:
        became_due: the steps for which the current log entry notifies the owner, by run.
        begun: the steps whose attempt starts with the current log entry.
    """

    table: Final = STEPS

    def __init__(
        self,
        due: DueQueue,
        holds: Holds,
        progress: StepProgress,
        checkpoints: StepCheckpoints,
        queued: QueuedSteps,
        failing: FailingSteps,
        run_records: RunRecords,
        level: Level,
    ) -> None:
        self._level: Final = level
        self._released: Final = run_records.table(RELEASED)
        self._failing: Final = failing
        self._queued: Final = queued
        self.became_due: Final[dict[RunId, list[StepKey]]] = {}
        self.begun: Final[set[tuple[RunId, StepKey]]] = set()
        self._due: Final = due
        self._holds: Final = holds
        self._progress: Final = progress
        self._checkpoints: Final = checkpoints
        # The steps that have changed since ``take_writes``, and whether each had a row then.
        self._had_row: Final[dict[tuple[RunId, StepKey], bool]] = {}

    def put(self, run: RunState, step: PendingStep) -> None:
        """Add a step, or mark it as changed."""
        key = step.command.step
        self._had_row.setdefault((run.run_id, key), key in run.steps)
        run.steps[key] = step

    def change(self, run: RunState, step: PendingStep, state: StepState, due_ns: int) -> None:
        """Add or change a step, and queue the time at which it is due.

        A ``due_ns`` of 0 means never. Every due time of a step is queued as ``DueKind.RETRY``, even
        if it is the time to join a queue, a timeout in a queue, or the end of a cancelled step's
        cleanup.
        """
        key = step.command.step
        self._due.discard((step.due_ns, run.run_id, DueKind.RETRY, key))
        step.state, step.due_ns = state, min(due_ns, INTEGER_MAX)
        self.put(run, step)
        if _is_timed(step) and run.status is RunStatus.RUNNING and self._has_timed_retries(run):
            self._due.add((step.due_ns, run.run_id, DueKind.RETRY, key))

    def begin_attempt(self, run: RunState, step: PendingStep) -> None:
        """Start the step's current attempt with this log entry."""
        self.begun.add((run.run_id, step.command.step))
        self.put(run, step)

    def starts_in_this_entry(self, run: RunState, key: StepKey) -> bool:
        """True if the step's attempt starts with the entry that is being applied. No owner has run
        it yet, because owners look for work only after the whole entry is applied.
        """
        return (run.run_id, key) in self.begun

    def mark_due(self, run: RunState, key: StepKey) -> None:
        """Tell the run's owner that the step has a new attempt to execute."""
        self.became_due.setdefault(run.run_id, []).append(key)

    def notify_owner(self, run: RunState) -> None:
        """Make the run's owner check its steps again, although none has a new attempt."""
        self.became_due.setdefault(run.run_id, [])

    def release(self, run: RunState) -> None:
        """Record that the owner has begun none of the attempts that are due.

        An owner promises this before a planned handover (``machine.owners.handover``). The next
        owner can then execute these same attempts, instead of treating them as interrupted.
        """
        for key, step in sorted(run.steps.items()):
            if step.state is StepState.RUNNING:
                self._released.put(run.run_id, name_in_queue(key), ReleasedAttempt(step.attempt))

    def is_released(self, run: RunState, key: StepKey) -> bool:
        """True if the step's current attempt waits for the next owner."""
        released = self._released.of(run.run_id)
        if not released:
            return False
        return released.get(name_in_queue(key)) == ReleasedAttempt(run.steps[key].attempt)

    def take_released(self, run: RunState) -> set[StepKey]:
        """Return the steps whose attempts were released. The new owner may now begin them."""
        keys = {key for key in run.steps if self.is_released(run, key)}
        self._released.clear(run.run_id)
        return keys

    def may_be_executing(self, run: RunState) -> bool:
        """True if a change of the run's owner could cut off an attempt."""
        hold = self._holds.of(run.run_id)
        # An owner that got the run while it was held has not begun any of its steps.
        if not run.owner or (hold and hold.has_new_owner):
            return False
        return any(
            step.state is StepState.RUNNING and not self.is_released(run, key)
            for key, step in run.steps.items()
        )

    def drop(self, run: RunState, key: StepKey) -> None:
        """Remove a step, if it exists."""
        if step := run.steps.pop(key, None):
            self._progress.drop(run.run_id, key)
            # An actor keeps them until its message ends, because the message may fail.
            if run.version != ACTOR_VERSION or self._level.number < RETRIED_MESSAGES:
                self._checkpoints.drop(run.run_id, key)
            self._had_row.setdefault((run.run_id, key), True)
            if step.last_failure is not None:
                self._failing.drop(run, step)
            # A step has a ``place`` if its attempts wait in a queue.
            if step.command.place is not None:
                self._queued.drop(run, key)
            if run.run_id in self._released.by_run:
                self._released.delete(run.run_id, name_in_queue(key))
            if step.due_ns:
                self._due.discard((step.due_ns, run.run_id, DueKind.RETRY, key))

    def schedule_retries(self, run: RunState) -> None:
        """Queue the retries of a running run. The retries of a parked run are not queued, because
        no node could execute them.
        """
        for key, step in run.steps.items():
            if _is_timed(step) and self._has_timed_retries(run):
                self._due.add((step.due_ns, run.run_id, DueKind.RETRY, key))

    def _has_timed_retries(self, run: RunState) -> bool:
        """True if the run's retries may fall due. A hold, such as a pause, suspends them. The
        exception is a run that has given back its queue slot in order to wait for a retry.
        """
        hold = self._holds.of(run.run_id)
        return hold is None or hold.is_aside

    def unschedule_retries(self, run: RunState) -> None:
        for key, step in run.steps.items():
            if _is_timed(step):
                self._due.discard((step.due_ns, run.run_id, DueKind.RETRY, key))

    def load(self, run: RunState, row: tuple[Any, ...]) -> None:
        _, key, _, attempt, state, scheduled_ns, due_ns, command, failure = row
        run.steps[unpack_key(key)] = PendingStep(
            records.decode(command),
            attempt,
            StepState(state),
            scheduled_ns,
            due_ns,
            unpack_failure(failure),
        )

    def take_writes(self, run_of: RunLookup) -> Iterator[RowWrite]:
        for (run_id, key), had_row in self._had_row.items():
            step = run_of(run_id).steps.get(key)
            if step is not None or had_row:  # most steps end before they get a row
                values = None if step is None else _values(step)
                yield RowWrite(STEPS.name, (run_id, pack_key(key)), values)
        self._had_row.clear()

    def digestible(self, run: RunState) -> list[object]:
        return [[(key, _values(step)) for key, step in sorted(run.steps.items())]]


def _is_timed(step: PendingStep) -> bool:
    """True if something has to happen to the step at its ``due_ns``."""
    return step.due_ns > 0 or step.state is StepState.BACKING_OFF


def _values(step: PendingStep) -> tuple[object, ...]:
    return (
        step.command.name,
        step.attempt,
        step.state.value,
        step.scheduled_ns,
        step.due_ns,
        records.encode(step.command),
        pack_failure(step.last_failure),
    )
