"""The overview page, on clusters in virtual time."""

import re
from datetime import UTC, datetime, timedelta

import pytest
import trio

import flowactor as fa
from flowactor.cluster.service import statistics
from flowactor.identity import slot_of
from flowactor.security import Account, Role
from flowactor.web.charts import PERIODS, chart_of
from flowactor.web.site import build_site
from flowactor.web.visitors import TrustedVisitors
from tests.cluster.harness import cluster
from tests.released.recordings import recording
from tests.security.access_checks import access
from tests.web.clocks import page_clock
from tests.web.reading import check_numbers, get, section, words

__all__ = ["page_clock"]


class Declined(Exception):
    pass


@fa.workflow
async def overview_order(seconds: int, error: str = "") -> None:
    await fa.sleep(seconds)
    if error:
        raise {"card": Declined, "value": ValueError}[error]("a secret")


@fa.workflow
async def overview_payroll() -> None:
    raise KeyError("a secret")


WORKFLOWS = [overview_order, overview_payroll]
APP = fa.App(WORKFLOWS, queues=[fa.Queue("mails", concurrency=1)])


async def work(client):
    """Four orders complete, three fail, one times out and one stays open. One payroll fails."""
    for number, seconds in enumerate((1, 2, 3, 10, 9999)):
        await client.start(overview_order, seconds, id=f"order-{number}")
    for number, error in enumerate(("card", "card", "value")):
        await client.start(overview_order, 0, error, id=f"failed-{number}")
    await client.start(overview_order, 9999, id="late", timeout=1)
    await client.start(overview_payroll, id="payroll")
    await trio.sleep(12)


@pytest.mark.long
async def test_the_page_counts_runs_and_shows_what_is_wrong(tmp_path, autojump_clock):
    """It begins with help for an empty cluster, and never shows the message of an error."""
    async with cluster(tmp_path, APP, 1) as group:
        client = group.client(1)
        page = words(await get(client))
        assert "There are no runs yet" in page
        assert "Start a run" in page
        assert "No problems found" in page
        await work(client)
        await client.queues.pause("mails", "<b>maintenance")
        await client.start(overview_order, 1, id="queued", queue="mails")
        await trio.sleep(1)
        for period in PERIODS:
            page = await get(client, f"/overview?period={period}")
            assert "Started 11 Completed 4 Failed 5 Stopped 0 Open now 2" in words(page)
        assert "overview_order 10 4 4 2.0 s 10 s 10 s all runs" in words(section(page, "types"))
        assert f"Last seen Declined {__name__} overview_order 2" in words(section(page, "errors"))
        assert "<desc" in section(page, "activity")
        assert "mails paused 1 0 of 1" in words(section(page, "depths"))
        (problem,) = (await client.status()).problems
        assert problem.summary[1:] in words(section(page, "problems"))
        assert "a secret" not in page
        assert "<b>maintenance" not in page
        assert "Retention" not in page
        assert "not a valid period" in await get(client, "/overview?period=2y", 400)


@pytest.mark.long
async def test_each_number_links_to_as_many_runs(tmp_path, autojump_clock, page_clock):
    """Runs from before the period are neither counted nor listed."""
    async with cluster(tmp_path, APP, 1) as group:
        client = group.client(1)
        await client.start(overview_order, 0, "card", id="old")
        await trio.sleep(1)
        group.members[1].clock.ahead_seconds = page_clock.ahead_seconds = 2 * 3600
        await trio.sleep(1)
        await work(client)
        site = fa.web.asgi(client, allow=lambda _: True)
        page = await get(site, "/overview?period=1h")
        assert await check_numbers(site, page) >= 16
        assert "Open now 1 Open runs growing (last 5 min) +1" in words(page)
        group.members[1].clock.ahead_seconds = page_clock.ahead_seconds = 2 * 3600 + 400
        await trio.sleep(1)
        assert "Open runs steady" in words(await get(site))
        await client.get_handle("order-4").terminate()
        assert "Open runs shrinking (last 5 min) -1" in words(await get(site))


@pytest.mark.long
async def test_an_account_sees_only_its_workflow_types(tmp_path, autojump_clock):
    """The page says what it leaves out for such an account."""
    clerk = Account("rita", Role.READER, ["overview_order"])

    class AsClerk(TrustedVisitors):
        def account_of(self, _):
            return clerk

    async with cluster(tmp_path, APP, 1) as group:
        await work(group.client(1))
        page = words(
            await get(build_site(AsClerk(fa.Client(access(group.node(1), account=clerk)))))
        )
        assert "Started 9 Completed 4 Failed 4" in page
        assert "Your account sees only overview_order" in page
        assert "your account cannot see them" in page
        assert not re.search("payroll|KeyError|mails", page)


@pytest.mark.long
async def test_whatever_is_left_out_is_stated(tmp_path, autojump_clock, monkeypatch):
    """This covers older durations, rare errors and runs that retention has deleted."""
    monkeypatch.setattr(statistics, "RECENT_RUNS_MAX", 2)
    monkeypatch.setattr("flowactor.web.pages.overview._ERRORS_SHOWN", 1)
    async with cluster(
        tmp_path, fa.App(WORKFLOWS, retention=fa.Retention(completed=7200)), 1
    ) as group:
        client = group.client(1)
        await trio.sleep(1)
        assert "Retention deletes some runs 2 h after" in await get(client)
        await work(client)
        page = words(await get(client, "/overview?period=1h"))
        assert "3.0 s 10 s 10 s the last 2 runs" in page
        assert "Less frequent errors account for 3 more" in page
        assert "Retention" not in page
        await client.execute(overview_order, 0, retention=fa.Retention(completed=600))
        assert "deletes some runs 10 min after" in await get(client, "/overview?period=1h")


@pytest.mark.long
async def test_all_nodes_show_the_same_figures_and_name_a_missing_group(tmp_path, autojump_clock):
    """The figures cover two groups and survive restarts. One stopped group hides no other."""
    async with cluster(tmp_path, fa.App(WORKFLOWS), 5) as group:
        admin = group.client(1)
        target = await admin.cluster.create([3, 4, 5])
        await admin.cluster.move([slot_of("order-0"), slot_of("failed-0")], target)
        await trio.sleep(5)
        await work(admin)
        before = section(await get(admin), "types")
        assert "overview_order 9 4 4" in words(before)
        await group.stop(4, 5)
        await trio.sleep(5)
        page = words(await get(admin))
        assert f"the runs of group {target} are missing" in page
        assert 0 < int(re.search(r"Started (\d+)", page)[1]) <= 8, page
        assert "Node 4 is" in page
        assert "No problems found" not in page
        await group.start(4, 5)
        await trio.sleep(5)
        for number in (1, 3, 5):
            assert section(await get(group.client(number)), "types") == before
        await group.stop(2, 3, 4, 5)
        page = words(await get(admin))
        assert "the runs of group 1 are missing" in page
        assert "There are no runs yet" not in page


@recording(APP, level=5, size=3)
async def runs_before_statistics(group):
    await work(group.client(1))


@pytest.mark.long
async def test_the_page_counts_the_runs_of_an_old_level(tmp_path, autojump_clock):
    """They were stored before there were statistics."""
    async with runs_before_statistics.upgraded(tmp_path) as group:
        await trio.sleep(5)
        assert "Started 10 Completed 4 Failed 5" in words(await get(group.client(3)))


def test_a_chart_keeps_a_rare_failure_visible():
    """Buckets begin at round times, and the description has the totals and the peak."""
    period, now = PERIODS["1h"], datetime(2026, 3, 1, 12, 30, 20, tzinfo=UTC)
    start = period.start(int(now.timestamp()) * 10**9)
    assert start == now - timedelta(hours=1, seconds=20)
    chart = chart_of(period, start, {"failed": [0] * 60 + [1], "completed": [0] * 60 + [2999]})
    (column,) = chart.columns
    assert [bar.height for bar in column.bars] == [1.5, 74.97]
    assert [label for _, label in chart.levels] == ["4k", "2k", "0"]
    assert [label for _, label in chart.times] == ["11:45", "12:00", "12:15"]
    assert chart.description.startswith("1 failed, 2,999 completed. The peak was 3,000, at Mar 01")
