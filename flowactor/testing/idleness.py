"""Decides whether a test may skip time, in a simulation or with a real node."""

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.machine.replies import RunStatus
from flowactor.machine.state import StepState


def is_busy(leader: ExecutionGroup) -> bool:
    """True if anything happens other than timers."""
    return bool(leader.machine.outbox.lanes) or any(
        (run.inbox and not leader.machine.hold_of(run.run_id))
        or any(step.state is StepState.RUNNING for step in run.steps.values())
        for run in leader.machine.runs.values()
        if run.status is RunStatus.RUNNING
    )
