"""Mutants of queues and schedules."""

from typing import Any, Final

from attrs import evolve

from flowactor.library import QueueActor, ScheduleActor
from flowactor.machine import holds
from flowactor.machine.queue_news import QueueNews
from flowactor.machine.replies import RunStatus
from flowactor.simulation.scenario import Depth
from simulations import swarm
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.queued import with_queued

QUEUED: Final = Workload(lambda seed: with_queued(swarm.draw(seed), Depth.CORE))


@mutant(QueueNews.left, rule="slot_until_the_end", workload=QUEUED)
def terminated_run_keeps_its_slot(original: Original, news: QueueNews, run: Any) -> None:
    """A queue does not hear of an end from outside."""
    if run.status is not RunStatus.TERMINATED:
        original(news, run)


@mutant(QueueActor._next_of, rule="slot_until_the_end", workload=QUEUED)
def key_has_no_limit(original: Original, queue: QueueActor, key: str, admitted: int) -> Any:
    """The admitted runs of a key do not count."""
    return original(queue, key, 0)


@mutant(ScheduleActor._ready, rule="slot_until_the_end", workload=QUEUED)
def buffered_time_does_not_wait(original: Original, schedule: ScheduleActor) -> Any:
    """It starts beside the open run."""
    return schedule.buffer or None


@mutant(holds.postpone, rule="slot_until_the_end", workload=QUEUED)
def debounce_keeps_the_first_arguments(
    original: Original, live: Any, run: Any, message: Any, digest: bytes
) -> Any:
    """The run is delayed anew, but keeps its first arguments."""
    if first := run.inbox.get(1):
        message = evolve(message, arguments=first.arguments)
    return original(live, run, message, digest)
