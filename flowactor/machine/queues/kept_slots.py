"""Keeps the queue slot of an attempt that is given up while its body may be running.

A thread continues after its step is cancelled or its run has ended. If the queue admitted the next
step at once, ``per_key=1`` would let two bodies change one account (rule
*running_body_keeps_its_slot*). Only the owner can see the body, so the machine always asks the
queue to keep the slot, and the owner frees it (``cluster.attempts.overstays``).
"""

from typing import TYPE_CHECKING, Final

from flowactor.levels import OVERSTAYS
from flowactor.limits import CANCEL_TIMEOUT_SECONDS, NANOSECONDS
from flowactor.machine.notices import SlotKept
from flowactor.machine.queues.queued_runs import QueuedRuns
from flowactor.machine.queues.queued_steps import QueuedSteps, name_in_queue
from flowactor.machine.state import PendingStep, RunState, StepState

if TYPE_CHECKING:
    from flowactor.machine.live_state import LiveState

_STAY_NS: Final = CANCEL_TIMEOUT_SECONDS * NANOSECONDS
"""After this time, the queue frees the slot even without the owner's report."""


def slot_of(
    runs: QueuedRuns, steps: QueuedSteps, run: RunState, step: PendingStep
) -> tuple[str, str] | None:
    """Return the actor of the queue whose slot the step uses, and the step's id in that queue."""
    key = step.command.step
    if step.command.place is not None:
        if queued_step := steps.of(run, key):
            return queued_step.actor, f"{run.run_id} {name_in_queue(key)}"
    elif step.command.is_job and (queued_run := runs.of(run)):
        return queued_run.actor, run.run_id
    return None


def overstay(live: "LiveState", run: RunState, step: PendingStep, stay_ns: int) -> None:
    """Ask the queue to keep the slot of the step's current attempt for at most ``stay_ns``."""
    if step.command.place is not None:
        live.queued_steps.overstay(run, step.command.step, step.attempt, stay_ns)
    else:
        live.queued.overstay(run, step.attempt, stay_ns)


def keep_slot(live: "LiveState", run: RunState, step: PendingStep) -> None:
    """Call this before a step is dropped without an outcome."""
    if live.level < OVERSTAYS or step.state is not StepState.RUNNING or not run.owner:
        return
    if slot := slot_of(live.queued, live.queued_steps, run, step):
        overstay(live, run, step, _STAY_NS)
        live.notices.append(SlotKept(run.run_id, run.owner, step.command.step, step.attempt, slot))
