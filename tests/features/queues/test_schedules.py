"""Times, overlaps and outages of schedules."""

import datetime as dt
from itertools import islice

import pytest
import trio
from attrs import evolve

import flowactor as fa
from tests.features.queues.crashes import crash, on_one_and_three, on_one_and_three_long
from tests.features.queues.jobs import Report, app_with
from tests.features.queues.scheduling import at, minutely, starts, until, until_next

EACH = [(minute, 60 * minute) for minute in range(8)]
STARTS = {
    "skip": [(0, 0), (3, 180), (6, 360)],
    "buffer_one": [(0, 0), (1, 150), (3, 300), (6, 450)],
    "buffer_all": [(0, 0), (1, 150), (2, 300), (3, 450)],
    "cancel_other": [(0, 0)] + [(minute, second + 10) for minute, second in EACH[1:]],
    "terminate_other": EACH,
    "allow_all": EACH,
}


@pytest.mark.long
@on_one_and_three_long
async def test_the_starts_of_each_overlap_policy(autojump_clock, nodes, size):
    """Each minute a run of 150 s, with 10 s of clean-up if cancelled; no crash moves a start."""
    async with nodes(*(minutely(name, 150, overlap=name) for name in STARTS), size=size) as c:
        zero = await until_next(c, "skip")
        for later, name in ((62, "cancel_other"), (200, "buffer_one"), (320, "buffer_all")):
            await until(c, zero, later)
            client = await crash(c, f"Schedule/{name}")
        await until(c, zero, 460)
        assert {name: await starts(client, name, zero) for name in STARTS} == STARTS
        for terms in ("cancel_other status=cancelled", "terminate_other status=terminated"):
            assert await client.search(f"schedule={terms}").count() == 7
        for view in await client.schedules.list():
            assert view.started + view.skipped + view.buffered == 8


@pytest.mark.long
@on_one_and_three
async def test_an_outage_is_made_up_for_within_the_window(autojump_clock, nodes, size):
    """Ten minutes down with a window of five, and a crash among the late runs."""
    async with nodes(minutely(seconds=1, overlap="buffer_all", catch_up=300), size=size) as c:
        zero = await until_next(c, later=20)
        c.kill(*c.members)
        await trio.sleep(600)
        await c.start()
        await c.settle()
        await trio.sleep(3)
        assert 2 <= len(await starts(c.client(1), "s", zero)) < 6
        await crash(c, "Schedule/s")
        await trio.sleep(10)
        assert [minute for minute, _ in await starts(c.client(1), "s", zero)] == [0, 6, 7, 8, 9, 10]
        view = await c.client(1).schedules.describe("s")
        missed = [event.time - zero for event in view.recent if event.what == "missed"]
        assert (view.missed, [each.seconds for each in missed]) == (5, [60, 120, 180, 240, 300])


def warnings_of(caplog):
    return [each.getMessage() for each in caplog.records if "has left out" in each.getMessage()]


@pytest.mark.long
@pytest.mark.parametrize("is_changed", [False, True], ids=["same", "changed"])
async def test_skip_starts_only_the_newest_time_of_an_outage(
    autojump_clock, nodes, caplog, is_changed
):
    """Its runs are so short that the older times would not overlap. One warning names the rest."""
    async with nodes(minutely()) as c:
        zero = await until_next(c, later=-1)
        await c.stop(1)
        await trio.sleep(630)
        schedule = evolve(minutely(), cron="@yearly") if is_changed else minutely()
        await c.start(1, app=app_with(schedule, release=1))
        await trio.sleep(15)
        expected = ["skipped"] * 10 + ["started"]
        assert await outcomes(c.client(1)) == [
            (zero + dt.timedelta(minutes=minute), what) for minute, what in enumerate(expected)
        ]
    (warning,) = warnings_of(caplog)
    assert "schedule s has left out 10 of its times" in warning


@pytest.mark.long
@pytest.mark.parametrize("missed", [1, 2, 5])
async def test_each_outage_logs_one_warning_about_missed_times(
    autojump_clock, nodes, caplog, monkeypatch, missed
):
    """That holds however many messages they take, and if no run starts between two outages."""
    monkeypatch.setattr("flowactor.library.schedules.MISSED_AT_ONCE_MAX", 2)
    async with nodes(minutely(catch_up=5)) as c:
        for outages in (1, 2):
            await until_next(c, later=-1)
            await c.stop(1)
            await trio.sleep(60 * missed - 40)
            await c.start(1)
            await trio.sleep(15)
            assert (await c.client(1).schedules.describe("s")).missed == outages * missed
            assert len(warnings_of(caplog)) == outages


@pytest.mark.long
async def test_a_leader_that_dies_at_the_time_costs_no_run(autojump_clock, nodes):
    """And doubles none."""
    async with nodes(fa.Schedule("s", fa.call(Report.run), every=15), size=3, groups=2) as c:
        before = (await c.client(1).schedules.describe("s")).started
        for later in (-0.001, 0, 0.001):
            await until_next(c, later=later)
            c.kill(leader := c.leader())
            await trio.sleep(6)
            await c.start(leader)
        view = await c.client(1).schedules.describe("s")
        assert (view.started - before, view.skipped, view.missed) == (3, 0, 0)
        assert await c.client(1).select(status="completed").count() == view.started


@pytest.mark.long
@on_one_and_three_long
async def test_an_operators_day(autojump_clock, nodes, size):
    """Create paused, trigger, backfill, replace, resume, pause, delete; with crashes between."""
    async with nodes(size=size) as c:
        schedules = c.client(1).schedules
        await schedules.put(minutely(seconds=1), paused=True)
        assert len({(await schedules.trigger("s")).id for _ in range(2)}) == 2
        for day in (1, 2, 2):
            start = at(f"2020-01-0{day}T12:00+01:00")
            assert await schedules.backfill("s", start, start + dt.timedelta(minutes=2)) == 3
        await schedules.put(minutely(seconds=1, jitter=1))
        await trio.sleep(2.5)
        client = await crash(c, "Schedule/s")
        schedules = client.schedules
        await trio.sleep(70)
        view = await schedules.describe("s")
        assert (view.started, view.skipped, view.paused, view.next) == (8, 3, True, None)
        assert await client.get_handle("s@2020-01-02T11:02:00Z").result() == "02 11:02 1"
        await schedules.put(minutely(seconds=2))
        assert await schedules.resume("s", "mended")
        time = await until_next(c, later=5)
        assert await schedules.pause("s", note="incident")
        client = await crash(c, "Schedule/s")
        schedules = client.schedules
        view = await schedules.describe("s")
        assert (view.schedule, view.note, view.missed) == (minutely(seconds=2), "incident", 0)
        assert await client.get_handle(view.recent[-1].detail).result() == f"{time:%d %H:%M} 2"
        assert [await schedules.delete("s") for _ in range(2)] == [True, False]
        with pytest.raises(fa.NotFound):
            await schedules.trigger("s")
        with pytest.raises(fa.UnknownWorkflowType):
            await schedules.put(evolve(minutely(), start=fa.call("Nothing")))


async def test_only_an_edit_brings_a_deleted_schedule_back(autojump_clock, nodes):
    """A restart does not."""
    async with nodes(minutely()) as c:
        await c.client(1).schedules.delete("s")
        for jitter in (0, 1):
            await c.stop(1)
            await c.start(1, app=app_with(minutely(jitter=jitter)))
            assert len(await c.client(1).schedules.list()) == jitter


@pytest.mark.long
async def test_jitter_queues_and_refusals(autojump_clock, nodes):
    """Jitter stays before the next time. A start that is refused does not stop the schedule."""
    queued = evolve(minutely(jitter=600), start=fa.call(Report.run, queue="q"))
    async with nodes(queued, evolve(minutely("bad"), start=fa.call("Gone"))) as c:
        client, zero = c.client(1), await until_next(c, later=239.99)
        late = [second - 60 * minute for minute, second in await starts(client, "s", zero)]
        assert len(late) == 4 == await client.select(queue="q").count()
        assert 0 <= min(late) < max(late) < 60
        bad = await client.schedules.describe("bad")
        assert bad.refused == 4
        assert "Gone" in bad.recent[-1].detail


@pytest.mark.parametrize(
    ("cron", "after", "expected"),
    [
        ("30 2 * * *", "2026-03-28T00:00Z", "28 01:30, 29 01:00, 30 00:30"),
        ("30 2 * * *", "2026-10-24T00:00Z", "24 00:30, 25 00:30, 26 01:30"),
        ("30 2 * * *", "2026-10-25T01:10Z", "26 01:30, 27 01:30, 28 01:30"),
        ("30 * * * *", "2026-10-25T00:00Z", "25 00:30, 25 01:30, 25 02:30"),
        ("30 * * * *", "2026-03-29T00:00Z", "29 00:30, 29 01:30, 29 02:30"),
        (["@daily", "0 0,6 * * *"], "2026-01-01T12:00Z", "01 23:00, 02 05:00, 02 23:00"),
    ],
)
def test_daylight_saving(cron, after, expected):
    """The same times at once and one by one, as the actor takes them."""
    schedule, time = evolve(minutely(timezone="Europe/Paris"), cron=cron), at(after)
    times = list(islice(schedule.times_after(time), 3))
    assert ", ".join(f"{each:%d %H:%M}" for each in times) == expected
    assert times == [next(schedule.times_after(before)) for before in (time, *times[:-1])]


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"cron": "61 * * * *"}, "bad minute"),
        ({"cron": "0 0 30 2 *"}, "none of its months has that many days"),
        ({"every": 5}, "either"),
        ({"timezone": "Paris"}, "Europe/Paris"),
        ({"overlap": "queue"}, "buffer_one"),
        ({"jitter": -1}, "jitter"),
        ({"start": Report.run}, "fa.call"),
        ({"name": "a/b"}, "not a valid name"),
    ],
)
def test_mistakes_are_refused_where_they_are_written(change, text):
    """Before any node has seen them."""
    with pytest.raises(fa.InvalidInput, match=text):
        evolve(minutely(), **change)


async def outcomes(client, name="s"):
    return [(event.time, event.what) for event in (await client.schedules.describe(name)).recent]


@pytest.mark.long
async def test_a_change_keeps_a_time_that_waits_for_its_jitter(autojump_clock, nodes):
    """Whatever changes, and also across a pause, the time gets exactly one run."""
    changes = {
        "wider": {"cron": ["* * * * *", "30 4 1 7 *"]},
        "other": {"cron": "0 0 1 1 *"},
        "interval": {"cron": (), "every": 86_400},
        "exact": {"jitter": 0, "catch_up": 0},
        "paused": {},
    }
    async with nodes(*(minutely(name, jitter=59, catch_up=0) for name in changes)) as c:
        schedules = c.client(1).schedules
        time = await until_next(c, "wider", later=1.5)
        for name, change in changes.items():
            assert await outcomes(c.client(1), name) == [], "the jitter has not passed yet"
            changed = evolve(minutely(name, jitter=59, catch_up=0), **change)
            await (schedules.put(changed) if change else schedules.pause(name))
        assert await outcomes(c.client(1), "paused") == []
        await schedules.resume("paused")
        await until(c, time, 59.9)
        for name in changes:
            assert await outcomes(c.client(1), name) == [(time, "started")], name


@pytest.mark.long
async def test_a_change_keeps_the_times_of_an_outage(autojump_clock, nodes):
    """The nodes come back with a new calendar. Each old time is started or counted as missed."""
    options = {"overlap": "allow_all", "catch_up": 200}
    async with nodes(minutely(**options)) as c:
        zero = await until_next(c, later=-1)
        await c.stop(1)
        await trio.sleep(330)
        await c.start(1, app=app_with(evolve(minutely(**options), cron="@yearly"), release=1))
        await trio.sleep(120)
        expected = ["missed"] * 3 + ["started"] * 3
        assert await outcomes(c.client(1)) == [
            (zero + dt.timedelta(minutes=minute), what) for minute, what in enumerate(expected)
        ]
