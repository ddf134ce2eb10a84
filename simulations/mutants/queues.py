"""Mutants of queues and schedules."""

import datetime as dt
from random import Random
from typing import Any, Final

from attrs import evolve

from flowactor.library import ScheduleActor, flow_context
from flowactor.machine.execution import holds
from flowactor.machine.messages.exchange import MessageExchange
from flowactor.machine.queues.declarations import Declarations
from flowactor.machine.queues.policy import QueuePolicy
from flowactor.machine.queues.queued_runs import QueuedRuns
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.index import RetentionIndex
from flowactor.machine.rows.history import HistoryRows
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.workflow import Cron, Schedule
from flowactor.workflow.starting.old_cron import old_schedule_times
from simulations import swarm
from simulations.continue_as_new import draw_continue_as_new
from simulations.misbehaving_code import with_misbehaving_code
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import Workload, scripted
from simulations.queues import with_queues
from simulations.scenarios import (
    a_backfill_is_stopped,
    children_in_other_groups,
    schedules_that_end,
)


def _with_tallies(scenario: Scenario) -> Scenario:
    acts = (*scenario.acts, *draw_continue_as_new(Random(scenario.seed), scenario.seconds))
    return evolve(scenario, acts=tuple(sorted(acts, key=lambda act: act.at)))


CONTINUING: Final = Workload(lambda seed: _with_tallies(swarm.draw(seed)))
QUEUES: Final = Workload(lambda seed: with_queues(swarm.draw(seed), Depth.CORE))
KEYLESS: Final = Workload(lambda seed: with_queues(swarm.draw(seed), Depth.CORE, 1))
MISBEHAVING_CODE: Final = Workload(lambda seed: with_misbehaving_code(swarm.draw(seed), Depth.CORE))


@mutant(QueuedRuns.left, rule="slot_until_the_end", workload=QUEUES)
def terminated_run_keeps_its_slot(original: Original, queued_runs: QueuedRuns, run: Any) -> None:
    """A queue does not hear of an end from outside."""
    if run.status is not RunStatus.TERMINATED:
        original(queued_runs, run)


@mutant(QueuePolicy._next_of, rule="slot_until_the_end", workload=QUEUES)
def key_has_no_limit(original: Original, queue: QueuePolicy, key: str, admitted: int) -> Any:
    """The admitted runs of a key do not count."""
    return original(queue, key, 0)


@mutant(QueuePolicy._admit_without_keys, rule="slot_until_the_end", workload=KEYLESS)
def batch_is_too_large(original: Original, queue: QueuePolicy, count: int) -> Any:
    """Runs without a key get one slot more than there is."""
    return original(queue, count + 1)


@mutant(ScheduleActor._ready, rule="slot_until_the_end", workload=QUEUES)
def buffered_time_does_not_wait(original: Original, schedule: ScheduleActor) -> Any:
    """A schedule starts the run for a buffered time while its previous run is still open."""
    return schedule.buffer or None


@mutant(holds.postpone, rule="slot_until_the_end", workload=QUEUES)
def debounce_keeps_the_first_arguments(
    original: Original, live: Any, run: Any, message: Any, digest: bytes
) -> Any:
    """The run is delayed anew, but keeps its first arguments."""
    if 1 in run.inbox:
        message = evolve(message, arguments=live.inbox.event(run, 1).arguments)
    return original(live, run, message, digest)


@mutant(holds.postpone, rule="slot_until_the_end", workload=QUEUES)
def queued_debounce_drops_the_arguments(
    original: Original, live: Any, run: Any, message: Any, digest: bytes
) -> Any:
    """A run that waits in its queue accepts a call, but keeps its earlier arguments."""
    hold = live.hold_of(run.run_id)
    return bool(hold and hold.is_in_line) or original(live, run, message, digest)


@mutant(QueuePolicy._began, rule="queue_keeps_its_rate", workload=MISBEHAVING_CODE)
def begun_run_is_forgotten(
    original: Original, queue: QueuePolicy, run_id: str, key: str, reports: bool
) -> None:
    """A run counts against the rate only until it has begun."""
    original(queue, run_id, key, reports)
    queue.state.begun.drop(len(queue.state.begun))


@mutant(QueuePolicy._has_room, rule="queue_keeps_its_rate", workload=MISBEHAVING_CODE)
def admitted_run_does_not_count(original: Original, queue: QueuePolicy, settings: Any) -> Any:
    """A run counts against the rate only when it has reported its beginning."""
    starting, queue.state.starting = queue.state.starting, 0
    has_room = original(queue, settings)
    queue.state.starting = starting
    return has_room


@mutant(QueuedRuns._tell, rule="queue_keeps_its_order", workload=QUEUES)
def priority_is_lost(
    original: Original, queued_runs: QueuedRuns, run: Any, queued: Any, message: Any
) -> None:
    """A queue does not hear of the priority of a run."""
    original(queued_runs, run, queued, evolve(message, priority=0))


@mutant(QueuePolicy._next_of, rule="queue_keeps_its_order", workload=QUEUES)
def newest_of_a_key_is_first(
    original: Original, queue: QueuePolicy, key: str, admitted: int
) -> Any:
    """Runs of one key and priority begin in reverse order."""
    first = original(queue, key, admitted)
    return first and max(place for place in queue.state.lines if place[:2] == first[:2])


@mutant(MessageExchange._with_turn, rule="queue_keeps_its_order", workload=QUEUES)
def children_overtake(
    original: Original, exchange: MessageExchange, lane: Any, number: int, send: Any, start: Any
) -> Any:
    """A queue takes the children of a run in the order in which their messages happen to arrive."""
    return send


@mutant(MessageExchange._skip_unused, rule="queue_keeps_its_order", workload=QUEUES)
def refused_child_keeps_its_turn(
    original: Original, exchange: MessageExchange, send: Any, turn: Any
) -> None:
    """The later children of a run wait forever for one whose start was refused."""


@mutant(ScheduleActor._try_to_start, rule="time_starts_once", workload=QUEUES)
async def time_returns_in_another_zone(
    original: Original, schedule: ScheduleActor, time: dt.datetime, *, counts: bool = True
) -> None:
    """A time that has started is also buffered, in a zone that gives its run another id."""
    await original(schedule, time, counts=counts)
    if not time.utcoffset():
        schedule.buffer.append(time.astimezone(dt.timezone(dt.timedelta(hours=1))))


@mutant(ScheduleActor._keep, rule="overlap_follows_policy", workload=QUEUES)
async def time_is_not_skipped(
    original: Original, schedule: ScheduleActor, time: dt.datetime
) -> None:
    """With ``skip``, a time starts beside the open run."""
    if schedule._schedule.overlap == "skip":
        await schedule._try_to_start(time)
    else:
        await original(schedule, time)


@mutant(ScheduleActor._verdict, rule="overlap_follows_policy", workload=QUEUES)
def outage_starts_old_times(original: Original, *args: Any, **_: bool) -> Any:
    """With ``skip``, the times of an outage race with the runs that they start."""
    return original(*args, is_newest=True)


@mutant(ScheduleActor._keep, rule="overlap_follows_policy", workload=MISBEHAVING_CODE)
async def clean_up_is_not_awaited(
    original: Original, schedule: ScheduleActor, time: dt.datetime
) -> None:
    """With ``cancel_other``, a time starts while the cancelled run cleans up."""
    await original(schedule, time)
    if schedule.buffer:
        schedule.buffer.drop(1)
        await schedule._try_to_start(time)


@mutant(ScheduleActor._save_due_times, rule="time_starts_once", workload=QUEUES)
def change_drops_due_times(original: Original, schedule: ScheduleActor) -> None:
    """A time that waits for its jitter vanishes when the calendar changes."""


@mutant(
    Cron.times_after,
    rule="time_starts_once",
    test="tests/features/queues/test_cron.py::test_the_nights_when_the_clocks_change",
)
def six_fields_ignore_daylight_saving(original: Original, cron: Cron, moment: dt.datetime) -> Any:
    """A fixed time with seconds runs twice in autumn, and not at all in spring."""
    return old_schedule_times(cron, moment)


@mutant(QueuedRuns.sent, rule="slot_until_the_end", workload=QUEUES)
def waiting_parent_is_not_reported(
    original: Original, queued_runs: QueuedRuns, run: Any, send: Any, runs: Any
) -> None:
    """A queue does not hear that one of its runs waits for a child in it."""


@mutant(RetentionIndex._add_queue_row, rule="found_by_attributes", workload=QUEUES)
def attribute_decides_the_queue(
    original: Original, index: RetentionIndex, run: Any, filing: Any, queue: Any
) -> None:
    """A run that sets the attribute ``queue`` is selected as if it were in that queue."""


@mutant(HistoryRows.keep_first_input, rule="one_open_run_per_id", workload=CONTINUING)
def latest_input_is_kept(original: Original, rows: HistoryRows, run_id: Any, started: Any) -> None:
    """A repeated start is compared with the input of a later continuation."""
    original(rows, run_id, evolve(started, position=0))


@mutant(flow_context._copied, rule="update_is_merged_once", workload=QUEUES)
def context_is_copied_partly(original: Original, value: Any) -> Any:
    """The nodes and the rules of a flow share whatever is not a plain container."""
    return flow_context.partly_copied(value)


@mutant(
    Declarations.follow_apps,
    rule="declarations_follow_live_nodes",
    test="tests/features/queues/test_rollback.py::test_the_previous_release_works_again",
)
def rollback_is_ignored(original: Original, declarations: Declarations) -> None:
    """A schedule keeps starting the workflow of a release that no node runs any more."""


_BOUNDS: Final = scripted(schedules_that_end.STORY)


@mutant(ScheduleActor._runs_left, rule="schedule_keeps_its_bounds", workload=_BOUNDS)
def one_run_too_many(original: Original, schedule: ScheduleActor) -> int | None:
    """A schedule with ``runs`` ends one run late."""
    runs = schedule._schedule.runs
    return None if runs is None else max(runs + 1 - schedule.counted, 0)


@mutant(Schedule.times_after, rule="schedule_keeps_its_bounds", workload=_BOUNDS)
def last_time_is_left_out(original: Original, schedule: Schedule, moment: dt.datetime) -> Any:
    """``until`` is not inclusive."""
    return (time for time in original(schedule, moment) if time != schedule.until)


@mutant(Schedule.times_after, rule="schedule_keeps_its_bounds", workload=_BOUNDS)
def skipped_date_starts_runs(original: Original, schedule: Schedule, moment: dt.datetime) -> Any:
    """``skip`` is ignored."""
    return original(evolve(schedule, skip=()), moment)


@mutant(
    MessageExchange._with_holders,
    rule="slot_until_the_end",
    workload=scripted(children_in_other_groups.STORY),
)
def child_forgets_who_holds_a_slot(
    original: Original, exchange: MessageExchange, lane: Any, send: Any, start: Any
) -> Any:
    """A queue misses a deadlock if a run in another group stands between the two that wait."""
    return send


@mutant(
    ScheduleActor._drop_backlog,
    rule="stopped_backfill_starts_nothing",
    workload=scripted(a_backfill_is_stopped.STORY),
)
def stopped_backfill_continues(_original: Original, schedule: ScheduleActor) -> None:
    """A schedule reports the times of a backfill as dropped, but keeps them."""
    schedule._plan()
