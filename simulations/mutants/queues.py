"""Mutants of queues and schedules."""

import datetime as dt
from typing import Any, Final

from attrs import evolve

from flowactor.library import QueueActor, ScheduleActor
from flowactor.machine import holds
from flowactor.machine.queue_news import QueueNews
from flowactor.machine.replies import RunStatus
from flowactor.simulation.faults import ClockJump, ClockOffset
from flowactor.simulation.scenario import Depth, Scenario
from simulations import swarm
from simulations.careless import with_careless
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload
from simulations.queued import with_queued


def _without_leaps(scenario: Scenario) -> Scenario:
    """After a leap of an hour, the schedule has 7,200 times to catch up on. That takes longer than
    the suite allows, so it would count as a hang.
    """
    clocks = (ClockJump, ClockOffset)
    kept = (f for f in scenario.faults if not (isinstance(f, clocks) and abs(f.seconds) > 60))
    return evolve(scenario, faults=tuple(kept))


QUEUED: Final = Workload(lambda seed: with_queued(_without_leaps(swarm.draw(seed)), Depth.CORE))
CARELESS: Final = Workload(lambda seed: with_careless(swarm.draw(seed), Depth.CORE))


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


@mutant(QueueActor._began, rule="queue_keeps_its_rate", workload=CARELESS)
def begun_run_is_forgotten(
    original: Original, queue: QueueActor, run_id: str, key: str, reports: bool
) -> None:
    """A run counts against the rate only until it has begun."""
    original(queue, run_id, key, reports)
    queue.begun.drop(len(queue.begun))


@mutant(QueueActor._has_room, rule="queue_keeps_its_rate", workload=CARELESS)
def admitted_run_does_not_count(original: Original, queue: QueueActor, settings: Any) -> Any:
    """A run counts against the rate only when it has reported its beginning."""
    starting, queue.starting = queue.starting, 0
    has_room = original(queue, settings)
    queue.starting = starting
    return has_room


@mutant(QueueNews._tell, rule="queue_keeps_its_order", workload=QUEUED)
def priority_is_lost(original: Original, news: QueueNews, run: Any, queued: Any, told: Any) -> None:
    """A queue does not hear of the priority of a run."""
    original(news, run, queued, evolve(told, priority=0))


@mutant(QueueActor._next_of, rule="queue_keeps_its_order", workload=QUEUED)
def newest_of_a_key_is_first(original: Original, queue: QueueActor, key: str, admitted: int) -> Any:
    """Runs of one key and priority begin in reverse order."""
    first = original(queue, key, admitted)
    return first and max(place for place in queue.lines if place[:2] == first[:2])


@mutant(ScheduleActor._try_to_start, rule="time_starts_once", workload=QUEUED)
async def time_returns_in_another_zone(
    original: Original, schedule: ScheduleActor, time: dt.datetime
) -> None:
    """A time that has started is also buffered, in a zone that gives its run another id."""
    await original(schedule, time)
    if not time.utcoffset():
        schedule.buffer.append(time.astimezone(dt.timezone(dt.timedelta(hours=1))))


@mutant(ScheduleActor._keep, rule="overlap_follows_policy", workload=QUEUED)
async def time_is_not_skipped(
    original: Original, schedule: ScheduleActor, time: dt.datetime
) -> None:
    """With ``skip``, a time starts beside the open run."""
    if schedule._schedule.overlap == "skip":
        await schedule._try_to_start(time)
    else:
        await original(schedule, time)


@mutant(ScheduleActor._keep, rule="overlap_follows_policy", workload=CARELESS)
async def clean_up_is_not_awaited(
    original: Original, schedule: ScheduleActor, time: dt.datetime
) -> None:
    """With ``cancel_other``, a time starts while the cancelled run cleans up."""
    await original(schedule, time)
    if schedule.buffer:
        schedule.buffer.drop(1)
        await schedule._try_to_start(time)
