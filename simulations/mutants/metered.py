"""Mutants of the limits for keys, and of steps that wait in a queue."""

from typing import Any, Final

from attrs import evolve

from flowactor.library import QueueActor
from flowactor.machine import steps
from flowactor.machine.queues.queued_steps import QueuedSteps, name_in_queue
from flowactor.simulation.scenario import Depth
from simulations import swarm
from simulations.metered import with_metered
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload

METERED: Final = Workload(
    lambda seed: with_metered(evolve(swarm.draw(seed), acts=(), old=(), invariants=()), Depth.CORE)
)


@mutant(QueueActor._return_at, rule="key_keeps_its_limits", workload=METERED)
def token_returns_early(original: Original, queue: QueueActor, due_ns: int, window: Any) -> None:
    """A run counts against the rate of its key for only half of the window."""
    original(queue, due_ns - window[1] // 2, window)


@mutant(QueueActor._hold, rule="key_keeps_its_limits", workload=METERED)
def retry_after_holds_no_key(original: Original, queue: QueueActor, key: str, until: int) -> None:
    """The other calls of a tenant continue after a ``RetryAfter``."""


@mutant(QueueActor._limits_of, rule="key_keeps_its_limits", workload=METERED)
def plan_applies_to_all_keys(original: Original, queue: QueueActor, key: str) -> Any:
    """Every key gets the limits that were set for one of them."""
    return original(queue, next(iter(queue.own_limits), key))


@mutant(steps.send_to_queue, rule="every_attempt_is_admitted", workload=METERED)
def retry_skips_the_queue(original: Original, live: Any, run: Any, step: Any) -> None:
    """Only the first attempt of a step waits in its queue."""
    (steps._start_now if step.last_failure else original)(live, run, step)


@mutant(QueuedSteps.drop, rule="every_attempt_is_admitted", workload=METERED)
def ended_step_keeps_its_slot(original: Original, queued: QueuedSteps, run: Any, step: Any) -> None:
    """A queue does not hear that a step has completed or was cancelled."""
    queued._steps.delete(run.run_id, name_in_queue(step))
