"""Mutants of queues and schedules."""

from typing import Any, Final

from flowactor.library import QueueActor, ScheduleActor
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
