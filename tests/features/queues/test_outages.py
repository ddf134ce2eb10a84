"""A schedule never stops silently: neither a long outage nor a missing time zone loses a run."""

import datetime as dt
from contextlib import closing, contextmanager
from zoneinfo import ZoneInfoNotFoundError

import pytest
import trio

import flowactor as fa
from flowactor.backups.restore import restore_backup
from flowactor.stores import MemoryStore
from flowactor.workflow.starting import cron
from tests.cluster.harness import InlineDisk, Member, SeededEntropy, cluster
from tests.released.recordings import recording

HOUR = 3600
DAY = 24 * HOUR


@fa.workflow
async def bill() -> None:
    pass


def app(**options_by_name):
    schedules = [fa.Schedule(name, fa.call(bill), **each) for name, each in options_by_name.items()]
    return fa.App([bill], schedules=schedules)


async def outcomes(client):
    views = await client.schedules.list()
    return {view.name: [event.what for event in view.recent] for view in views}


async def stop_until(c, times, later=5 * HOUR):
    """Stop the nodes until some hours after this many times of the schedule ``billing``."""
    view = await c.client(c.running[0]).schedules.describe("billing")
    seconds = view.next.timestamp() - c.node(c.running[0]).group.clock.now_ns() / 1e9
    await c.stop()
    await trio.sleep(seconds + (times - 1) * DAY + later)


async def test_the_newest_missed_time_starts_unless_it_is_ruled_out(tmp_path, autojump_clock):
    """An explicit limit rules it out, even one of an hour, and so does a pause."""
    daily = {"every": DAY}
    declared = app(
        billing=daily,
        buffered=daily | {"overlap": "buffer_all"},
        limited=daily | {"catch_up": HOUR},
        paused=daily,
    )
    async with cluster(tmp_path, declared, 1, seconds=5 * DAY) as c:
        await c.client(1).schedules.pause("paused")
        await stop_until(c, times=2)
        await c.start(1)
        await c.client(1).schedules.resume("paused")
        await trio.sleep(5)
        assert await outcomes(c.client(1)) == {
            "billing": ["missed", "started"],
            "buffered": ["missed", "started"],
            "limited": ["missed", "missed"],
            "paused": [],
        }


@pytest.mark.long
@pytest.mark.parametrize(("later", "outcome"), [(600, "started"), (5 * HOUR, "missed")])
async def test_a_restore_keeps_the_limit_of_an_hour(tmp_path, autojump_clock, later, outcome):
    """The lost cluster may have started that time. A later outage gets the default again."""
    declared, store = app(billing={"every": DAY}), MemoryStore()
    async with cluster(tmp_path, declared, 1, seconds=5 * DAY) as c:
        await trio.sleep(1)
        backup = await c.client(1).backup(store)
        await stop_until(c, times=1, later=later)
        member = c.members[4] = Member(4, declared, tmp_path, seed="memory:1")
        with closing(InlineDisk(member.data)) as disk:
            entropy = SeededEntropy("restore")
            restore_backup(store, backup, disk, address=member.address, entropy=entropy, now_ns=0)
        await c.start(4)
        await trio.sleep(5)
        assert await outcomes(c.client(4)) == {"billing": [outcome]}
        await stop_until(c, times=1)
        await c.start(4)
        await trio.sleep(5)
        assert await outcomes(c.client(4)) == {"billing": [outcome, "started"]}


@contextmanager
def without_zone(missing):
    """This process lacks a time zone, as a machine with older zone data would."""
    real = cron.ZoneInfo

    def zone_info(name):
        if name == missing:
            raise ZoneInfoNotFoundError(name)
        return real(name)

    cron.zone_named.cache_clear()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cron, "ZoneInfo", zone_info)
        yield


MINUTELY = {"cron": "* * * * *", "timezone": "Asia/Tokyo"}


async def problems_of(c, name):
    await trio.sleep(5)  # after a restart, all groups must answer
    return [problem for problem in (await c.client(1).status()).problems if problem.name == name]


@pytest.mark.long
async def test_a_schedule_without_its_zone_is_named_and_continues(tmp_path, autojump_clock):
    """It stays a problem through a restart, and needs no operator once the zone is back."""
    async with cluster(tmp_path, app(), 1, seconds=1000) as c:
        await c.client(1).schedules.put(app(billing=MINUTELY).schedules[0])
        with without_zone("Asia/Tokyo"):
            await trio.sleep(70)
            await c.stop(1)
            await c.start(1)
            [problem] = await problems_of(c, "billing")
            assert problem.kind == "schedule_failing"
            assert "Asia/Tokyo" in problem.summary
            view = await c.client(1).schedules.describe("billing")
            assert ("Asia/Tokyo" in view.problem, view.started) == (True, 0)
        await trio.sleep(12)
        view = await c.client(1).schedules.describe("billing")
        assert (view.problem, view.started > 0) == ("", True)
        assert not await problems_of(c, "billing")


@pytest.mark.long
async def test_a_deploy_can_replace_a_zone_that_is_gone(tmp_path, autojump_clock):
    """The time that was due during the restart starts too."""
    async with cluster(tmp_path, app(billing=MINUTELY), 1, seconds=1000) as c:
        due = (await c.client(1).schedules.describe("billing")).next
        await stop_until(c, times=1, later=5)
        with without_zone("Asia/Tokyo"):
            await c.start(1, app=app(billing=MINUTELY | {"timezone": "Asia/Seoul"}))
            await trio.sleep(70)
            view = await c.client(1).schedules.describe("billing")
        assert [event.time for event in view.recent] == [due, due + dt.timedelta(minutes=1)]
        assert view.started == 2


@recording(app(), level=12)
async def schedule_without_reminder(c):
    await c.client(1).schedules.put(app(billing=MINUTELY).schedules[0])
    with without_zone("Asia/Tokyo"):
        await trio.sleep(70)
    await trio.sleep(70)
    assert (await c.client(1).schedules.describe("billing")).started == 0


@pytest.mark.long
async def test_an_upgrade_revives_a_schedule_that_had_died(tmp_path, autojump_clock):
    """In 0.9.0, the error has left it without a reminder."""
    async with schedule_without_reminder.upgraded(tmp_path) as c:
        await trio.sleep(5)
        assert (await c.client(1).schedules.describe("billing")).started
