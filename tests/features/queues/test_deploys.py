"""What the code declares is what runs, without a release number."""

from datetime import UTC, datetime, timedelta

import pytest
import trio

import flowactor as fa
from flowactor.testing.deployment import check_deployment
from tests.cluster.harness import cluster
from tests.cluster.pasts import own_queues
from tests.released.recordings import recording


@fa.workflow
async def chore() -> None:
    pass


def app(*, limit=10, name="app", attributes=None, **periods):
    """An app with a schedule for each keyword, and the queue ``q`` unless ``limit`` is None."""
    call = fa.call(chore, attributes=attributes)
    return fa.App(
        [chore],
        name=name,
        queues=[] if limit is None else [fa.Queue("q", concurrency=limit)],
        schedules=[fa.Schedule(key, call, every=every) for key, every in periods.items()],
    )


async def deploy(c, new_app, *numbers):
    await trio.sleep(1)
    for number in numbers or (1,):
        await c.stop(number)
        await c.start(number, app=new_app)
        await c.settle()
        await trio.sleep(2)


async def periods(c):
    return {each.name: each.schedule.every for each in await c.client(1).schedules.list()}


async def limit(c):
    [view] = await own_queues(c.client(1))
    return view.queue.concurrency


async def problems(c):
    found = (await c.client(1).status()).problems
    return [(each.kind, each.name) for each in found if each.kind != "group_at_risk"]


async def test_a_deploy_edits_and_removes_as_check_has_said(tmp_path, autojump_clock):
    """A removed queue keeps working, and a schedule that an operator has made stays."""
    async with cluster(tmp_path, app(billing=100, cleanup=100), 1) as c:
        await c.client(1).schedules.put(app(manual=50).schedules[0])
        new = app(limit=20, invoices=100, cleanup=200)
        report = await check_deployment(new, c.client(1))
        assert (report.is_safe, report.removed_schedules) == (True, ("billing",))
        assert "would remove the schedule billing" in str(report)
        await deploy(c, new)
        assert await periods(c) == {"invoices": 100, "cleanup": 200, "manual": 50}
        await deploy(c, app(limit=None))
        assert (await periods(c), await limit(c), await problems(c)) == ({"manual": 50}, 20, [])
        await c.client(1).execute(chore, queue="q")


@pytest.mark.long
async def test_an_operators_change_lasts_until_its_own_declaration_changes(
    tmp_path, autojump_clock
):
    """``reset`` ends it earlier."""
    async with cluster(tmp_path, app(a=100, b=100, c=100), 1) as c:
        await c.client(1).queues.change("q", concurrency=1)
        await c.client(1).schedules.put(app(a=70).schedules[0])
        for name in "bc":
            await c.client(1).schedules.delete(name)
        await deploy(c, app(a=100, b=100, c=200))
        assert (await periods(c), await limit(c)) == ({"a": 70, "c": 200}, 1)
        assert [await c.client(1).schedules.reset(name) for name in "bc"] == [True, False]
        with pytest.raises(fa.NotFound, match="no app declares"):
            await c.client(1).schedules.reset("unknown")
        await deploy(c, app(limit=20, a=300, b=100))
        assert (await periods(c), await limit(c)) == ({"a": 300, "b": 100}, 20)


@pytest.mark.long
async def test_a_since_in_the_past_is_no_edit(tmp_path, autojump_clock, caplog):
    """``since=datetime.now(UTC)`` differs at each start. One in the future is an edit, and the log
    says what it has undone.
    """

    def started_now(delay=timedelta(0)):
        since = datetime.fromtimestamp(c.members[1].clock.now_ns() / 1e9, UTC) + delay
        schedules = [fa.Schedule(x, fa.call(chore), every=100, since=since) for x in "ab"]
        return fa.App([chore], name="app", schedules=schedules)

    async with cluster(tmp_path, app(), 1) as c:
        await deploy(c, started_now())
        await c.client(1).schedules.put(app(a=70).schedules[0])
        await c.client(1).schedules.delete("b")
        await deploy(c, started_now())
        assert await periods(c) == {"a": 70}
        assert "undoes an operator's change" not in caplog.text
        await deploy(c, started_now(timedelta(days=1)))
        assert await periods(c) == {"a": 100, "b": 100}
        assert "undoes an operator's change" in caplog.text


@fa.workflow
async def bill(rates: dict[str, int]) -> None:
    pass


@pytest.mark.long
async def test_another_order_is_no_edit(tmp_path, autojump_clock):
    """What is built from a set has another order after a restart, which must not undo a deletion.
    Another context is an edit.
    """

    def billing(order, tenant="acme"):
        rates, crons = dict(order([("eu", 1), ("us", 2)])), [*order(["0 1 * * *", "5 2 * * *"])]
        with fa.context(tenant=tenant):
            by_rates = fa.Schedule("rates", fa.call(bill, rates), every=1000)
        by_crons = fa.Schedule("crons", fa.call(chore), cron=crons)
        return fa.App([bill, chore], schedules=[by_rates, by_crons])

    async with cluster(tmp_path, billing(iter), 1) as c:
        for name in ("rates", "crons"):
            assert await c.client(1).schedules.delete(name)
        await deploy(c, billing(reversed))
        assert await periods(c) == {}
        await deploy(c, billing(iter, "globex"))
        assert await periods(c) == {"rates": 1000}


@pytest.mark.long
async def test_a_pause_outlasts_a_declaration_that_differs_at_each_start(tmp_path, autojump_clock):
    """The schedule takes the new call, and starts nothing."""
    async with cluster(tmp_path, app(attributes={"started": 1}, report=10), 1) as c:
        await c.client(1).schedules.pause("report", "incident")
        edited = app(attributes={"started": 2}, report=10)
        await deploy(c, edited)
        await trio.sleep(30)
        view = await c.client(1).schedules.describe("report")
        assert view.schedule.call.filing == edited.schedules[0].call.filing
        assert (view.paused, view.note, view.started) == (True, "incident", 0)


@pytest.mark.long
async def test_a_rollback_brings_a_schedule_back_with_its_pause_and_its_count(
    tmp_path, autojump_clock
):
    """It does not make up for the times at which it was not declared."""
    trial = fa.App([chore], schedules=[fa.Schedule("trial", fa.call(chore), every=10, runs=5)])
    async with cluster(tmp_path, trial, 1, seconds=1000) as c:
        await trio.sleep(25)
        await c.client(1).schedules.pause("trial", "incident")
        before = await c.client(1).schedules.describe("trial")
        assert 0 < before.runs_left < 5
        await deploy(c, app())
        assert await periods(c) == {}
        await trio.sleep(100)
        await deploy(c, trial)
        assert await c.client(1).schedules.describe("trial") == before


@pytest.mark.long
async def test_a_rolling_deploy_changes_each_declaration_once(tmp_path, autojump_clock):
    """A node that comes back with the old code meanwhile, or afterwards, undoes nothing."""
    old, new = app(edited=100, removed=100), app(limit=20, edited=200)
    async with cluster(tmp_path, old, 3, seconds=1000) as c:
        await deploy(c, new, 1, 2)
        await deploy(c, old, 1)
        assert (await periods(c), await limit(c)) == ({"edited": 100, "removed": 100}, 10)
        assert await problems(c) == []
        await deploy(c, new, 1, 3)
        assert (await periods(c), await limit(c)) == ({"edited": 200}, 20)
        await deploy(c, old, 2)
        assert ((await periods(c))["edited"], await limit(c)) == (200, 20)


@pytest.mark.long
@pytest.mark.parametrize("arguments", [(), ([],)])
async def test_a_node_without_code_removes_nothing(tmp_path, autojump_clock, arguments):
    """The status names the schedule meanwhile."""
    async with cluster(tmp_path, app(billing=10_000), 1) as c:
        await deploy(c, fa.App(*arguments))
        assert await periods(c) == {"billing": 10_000}
        assert await problems(c) == [("schedule_undeclared", "billing")]
        await deploy(c, app())
        assert (await periods(c), await problems(c)) == ({}, [])


@pytest.mark.long
@pytest.mark.parametrize("name", ["app", "reports"])
async def test_an_app_leaves_the_schedules_of_another_alone(tmp_path, autojump_clock, name):
    """If their names differ, that even holds after the other app's last node has left."""
    shop = app(billing=10_000)
    apps = {1: shop, 2: shop, 3: app(name=name, digest=10_000)}
    async with cluster(tmp_path, apps, 3, seconds=1000) as c:
        await trio.sleep(1)
        await c.stop(3)
        await trio.sleep(5)
        await c.start(3)
        await deploy(c, app(invoices=10_000), 1, 2)
        assert set(await periods(c)) == {"invoices", "digest"}
        await c.client(1).cluster.remove(c.ids[-1])
        await c.dead(3)
        await trio.sleep(2)
        assert ("digest" in await periods(c)) == (name != "app")


@pytest.mark.long
async def test_two_apps_do_not_take_turns_with_one_queue(tmp_path, autojump_clock):
    """The first one keeps it through its restarts, and the status reports the conflict."""
    shop = app(name="shop")
    async with cluster(tmp_path, {1: app(limit=None), 2: shop, 3: app(limit=None)}, 3) as c:
        await deploy(c, app(limit=20), 1)
        await c.client(1).queues.change("q", concurrency=1)
        await deploy(c, shop, 2)
        assert (await limit(c), await problems(c)) == (1, [("declaration_ignored", "queue q")])


@pytest.mark.long
async def test_a_deploy_that_renames_the_app_can_remove_a_schedule(tmp_path, autojump_clock):
    """The schedules belong to whatever the node runs next."""
    async with cluster(tmp_path, app(name="shop 1", billing=100), 1) as c:
        await deploy(c, app(name="shop 2", invoices=100))
        assert await periods(c) == {"invoices": 100}


LONG = 10**6
DECLARED = dict.fromkeys(("replaced", "deleted", "untouched"), LONG)


def with_periodic_task(base, attributes):
    """Version 0.9.0 gave the schedules of Django's tasks an attribute."""
    task = app(attributes=attributes, task=LONG).schedules
    return fa.App([chore], queues=base.queues, schedules=[*base.schedules, *task])


async def change_by_hand(c):
    await deploy(c, with_periodic_task(app(**DECLARED, dropped=LONG), {"follows_deploys": True}), 1)
    for number in c.running[1:]:
        await deploy(c, c.members[1].app, number)
    client = c.client(1)
    await client.queues.change("q", concurrency=1)
    await client.schedules.put(app(replaced=2 * LONG).schedules[0])
    for name in ("deleted", "task"):
        await client.schedules.delete(name)


operated_node = recording(app(orphan=LONG), level=12, name="operated_node")(change_by_hand)
operated_nodes = recording(app(orphan=LONG), level=12, size=3, name="operated_nodes")(
    change_by_hand
)


@pytest.mark.long
async def test_an_upgrade_is_no_edit_but_may_remove(tmp_path, autojump_clock):
    """A schedule that had lost its declaration before keeps running, and the status names it."""
    async with operated_node.upgraded(tmp_path, with_periodic_task(app(**DECLARED), None)) as c:
        await trio.sleep(3)
        assert await periods(c) == {"orphan": LONG, "replaced": 2 * LONG, "untouched": LONG}
        assert (await limit(c), await problems(c)) == (1, [("schedule_undeclared", "orphan")])
        assert (await c.client(1).schedules.describe("untouched")).schedule.has_default_catch_up


@pytest.mark.long
async def test_a_held_level_keeps_the_changes_of_operators(tmp_path, autojump_clock):
    """Today's nodes repeat the old declarations until the level rises."""
    new = with_periodic_task(app(**DECLARED, dropped=LONG), None)
    expected = {"orphan": LONG, "replaced": 2 * LONG, "untouched": LONG, "dropped": LONG}
    operated_nodes.unpack(tmp_path)
    await trio.sleep_until(operated_nodes.facts()["seconds"])
    async with cluster(tmp_path, new, 3, level=12, seed=2, seconds=1000) as c:
        await trio.sleep(3)
        assert await periods(c) == expected
        for number in (1, 2, 3):
            c.members[number].level = 13
            await deploy(c, new, number)
        assert (await periods(c), await limit(c)) == (expected, 1)
        assert await problems(c) == [("schedule_undeclared", "orphan")]
        await deploy(c, app(**DECLARED), 1, 2, 3)
        assert await periods(c) == {"orphan": LONG, "replaced": 2 * LONG, "untouched": LONG}
