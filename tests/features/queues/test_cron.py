"""Cron expressions mean the same in schedules and in the timers of flows."""

import datetime as dt
import warnings
from itertools import islice, takewhile
from zoneinfo import ZoneInfo

import pytest
import trio

import flowactor as fa
from flowactor import flows
from tests.released.recordings import recording
from tests.workflow.driver import Driver

at = dt.datetime.fromisoformat


def schedule(cron, timezone="UTC"):
    return fa.Schedule("s", fa.call("Report"), cron=cron, timezone=timezone)


def shown(times):
    return ", ".join(f"{time:%d %H:%M:%S}".removesuffix(":00") for time in times)


def first_times(cron, timezone, after, count=3):
    """The times of a schedule, which a flow's timetable must have, too."""
    times = list(islice(schedule(cron, timezone).times_after(after), count))
    timetable = flows.cron(cron, timezone)
    assert [timetable.next_after(time) for time in (after, *times[:-1])] == times
    return times


@pytest.mark.parametrize(
    ("cron", "after", "expected"),
    [
        ("30 2 * * *", "2026-03-28T00:00Z", "28 01:30, 29 01:00, 30 00:30"),
        ("15 30 2 * * *", "2026-03-28T00:00Z", "28 01:30:15, 29 01:00, 30 00:30:15"),
        ("*/20 30 2 * * *", "2026-03-29T00:00Z", "29 01:00, 30 00:30, 30 00:30:20"),
        ("0,30 2,3 * * *", "2026-03-29T00:00Z", "29 01:00, 29 01:30, 30 00:00"),
        ("0 30 2 * * *", "2026-10-24T00:00Z", "24 00:30, 25 00:30, 26 01:30"),
        ("0 30 2 * * *", "2026-10-25T01:10Z", "26 01:30, 27 01:30, 28 01:30"),
        ("*/20 * * * *", "2026-10-25T00:30Z", "25 00:40, 25 01:00, 25 01:20"),
        ("0 */30 2 * * *", "2026-10-25T00:10Z", "25 00:30, 25 01:00, 25 01:30"),
        ("*/30 2 * * *", "2026-03-28T01:10Z", "28 01:30, 30 00:00, 30 00:30"),
    ],
)
def test_the_nights_when_the_clocks_change(cron, after, expected):
    """A fixed time runs once, and an expression with a star follows the clock."""
    assert shown(first_times(cron, "Europe/Paris", at(after))) == expected


@pytest.mark.parametrize(
    ("zone", "day"),
    [
        ("Australia/Lord_Howe", "2026-04-04"),
        ("Australia/Lord_Howe", "2026-10-03"),
        ("America/Havana", "2026-03-08"),
        ("America/Havana", "2026-11-01"),
        ("America/Santiago", "2026-04-05"),
        ("Antarctica/Troll", "2026-10-25"),
    ],
)
def test_unusual_clock_changes_agree_with_watching_the_clock(zone, day):
    """The clocks change by half an hour, by two hours, or at midnight."""
    start = at(f"{day}T00:00Z") - dt.timedelta(hours=3)
    moments = [start + dt.timedelta(minutes=15 * number) for number in range(1, 97)]
    for cron, minutes, hours in (
        ("0 * * * *", [0], range(24)),
        ("0 */45 0,1,2,23 * * *", [0, 45], [0, 1, 2, 23]),
    ):
        clocks = (moment.astimezone(ZoneInfo(zone)) for moment in moments)
        expected = [c.astimezone(dt.UTC) for c in clocks if c.minute in minutes and c.hour in hours]
        times = first_times(cron, zone, start, 30)
        assert list(takewhile(lambda time: time <= moments[-1], times)) == expected


@pytest.mark.parametrize(
    ("given", "standard"),
    [
        ("0 9 * * SAT-SUN", "0 9 * * SAT,SUN"),
        ("0 9 * * fri-mon", "0 9 * * FRI,SAT,SUN,MON"),
        ("0 9 * * 6-0", "0 9 * * SAT,SUN"),
        ("0 9 * * 7-2", "0 9 * * 0-2"),
        ("0 9 * * MON-SUN/2", "0 9 * * 1-7/2"),
        ("0 9 1 November-February *", "0 9 1 NOV,DEC,JAN,FEB *"),
        ("0 9 * Sept Monday,Tues,thursday-friday", "0 9 * Sep Mon,Tue,thu-fri"),
        ("0 9 * * Monday#2", "0 9 * * Mon#2"),
        ("0 9 ? * 1-5", "0 9 * * 1-5"),
        ("0 0 9 ? * MON-FRI", "0 0 9 * * MON-FRI"),
        ("0 0 9 15 * ?", "0 0 9 15 * *"),
        ("0 0 9 ? * FRIL *", "0 0 9 * * 5L"),
        ("0 9 * * L5", "0 9 * * 5L"),
        ("@midnight", "@daily"),
        (" @Annually ", "@yearly"),
        ("@minutely", "* * * * *"),
        ("0  9 LW * sun#1,5L", "0  9 LW * sun#1,5L"),
    ],
)
def test_spellings_of_other_tools_are_accepted(given, standard):
    """A schedule stores the standard spelling, which nodes of earlier releases can read."""
    assert schedule(given).cron == (standard,)
    after = at("2026-01-01T00:00Z")
    assert first_times(given, "UTC", after) == first_times(standard, "UTC", after)


@pytest.mark.parametrize(
    ("given", "advice"),
    [
        ("0 0 9 ? * 2", "Sunday in Quartz.*as a name"),
        ("0 0 9 ? * 6L", "Sunday in Quartz"),
        ("0 0 9 * * 2-6 *", "Sunday in Quartz"),
        ("0 12 * * ? *", "EventBridge.*first five fields"),
        ("0 18 ? * MON-FRI *", "EventBridge"),
        ("cron(0 12 * * ? *)", "EventBridge"),
        ("0 0 9 * * ? 2027", "year is not supported"),
        ("? 9 * * *", r"write \* for every minute"),
        ("@every 5m", "every=SECONDS"),
        ("rate(5 minutes)", "every=SECONDS"),
        ("@reboot", "does not reboot"),
        ("@fortnightly", "short forms are @hourly"),
        ("CRON_TZ=Europe/Paris 0 9 * * *", "timezone="),
        ("H/15 * * * *", "jitter"),
        ("0 9 15W * *", "LW"),
        ("0 9 L-3 * *", "write L or"),
        ("0 9 * * L", "write SAT"),
        ("/5 * * * *", r"as in \*/5"),
        ("0 22-2 * * *", "22-23,0-2"),
        ("0 9 * * FRI-TUE/2", "list the values"),
        ("0 9 * * monkey", "bad day-of-week"),
        ("0 9 * *", "it has 4 fields"),
        ("0 9 * * * /usr/bin/backup --all", "it has 7 fields"),
        ("0 0 */31 2 MON#2", "never comes"),
        ("0 0 30 2 *", "none of its months has that many days"),
        ("0 0 32 2 *", "bad day-of-month"),
    ],
)
def test_other_spellings_are_refused_with_advice(given, advice):
    """None of them is guessed at, because each would have other times than its author meant."""
    with pytest.raises(fa.InvalidInput, match=f"schedule s: cron .*{advice}"):
        schedule(given)
    with pytest.raises(fa.ConfigurationError, match=advice):
        flows.cron(given)


def test_a_step_that_is_larger_than_its_field_is_refused():
    """*/90 in the minutes would mean every hour, not every 90 minutes."""
    with pytest.raises(fa.InvalidInput, match=r"\*/90 is larger than its field"):
        schedule("*/90 * * * *")
    with pytest.raises(fa.ConfigurationError, match=r"\*/36 is larger than its field"):
        flows.cron("0 */36 * * *")


@fa.workflow
async def odd_expressions() -> None:
    schedule("*/90 * * * *")
    flows.cron("5- * * * *")
    await fa.sleep(10)


@recording(fa.App([odd_expressions]), level=12)
async def run_with_odd_expressions(c):
    with warnings.catch_warnings(action="ignore"):
        await c.client(1).start(odd_expressions, id="odd")
        stored = fa.Schedule("odd", fa.call("odd_expressions"), cron="*/90 * * * *")
        await c.client(1).schedules.put(stored)
        await trio.sleep(1)


@pytest.mark.long
async def test_open_runs_and_stored_schedules_keep_such_expressions(tmp_path, autojump_clock):
    """Version 0.9.0 has only warned about them."""
    async with run_with_odd_expressions.upgraded(tmp_path, seconds=5000) as c:
        await c.client(1).get_handle("odd").result()
        view = await c.client(1).schedules.describe("odd")
        await trio.sleep(view.next.timestamp() - c.node(1).group.clock.now_ns() / 1e9 + 1)
        assert (await c.client(1).schedules.describe("odd")).started == view.started + 1


def test_weekly_takes_full_names_but_no_further_fields():
    """With a space, the day would be read as the month of an expression with six fields."""
    after = at("2026-01-01T00:00Z")
    assert flows.weekly("Monday", "09:00").next_after(after) == at("2026-01-05T09:00Z")
    with pytest.raises(fa.ConfigurationError, match="commas"):
        flows.weekly("1 3", "09:00")


@fa.workflow
class Times:
    async def run(self, cron: str, after: dt.datetime, of_timer: bool) -> str:
        times = [after]
        for _ in range(3):
            if of_timer:
                times.append(flows.cron(cron, "Europe/Paris").next_after(times[-1]))
            else:
                times.append(next(schedule(cron, "Europe/Paris").times_after(times[-1])))
        return shown(times[1:])


@pytest.mark.parametrize(
    ("cron", "after", "of_timer", "expected"),
    [
        ("30 2 * * *", "2026-03-28T00:00Z", True, "28 01:30, 29 01:30, 30 00:30"),
        ("*/20 * * * *", "2026-10-25T00:30Z", True, "25 00:40, 25 02:00, 25 02:20"),
        ("0 30 2 * * *", "2026-03-28T00:00Z", False, "28 01:30, 30 00:30, 31 00:30"),
        ("0 30 2 * * *", "2026-10-25T00:00Z", False, "25 00:30, 25 01:30, 26 01:30"),
    ],
)
def test_older_runs_keep_the_times_of_their_release(cron, after, of_timer, expected):
    """Their timers are in their histories, so a replay must compute the same ones."""
    assert Driver(Times, cron, at(after), of_timer, level=5).result() == expected
    assert Driver(Times, cron, at(after), of_timer).result() != expected


@pytest.mark.parametrize(
    ("given", "meaning"),
    [
        ("5- 5/ * * mon-", "5 5 * * mon"),
        ("50-/2 */ * * *", "50-59/2 * * * *"),
        ("+5,1_0 *-5/+2 * * *", "5,10 */2 * * *"),
        ("0 0 *-5 * fri", "0 0 * * fri"),
        ("\u0665 0 * *-2 *-", "5 0 * * *"),
    ],
)
def test_flows_refuse_the_odd_terms_of_earlier_releases(given, meaning):
    """The error suggests an expression with the same times."""
    with pytest.raises(fa.ConfigurationError, match="is malformed: write") as raised:
        flows.cron(given)
    timetable = flows.cron(str(raised.value).split("'")[-2])
    time = at("2026-01-01T00:00Z")
    expected = schedule(meaning).times_after(time)
    for _ in range(30):
        time = timetable.next_after(time)
        assert time == next(expected)
