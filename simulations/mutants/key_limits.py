"""Mutants of the limits for keys, and of steps that wait in a queue."""

from typing import Any, Final

from attrs import evolve

from flowactor.machine.execution import holds, steps
from flowactor.machine.queues import kept_slots
from flowactor.machine.queues.direct import DirectQueues
from flowactor.machine.queues.policy import QueuePolicy
from flowactor.machine.queues.queued_steps import QueuedSteps, name_in_queue
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Depth, Pause, Scenario
from simulations import swarm
from simulations.key_limits import with_key_limits
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload, scripted
from simulations.overstays import with_overstays
from simulations.scenarios import a_poison_job_in_a_queue, tasks_in_backoff

KEY_LIMITS: Final = Workload(
    lambda seed: with_key_limits(
        evolve(swarm.draw(seed), acts=(), old=(), invariants=()), Depth.CORE
    )
)


@mutant(QueuePolicy._return_at, rule="key_keeps_its_limits", workload=KEY_LIMITS)
def token_returns_early(original: Original, queue: QueuePolicy, due_ns: int, window: Any) -> None:
    """A run counts against the rate of its key for only half of the window."""
    original(queue, due_ns - window[1] // 2, window)


@mutant(QueuePolicy._suspend_key, rule="key_keeps_its_limits", workload=KEY_LIMITS)
def retry_after_holds_no_key(original: Original, queue: QueuePolicy, key: str, until: int) -> None:
    """The other calls of a tenant continue after a ``RetryAfter``."""


@mutant(QueuePolicy.limits_of, rule="key_keeps_its_limits", workload=KEY_LIMITS)
def plan_applies_to_all_keys(original: Original, queue: QueuePolicy, key: str) -> Any:
    """Every key gets the limits that were set for one of them."""
    return original(queue, next(iter(queue.state.own_limits), key))


@mutant(DirectQueues.forget, rule="direct_decisions_match_the_actor", workload=KEY_LIMITS)
def machine_keeps_old_rows(original: Original, queues: DirectQueues, run_id: Any) -> None:
    """The machine decides on its cached state after the queue's actor has changed the rows."""


@mutant(steps.send_to_queue, rule="every_attempt_is_admitted", workload=KEY_LIMITS)
def retry_skips_the_queue(original: Original, live: Any, run: Any, step: Any) -> None:
    """Only the first attempt of a step waits in its queue."""
    (steps._start_now if step.last_failure else original)(live, run, step)


@mutant(QueuedSteps.drop, rule="every_attempt_is_admitted", workload=KEY_LIMITS)
def ended_step_keeps_its_slot(original: Original, queued: QueuedSteps, run: Any, step: Any) -> None:
    """A queue does not hear that a step has completed or was cancelled."""
    queued._steps.delete(run.run_id, name_in_queue(step))


def _restarted_in_a_pause(seed: int) -> Scenario:
    scenario = with_key_limits(
        evolve(swarm.draw(seed), acts=(), old=(), invariants=(), changes=()), Depth.CORE
    )
    at = next(act.at for act in scenario.acts if isinstance(act, Pause) and "upload" in act.id)
    crashes = (Crash(node, at + 0.3, at + 0.6) for node in range(1, scenario.nodes + 1))
    return evolve(scenario, faults=tuple(crashes))


@mutant(
    steps.release_slots, rule="every_attempt_is_admitted", workload=Workload(_restarted_in_a_pause)
)
def parked_run_keeps_its_slots(original: Original, live: Any, run: Any) -> None:
    """The steps of a parked or paused run keep their slots although their node has lost them."""


@mutant(
    steps.return_slot,
    rule="every_attempt_is_admitted",
    test="tests/features/queues/test_idle_steps.py::test_an_attempt_that_has_not_begun",
)
def paused_attempt_keeps_its_slot(original: Original, live: Any, operation: Any) -> None:
    """An attempt that cannot begin, because its run is paused, blocks its queue."""


def _overstaying(seed: int) -> Scenario:
    scenario = swarm.draw(seed)
    return with_overstays(scenario if seed % 2 else evolve(scenario, faults=(), changes=()))


OVERSTAYS: Final = Workload(_overstaying)


@mutant(QueuedSteps.overstay, rule="running_body_keeps_its_slot", workload=OVERSTAYS)
def timeout_frees_the_slot(original: Original, queued: QueuedSteps, *_: Any, **__: Any) -> None:
    """The next step of a key begins beside a body that has timed out."""


@mutant(kept_slots.keep_slot, rule="running_body_keeps_its_slot", workload=OVERSTAYS)
def cancellation_frees_the_slot(original: Original, live: Any, run: Any, step: Any) -> None:
    """The next step of a key begins beside a body that was cancelled."""


POISONED: Final = scripted(a_poison_job_in_a_queue.STORY)


@mutant(holds.step_aside, rule="parked_job_frees_its_slot", workload=POISONED)
def parked_job_blocks_its_queue(original: Original, live: Any, run: Any, queued: Any) -> None:
    """A parked job keeps its slot until an operator comes."""


@mutant(QueuePolicy._step_aside, rule="parked_job_frees_its_slot", workload=POISONED)
def parked_job_is_overtaken(original: Original, queue: QueuePolicy, run_id: str) -> None:
    """A parked job no longer counts for its key, so the next job of that key begins."""
    original(queue, run_id)
    queue.line_up(queue.state.aside.pop(run_id)[0], -1)


RETRIED: Final = scripted(tasks_in_backoff.STORY)


@mutant(holds.step_aside_for_backoff, rule="backoff_frees_the_slot", workload=RETRIED)
def backoff_blocks_the_queue(original: Original, live: Any, run: Any) -> None:
    """A task keeps its slot while it waits for a retry."""


@mutant(
    holds.is_ended_by_stop,
    rule="backoff_frees_the_slot",
    test=(
        "tests/features/queues/test_tasks_in_backoff.py"
        "::test_a_task_keeps_its_slot_when_its_worker_stops"
    ),
)
def deploy_reorders_a_queue(original: Original, operation: Any) -> bool:
    """A task that a stop has cut off goes behind the whole backlog."""
    return False


@mutant(holds.end_backoff, rule="backoff_frees_the_slot", workload=RETRIED)
def task_is_retried_without_a_slot(original: Original, live: Any, run: Any, key: Any) -> None:
    """The next attempt of a task is due although its queue has not admitted it."""
    steps.retry(live, run, key)
