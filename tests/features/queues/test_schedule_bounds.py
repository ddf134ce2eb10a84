"""Schedules with a first and a last time, a number of runs, and dates to skip."""

import datetime as dt
from functools import partial
from itertools import islice
from zoneinfo import ZoneInfo

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.client.views.starting import backfill_span, backfilled
from flowactor.limits import CRON_EXPRESSIONS_MAX
from flowactor.workflow.starting import schedules as schedule_rules
from flowactor.workflow.starting.declared import declares_the_same
from tests.cluster.harness import cluster
from tests.features.queues.jobs import Report, app_with
from tests.features.queues.scheduling import minutely, starts, until, until_next
from tests.features.sealing.vaults import K1

at, MINUTE = dt.datetime.fromisoformat, dt.timedelta(minutes=1)
CALL = fa.call(Report.run)


def test_times_respect_the_bounds():
    """Both ends are inclusive, and a date is skipped in the schedule's zone."""
    days = [dt.datetime(2030, 1, day, 8, tzinfo=ZoneInfo("Asia/Tokyo")) for day in range(1, 7)]
    bounds = {"since": days[1], "until": days[4], "skip": [days[2].date()]}
    schedule = fa.Schedule("s", CALL, cron="0 8 * * *", timezone="Asia/Tokyo", **bounds)
    assert list(schedule.times_after(at("2020-01-01T00:00Z"))) == [days[1], days[3], days[4]]


@pytest.mark.parametrize("zone", ["UTC", "America/Santiago", "America/Havana", "Europe/Paris"])
def test_skipping_a_date_leaves_all_other_times(zone):
    """That holds where the clocks change at midnight too."""
    plain = fa.Schedule("s", CALL, cron="*/30 * * * *", timezone=zone)
    for day in ("03-09", "03-29", "04-05", "09-06", "10-25", "11-01"):
        begin = at(f"2024-{day}T00:00Z") - dt.timedelta(1)
        times = list(islice(plain.times_after(begin), 250))
        for offset in range(1, 4):
            date = begin.date() + dt.timedelta(offset)
            found = evolve(plain, skip=[date], until=times[-1]).times_after(begin)
            assert list(found) == [x for x in times if x.astimezone(ZoneInfo(zone)).date() != date]


@pytest.mark.parametrize("zone", ["UTC", "America/Santiago", "America/Havana", "Asia/Tokyo"])
def test_a_date_stands_for_its_whole_day_in_the_zone(zone):
    """That holds for both ends of a schedule and of a backfill, also where the clocks change."""
    plain = fa.Schedule("s", CALL, cron="*/30 * * * *", timezone=zone)
    for day in map(dt.date.fromisoformat, ("2024-03-10", "2024-04-06", "2024-09-08", "2024-11-03")):
        begin = at(f"{day}T00:00Z") - dt.timedelta(1)
        times = list(islice(plain.times_after(begin), 150))
        wanted = [time for time in times if time.astimezone(ZoneInfo(zone)).date() == day]
        assert list(evolve(plain, since=day, until=day).times_after(begin)) == wanted
        first, last = backfill_span(plain, day, day)
        assert [time for time in times if first <= time <= last] == wanted
        assert [*map(at, backfilled(plain, day, len(wanted)))] == [
            at(time.isoformat()) for time in (wanted[0], wanted[-1])
        ]


def test_a_short_interval_jumps_over_skipped_dates():
    """Trying each of its times would take minutes."""
    dates = [dt.date(2030, 1, 1) + dt.timedelta(number) for number in range(365)]
    times = fa.Schedule("s", CALL, every=0.1, skip=dates).times_after(at("2030-01-01T00:00Z"))
    assert next(times) == at("2031-01-01T00:00Z")


@pytest.mark.parametrize(
    ("bounds", "text"),
    [
        ({"since": at("2030-01-01")}, "with a time zone"),
        ({"until": "2030-01-01"}, "must be datetimes"),
        ({"until": dt.datetime.max.replace(tzinfo=dt.UTC)}, "in the years"),
        ({"since": at("2031-01-01T00:00Z"), "until": at("2030-01-01T00:00Z")}, "is after until"),
        ({"runs": 0}, "runs"),
        ({"skip": dt.date(2030, 1, 1)}, "list of dates"),
        ({"skip": [at("2030-01-01T00:00Z")]}, "without a time"),
        ({"skip": [dt.date(2030, 1, 1)] * 1001}, "number of dates"),
    ],
)
def test_invalid_bounds_are_refused(bounds, text):
    """The message says what to write."""
    with pytest.raises(fa.InvalidInput, match=text):
        minutely(**bounds)


@pytest.mark.long
@pytest.mark.parametrize("ring", [None, K1])
async def test_the_number_of_runs(tmp_path, autojump_clock, ring):
    """It outlasts a restart and a replacement. Triggers and backfills do not count."""
    async with cluster(tmp_path, app_with(), 1, ring=ring, seconds=2000) as c:
        await c.client(1).schedules.put(minutely(runs=3))
        zero = await until_next(c, later=5)
        await (await c.client(1).schedules.trigger("s")).result()
        assert await c.client(1).schedules.backfill("s", zero - 9 * MINUTE, zero - 8 * MINUTE) == 2
        await c.stop()
        await c.start()
        await c.settle()
        schedules = c.client(1).schedules
        await schedules.put(minutely(runs=3))
        assert (await schedules.describe("s")).runs_left == 2
        await until(c, zero + 4 * MINUTE, 5)
        view = await schedules.describe("s")
        assert (view.started, view.runs_left, view.next) == (6, 0, None)
        await schedules.put(minutely(runs=4))
        await until(c, zero + 7 * MINUTE, 5)
        assert (await schedules.describe("s")).started == 7
        await schedules.delete("s")
        await schedules.put(minutely(runs=4))
        assert (await schedules.describe("s")).runs_left == 4


@pytest.mark.long
async def test_buffered_times_do_not_exceed_the_number_of_runs(tmp_path, autojump_clock):
    """The times that still wait when the last run starts are dropped."""
    async with cluster(tmp_path, app_with(), 1, seconds=2000) as c:
        await c.client(1).schedules.put(minutely(seconds=150, overlap="buffer_all", runs=2))
        zero = await until_next(c, later=400)
        assert await starts(c.client(1), "s", zero) == [(0, 0), (1, 150)]


@pytest.mark.long
async def test_changed_bounds_apply_at_once(tmp_path, autojump_clock):
    """The next time is computed again, and an ended schedule is still listed by its prefix."""
    async with cluster(tmp_path, app_with(), 1, seconds=2000) as c:
        schedules = c.client(1).schedules
        for name in ("acme.a", "acme.b", "acmeb", "other"):
            await schedules.put(minutely(name), paused=name != "acme.a")
        zero = (await schedules.describe("acme.a")).next
        await schedules.put(minutely("acme.a", since=zero + MINUTE, until=zero + 2 * MINUTE))
        await until(c, zero + 4 * MINUTE, 5)
        assert await starts(c.client(1), "acme.a", zero) == [(1, 60), (2, 120)]
        listed = await schedules.list(prefix="acme.")
        assert [(view.name, view.next) for view in listed] == [("acme.a", None), ("acme.b", None)]
        assert await schedules.backfill("acme.a", zero - 9 * MINUTE, zero) == 0
        with pytest.raises(fa.InvalidInput, match="prefix"):
            await schedules.list(prefix=None)


def test_a_declaration_of_the_previous_release_is_recognized():
    """It lacks the new fields, which must not cause a warning that the schedule has changed."""
    stored = (
        b"\x82\xd8\x1b\x83x.flowactor.workflow.starting.schedules.Schedule\xa8dcron\x80dnameaaeevery"
        b"\xf9B\x00estartW\x8c\x19\x01\xf9aw\x01A\x80\x00fcancel``\xf6\xf4\xf6\x00fjitter\xf9\x00"
        b"\x00goverlapdskiphcatch_up\xf9k\x08htimezonecUTC\x82\xa0\xf4\x01"
    )
    for runs in (None, 1):
        schedule = fa.Schedule("a", fa.call("w", version=1), every=3, runs=runs)
        (ours,) = fa.App([], schedules=[schedule], release=1).declarations
        assert declares_the_same(evolve(ours, arguments=stored), ours) == (runs is None)


async def test_only_a_new_schedule_has_a_limit_on_its_expressions(
    tmp_path, autojump_clock, monkeypatch
):
    """Apps, clients and nodes refuse it, but one that an earlier release has stored still fires."""
    crons = [f"{n % 60} {n // 60}-23 * * *" for n in range(CRON_EXPRESSIONS_MAX + 1)]
    large = fa.Schedule("large", CALL, cron=crons)
    refused = partial(pytest.raises, fa.FlowactorError, match="101 cron expressions.*limit is 100")
    with refused():
        fa.App([Report], schedules=[large])
    async with cluster(tmp_path, fa.App([Report]), 1) as c:
        schedules = c.client(1).schedules
        with refused():
            await schedules.put(large)
        monkeypatch.setattr("flowactor.client.schedules.check_new_schedule", lambda _: None)
        with refused():  # the client of an earlier release
            await schedules.put(large)
        with monkeypatch.context() as earlier:
            earlier.setattr(schedule_rules, "CRON_EXPRESSIONS_MAX", 101)
            await schedules.put(large)
        await trio.sleep(70)
        view = await schedules.describe("large")
        assert (view.schedule.cron, view.started > 0) == (large.cron, True)
