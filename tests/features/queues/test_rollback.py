"""After a rollback to the previous release of an app, all that it declares applies again."""

import datetime as dt

import pytest
import trio

import flowactor as fa
from flowactor.codec import records
from flowactor.identity import SCHEDULE_TYPE, slot_of
from flowactor.levels import APP_ROLLBACKS
from tests.cluster.harness import cluster
from tests.cluster.pasts import own_queues
from tests.released.recordings import recording


@fa.workflow(name="Digest", version=1)
async def first() -> int:
    return 1


@fa.workflow(name="Digest", version=2)
async def second() -> int:
    return 2


@fa.workflow(name="Digest", version=2)
async def slow() -> None:
    await fa.sleep(1000)


def release(number, *, scheduled=True):
    workflow = (first, second)[number - 1]
    return fa.App(
        [workflow],
        queues=[fa.Queue("q", concurrency=10 * number, shards=number)],
        schedules=[fa.Schedule("digest", fa.call(workflow), every=5)] * scheduled,
        retention=fa.Retention(completed=dt.timedelta(days=number)),
        release=number,
    )


async def deploy(c, app, *numbers):
    await trio.sleep(1)
    for number in numbers:
        await c.stop(number)
        await c.start(number, app=app)
    await trio.sleep(1)


async def declared(client):
    """The version that the schedule starts, and the limit of the queue."""
    [schedule], [queue] = await client.schedules.list(), await own_queues(client)
    return schedule.schedule.call.version, queue.queue.concurrency


async def failing(client):
    """What ``status`` says about the schedules that cannot start their runs."""
    problems = (await client.status()).problems
    return [each.summary for each in problems if each.kind == "schedule_failing"]


@pytest.mark.long
async def test_the_previous_release_works_again(tmp_path, autojump_clock):
    """The schedule starts its old workflow, with the old retention. The queue has its old limit."""
    async with cluster(tmp_path, release(1), 1) as c:
        await deploy(c, release(2), 1)
        assert await declared(c.client(1)) == (2, 20)
        await deploy(c, release(1), 1)
        assert await declared(c.client(1)) == (1, 10)
        await trio.sleep(6)
        [view] = await c.client(1).schedules.list()
        run = c.client(1).get_handle(view.recent[-1].detail)
        assert (view.recent[-1].what, await run.result()) == ("started", 1)
        assert (await run.describe()).filing.keep == release(1).keep
        await c.client(1).queues.change("q", concurrency=7)
        await deploy(c, release(1), 1)
        assert await declared(c.client(1)) == (1, 7)
        await deploy(c, release(2), 1)
        assert await declared(c.client(1)) == (2, 20)


@pytest.mark.long
async def test_the_higher_release_applies_while_a_live_node_runs_it(tmp_path, autojump_clock):
    """A dead node does not count until it is back. Restarts of other nodes change nothing."""
    async with cluster(tmp_path, release(1), 3) as c:
        await deploy(c, release(2), 3)
        await c.client(3).queues.change("q", concurrency=7)
        await deploy(c, release(1), 1)
        assert await declared(c.client(1)) == (2, 7)
        c.kill(3)
        await c.dead(3)
        await trio.sleep(5)
        assert await declared(c.client(1)) == (1, 10)
        await c.start(3)
        await c.until(lambda: c.node(1).groups[1].machine.nodes[3].alive)
        await trio.sleep(1)
        assert await declared(c.client(1)) == (2, 20)
        await c.client(1).cluster.remove(3)
        await c.dead(3)
        await trio.sleep(1)
        assert await declared(c.client(1)) == (1, 10)
        await c.converge()


@pytest.mark.long
async def test_a_schedule_that_was_dropped_comes_back(tmp_path, autojump_clock):
    """Release 2 has no schedule. One that the operator has deleted stays away after a restart."""
    async with cluster(tmp_path, release(1), 1) as c:
        await deploy(c, release(2, scheduled=False), 1)
        assert await c.client(1).schedules.list() == ()
        await deploy(c, release(1), 1)
        assert await declared(c.client(1)) == (1, 10)
        assert await c.client(1).schedules.delete("digest")
        await deploy(c, release(1), 1)
        assert await c.client(1).schedules.list() == ()


@pytest.mark.long
async def test_a_schedule_takes_the_release_of_the_group_that_it_moves_to(tmp_path, autojump_clock):
    """The second group has never seen release 2."""
    async with cluster(tmp_path, release(1), 4) as c:
        client = c.client(1)
        await trio.sleep(1)
        await client.cluster.configure(automatic=0, balanced=0)
        group = await client.cluster.create([1, 2, 3])
        await deploy(c, release(2), 4)
        assert await declared(client) == (2, 20)
        await client.cluster.move([slot_of(f"{SCHEDULE_TYPE}/digest")], group)
        await trio.sleep(2)
        assert await declared(client) == (1, 20)


@recording(release(2), level=APP_ROLLBACKS - 1)
async def ignored_rollback(c):
    await deploy(c, release(1), 1)
    assert await declared(c.client(1)) == (2, 20)


@pytest.mark.long
async def test_a_rollback_takes_effect_when_the_level_rises(tmp_path, autojump_clock):
    """Below the level, the release of a declaration never decreased."""
    async with ignored_rollback.upgraded(tmp_path, release(1)) as c:
        await trio.sleep(1)
        assert await declared(c.client(1)) == (1, 10)


@pytest.mark.long
async def test_a_release_alone_undoes_no_change(tmp_path, autojump_clock):
    """Only the declarations that differ between two releases apply again."""

    def app(number):
        schedules = [fa.Schedule(name, fa.call(first), every=100) for name in "ab"]
        schedules.append(fa.Schedule("c", fa.call(first), every=100 * number))
        return fa.App([first], queues=[fa.Queue("q")], schedules=schedules, release=number)

    async with cluster(tmp_path, app(2), 1) as c:
        await trio.sleep(1)
        await c.client(1).queues.change("q", concurrency=1)
        for name in "ac":
            await c.client(1).schedules.put(fa.Schedule(name, fa.call(first), every=70))
        await c.client(1).schedules.delete("b")
        for number in (1, 3):
            await deploy(c, app(number), 1)
            periods = {x.name: x.schedule.every for x in await c.client(1).schedules.list()}
            assert periods == {"a": 70, "c": 100 * number}
            assert (await c.client(1).queues.describe("q")).queue.concurrency == 1


@pytest.mark.long
async def test_a_rollback_removes_a_schedule_that_only_the_newer_release_had(
    tmp_path, autojump_clock
):
    """Its workflow is gone, so it could start nothing."""
    async with cluster(tmp_path, release(2), 1) as c:
        await deploy(c, release(1, scheduled=False), 1)
        await trio.sleep(6)
        assert (await c.client(1).schedules.list(), await failing(c.client(1))) == ((), [])


@pytest.mark.long
async def test_a_removed_schedule_is_no_longer_reported_as_failing(tmp_path, autojump_clock):
    """It keeps its events for a rollback, but an operator has nothing left to fix."""
    async with cluster(tmp_path, release(2), 1) as c:
        await deploy(c, fa.App(), 1)
        await trio.sleep(6)
        assert await failing(c.client(1))
        await deploy(c, release(1, scheduled=False), 1)
        assert (await c.client(1).schedules.list(), await failing(c.client(1))) == ((), [])


@pytest.mark.long
@pytest.mark.parametrize("is_apart", [False, True], ids=["same-group", "other-group"])
async def test_status_names_a_schedule_that_a_parked_run_blocks(tmp_path, autojump_clock, is_apart):
    """The rollback has parked a run of the newer release, so the schedule skips all its times."""
    newer = fa.App([slow], schedules=[fa.Schedule("digest", fa.call(slow), every=5)], release=2)
    async with cluster(tmp_path, newer, 1) as c:
        await trio.sleep(7)
        [view] = await c.client(1).schedules.list()
        run_id = view.recent[0].detail
        if is_apart:
            await c.client(1).cluster.configure(automatic=0, balanced=0)
            group = await c.client(1).cluster.create([1])
            await c.client(1).cluster.move([slot_of(run_id)], group)
        assert await failing(c.client(1)) == []
        await deploy(c, release(1), 1)
        [summary] = await failing(c.client(1))
        assert f"its run {run_id} is parked" in summary
        await c.client(1).get_handle(run_id).terminate()
        await trio.sleep(6)
        [view] = await c.client(1).schedules.list()
        assert (view.recent[-1].what, await failing(c.client(1))) == ("started", [])


@pytest.mark.long
async def test_a_late_report_of_a_removed_node_does_not_count(tmp_path, autojump_clock):
    """A leaving node reports again as a learner, and that may be committed after its removal."""
    async with cluster(tmp_path, {1: release(1), 2: release(1), 3: release(2)}, 3) as c:
        await trio.sleep(1)
        assert await declared(c.client(1)) == (2, 20)
        report = c.node(1).groups[1].machine.declarations.apps[3]
        await c.client(1).cluster.remove(3)
        await c.dead(3)
        await trio.sleep(1)
        c.node(1).groups[1].propose(records.encode(report))
        await trio.sleep(5)
        assert await declared(c.client(1)) == (1, 10)
        await c.converge()


@pytest.mark.long
async def test_a_node_that_shuts_down_does_not_count(tmp_path, autojump_clock):
    """Until its lease ends, the schedule would otherwise start runs that no node can take."""
    apps = {1: release(1), 2: release(1), 3: release(2)}
    async with cluster(tmp_path, apps, 3, lease_seconds=20) as c:
        await trio.sleep(1)
        await c.stop(3)
        await trio.sleep(6)
        [view] = await c.client(1).schedules.list()
        assert (view.schedule.call.version, view.running) == (1, 0)
        assert view.recent[-1].what == "started"
