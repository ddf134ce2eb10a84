"""Tells a worker which of its bodies and results without an owner are no longer wanted."""

from flowactor.identity import RunId
from flowactor.machine import Machine
from flowactor.protocol.workers import Unclaimed


def is_unwanted(machine: Machine, worker: str, work: Unclaimed) -> bool:
    """True if this group's state shows that no owner will adopt the work: its step has ended, or
    runs on another worker. ``worker`` is the identity of the worker that asks.

    A replica that lags behind may not know the step yet. The worker then gives the body up at the
    end of its lease, which costs one more attempt.
    """
    run_id = RunId(work.run_id)
    run = machine.runs.get(run_id)
    if run is None:
        closed = None if machine.is_open(run_id) else machine.find("", run_id)
        return closed is not None and not closed.status.is_open
    key = (work.scope, work.step, work.occurrence)
    step = run.steps.get(key)
    if step is None or step.is_cancelled:
        return True
    return machine.progress.of(run_id, key).holder not in ("", worker)
