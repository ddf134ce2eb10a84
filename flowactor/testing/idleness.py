"""Decides whether a test may skip time, in a simulation or with a real node.

Simulating a month of idle heartbeats would take an hour, so a simulated ``sleep`` skips time when
nothing is happening. That means that no entry was applied, no step ran and no inbox had items for
0.3 s, and that no fault had an effect for 5 s. All wall clocks and log clocks then jump to the next
timer. Trio's clock does not jump, so heartbeats, leases and connections notice nothing. Only timers
are skipped: a step or a test that sleeps is simulated heartbeat by heartbeat.

Advancing Trio's clock instead would expire every lease and depose every leader. Skipping never
passes over a timer, a retry, a run's timeout, a planned fault, or a fault's consequences.
"""

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.machine.replies import RunStatus
from flowactor.machine.state import StepState


def is_busy(leader: ExecutionGroup) -> bool:
    """True if anything happens other than timers."""
    # Messages between runs are undelivered, or a dormant run is overdue to be loaded.
    if leader.machine.outbox.lanes or leader.machine.dormancy.is_behind:
        return True
    # A run has unhandled events and is not on hold, or one of its steps is running.
    return any(
        (run.inbox and not leader.machine.hold_of(run.run_id))
        or any(step.state is StepState.RUNNING for step in run.steps.values())
        for run in leader.machine.runs.values()
        if run.status is RunStatus.RUNNING
    )
