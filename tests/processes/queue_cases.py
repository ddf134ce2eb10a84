"""Cases for ``side_by_side``: orders and rates of queues, and the starts of schedules."""

import datetime as dt
from functools import partial

import pytest
import trio
from attrs import evolve

import flowactor as fa
from tests.features.queues.jobs import Job, Report, Span, most_at_once
from tests.processes.side_by_side import KILLS, OUTAGE_SECONDS, is_queued, until

SECOND = dt.timedelta(seconds=1)
NEVER_SECONDS = 3 * 10**9
"""An interval whose first multiple is in 2065."""
POLICIES = ("skip", "buffer_one", "buffer_all", "cancel_other", "terminate_other", "allow_all")


@fa.workflow
class Held:
    """Lasts until it is released. So does its clean-up, if it is cancelled."""

    def __init__(self) -> None:
        self.released = False

    async def run(self) -> Span:
        began = fa.time_ns() / 1e9
        try:
            await fa.wait_condition(lambda: self.released)
        finally:
            with fa.CancelScope(shield=True):
                await fa.wait_condition(lambda: self.released)
        return began, fa.time_ns() / 1e9

    @fa.signal
    def release(self) -> None:
        self.released = True

    @fa.update
    def greet(self) -> None:
        """Returns once the code runs."""


WORKFLOWS = [Held, Job, Report]
QUEUES = [
    fa.Queue("keys", per_key=1),
    fa.Queue("rate", rate=fa.Rate(10, per=1)),
    fa.Queue("ranks", concurrency=1),
    fa.Queue("once"),
]


async def order_per_key(client, kills):
    """At each kill a run of each of 19 keys ends. The slow key holds up only itself."""
    slow, *others = keys = [[] for _ in range(20)]

    async def fill(key):
        for _ in range(KILLS):
            keys[key].append(await client.start(Held.run, queue="keys", key=str(key)))

    async with trio.open_nursery() as nursery:
        for key in range(len(keys)):
            nursery.start_soon(fill, key)
    for number in range(KILLS):
        await kills.coming(number)
        async with trio.open_nursery() as nursery:
            for runs in others:
                nursery.start_soon(runs[number].signal, Held.release)
    for runs in others:
        await runs[-1].result()
    assert [await is_queued(run) for run in slow] == [False, True, True]
    for run in reversed(slow):
        await run.signal(Held.release)
    for runs in keys:
        times = [time for run in runs for time in await run.result()]
        assert times == sorted(times)


async def rate(client, kills):
    """100 runs at 10 in a second, from the first kill on."""
    await client.queues.pause("rate")
    ids = [f"rate-{number}" for number in range(100)]
    async with trio.open_nursery() as nursery:
        for name in ids:
            nursery.start_soon(partial(client.start, Job.run, 0, id=name, queue="rate"))
    await kills.coming(0)
    await client.queues.resume("rate")
    await kills.over()
    began = sorted([(await client.get_handle(name).result())[0] for name in ids])
    assert min(late - early for early, late in zip(began, began[10:], strict=False)) >= 1


async def priority(client, kills):
    """One run has the slot. At each kill an urgent and an ordinary one join the backlog."""
    first = await client.start(Held.run, queue="ranks")
    await first.update(Held.greet)
    low, high = [await client.start(Job.run, 0, queue="ranks") for _ in range(3)], []
    for number in range(KILLS):
        await kills.coming(number)
        high.append(await client.start(Job.run, 0, queue="ranks", priority=1))
        low.append(await client.start(Job.run, 0, queue="ranks"))
    await first.signal(Held.release)
    times = [time for run in (first, *high, *low) for time in await run.result()]
    assert times == sorted(times)


async def deduplication(client, kills):
    """The id is taken while its run waits and while it works, and free after its end."""
    start = partial(client.start, Held.run, id="once", queue="once", if_closed="replace")
    await client.queues.pause("once")
    run = await start(if_running="refuse")
    for number in range(KILLS):
        await kills.coming(number)
        assert (await start(if_running="attach")).run_id == run.run_id
        with pytest.raises(fa.AlreadyExists):
            await start(if_running="refuse")
        await client.queues.resume("once")
    await run.signal(Held.release)
    await run.result()
    assert (await start(if_running="refuse")).run_id != run.run_id
    assert await client.select(queue="once").count() == 2


def dealt_with(view):
    """How many times of the calendar have had their turn. One run was triggered."""
    return view.started - 1 + view.skipped + view.buffered + view.missed


async def tick_through(client, kills, schedule):
    """Trigger a run, and let a time come each second until the kills are over. Each time counts
    once. Returns that run, the first time, and the schedule's last view.
    """
    describe = partial(client.schedules.describe, schedule)
    await client.schedules.put(schedule, paused=True)
    first = await client.schedules.trigger(schedule)
    if schedule.call.name == "Held":
        await first.update(Held.greet)
    await client.schedules.resume(schedule)
    view = await describe()
    zero = view.next - dealt_with(view) * SECOND
    await kills.over()
    back = dt.datetime.now(dt.UTC)
    view = await until(describe, lambda view: view.next > back)
    assert view.next == zero + dealt_with(view) * SECOND
    # A pause would hold the buffer. And a time that is due at a change gets its turn only after the
    # change, so end at a known time, and wait for it.
    last = view.next + 10 * SECOND
    await client.schedules.put(evolve(schedule, until=last))
    assert dt.datetime.now(dt.UTC) < last, "the change took so long that later times may be due"
    return first, zero, await until(describe, lambda view: zero + dealt_with(view) * SECOND > last)


async def starts(client, name, zero):
    """The second that each run is for, and its status, in the order of the starts."""
    runs = [run async for run in client.search(f"schedule={name}") if "~" not in run.workflow_id]
    runs.sort(key=lambda run: (run.started_ns, run.workflow_id))
    times = [dt.datetime.fromisoformat(run.workflow_id.partition("@")[2]) for run in runs]
    return [((at - zero) / SECOND, run.status.value) for at, run in zip(times, runs, strict=True)]


async def overlap(policy, client, kills):
    """No run ends by itself before the last time has come, so the lists are exact."""
    schedule = fa.Schedule(policy, fa.call(Held.run), every=1, overlap=policy)
    first, zero, view = await tick_through(client, kills, schedule)
    each = list(range(dealt_with(view)))
    at_once = {
        "terminate_other": [(n, "terminated") for n in each[:-1]] + [(each[-1], "running")],
        "allow_all": [(n, "running") for n in each],
    }.get(policy, [])
    later = {"buffer_one": [0], "buffer_all": each, "cancel_other": each[-1:]}.get(policy, [])
    assert await starts(client, policy, zero) == at_once
    assert (view.buffered, view.missed, view.refused) == (len(later), 0, 0)
    if policy != "terminate_other":
        await first.signal(Held.release)
    await first.wait()
    end = {"cancel_other": "cancelled", "terminate_other": "terminated"}.get(policy, "completed")
    assert (await first.describe()).status.value == end
    describe, spans = partial(client.schedules.describe, policy), []
    for left in reversed(range(len(later))):
        view = await until(describe, lambda view, left=left: view.buffered <= left)
        run = client.get_handle(view.recent[-1].detail, result_type=Span)
        await run.signal(Held.release)
        spans.append(await run.result())
    assert await starts(client, policy, zero) == at_once + [(n, "completed") for n in later]
    assert not spans or most_at_once(spans) == 1


async def catch_up(client, kills):
    """The outage is longer than the window. Each time is missed or has one run."""
    call, window = fa.call(Report.run), OUTAGE_SECONDS / 2
    schedule = fa.Schedule("late", call, every=1, overlap="allow_all", catch_up=window)
    _, zero, view = await tick_through(client, kills, schedule)
    seconds = [second for second, _ in await starts(client, "late", zero)]
    assert seconds == sorted(set(seconds))
    assert (len(seconds), view.skipped, view.refused) == (view.started - 1, 0, 0)
    missed = {(each.time - zero) / SECOND for each in view.recent if each.what == "missed"}
    assert len(set(range(dealt_with(view))) - set(seconds)) == view.missed > 0
    assert missed.isdisjoint(seconds)


async def operations(client, kills):
    """The kills hit triggers, backfills and a new argument. Each takes effect once."""
    schedules = client.schedules
    schedule = fa.Schedule("day", fa.call(Report.run, 0), cron="* * * * *")
    await schedules.put(schedule, paused=True)
    await kills.coming(0)
    for run in [await schedules.trigger("day") for _ in range(2)]:
        await run.result()
    await kills.coming(1)
    for day in (1, 2):
        start = dt.datetime(2020, 1, day, 12, tzinfo=dt.UTC)
        assert await schedules.backfill("day", start, start + 120 * SECOND) == 3
    await until(partial(schedules.describe, "day"), lambda view: not view.buffered)
    await kills.coming(2)
    await schedules.put(changed := fa.Schedule("day", fa.call(Report.run, 1), every=NEVER_SECONDS))
    assert await schedules.resume("day", "mended")
    assert await schedules.pause("day", "incident")
    await kills.over()
    view = await schedules.describe("day")
    assert (view.schedule, view.paused, view.note) == (changed, True, "incident")
    assert (view.started, view.skipped, await client.search("schedule=day").count()) == (8, 0, 8)
    assert [await client.get_handle(each.detail).result() for each in view.recent[2:]] == [
        f"0{day} 12:0{minute} 0" for day in (1, 2) for minute in range(3)
    ]
    assert (await (await schedules.trigger("day")).result()).endswith(" 1")
    assert [await schedules.delete("day") for _ in range(2)] == [True, False]


CASES = [
    *(order_per_key, rate, priority, deduplication, catch_up, operations),
    *(partial(overlap, policy) for policy in POLICIES),
]
