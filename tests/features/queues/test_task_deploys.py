"""Tasks and their schedules during deploys, without Django."""

import random

import pytest
import trio

import flowactor as fa
from flowactor.cluster.user_code.hosted_run import without_values
from flowactor.extending import as_job, require_code
from flowactor.identity import SCHEDULE_TYPE, slot_of
from flowactor.limits import TASK_DEPLOY_SECONDS
from flowactor.testing.deployment import check_deployment
from flowactor.workflow.engine.interpreter import UnreadableValue
from flowactor.workflow.engine.readings import MISSING_CODE
from tests.cluster.harness import cluster

pytestmark = pytest.mark.long


@fa.step
async def attempt_number() -> int:
    return fa.step_info().attempt


@fa.step
async def alert(failed: fa.FailedRun) -> None:
    pass


def app_with(*known, every=None):
    """An app that has the code of the ``known`` tasks."""

    @fa.workflow
    async def django_task(name: str) -> int:
        require_code(lambda: dict.fromkeys(known)[name])
        return await attempt_number()

    call = fa.call(django_task, "old")
    return fa.App(
        [as_job(django_task, is_task=True)],
        queues=[fa.Queue("q", concurrency=1)],
        schedules=[fa.Schedule("periodic", call, every=every)] if every else [],
        on_failure=alert,
    )


async def deploy(c, node, app):
    await c.stop(node)
    await c.start(node, app=app)
    await c.settle()
    await trio.sleep(2)


async def test_only_a_node_with_the_code_recovers_a_task(tmp_path, autojump_clock):
    """Until then, the task uses no slot and no attempt, and is reported after a grace period."""
    async with cluster(tmp_path, app_with("old"), 3, seconds=2000) as c:
        client = c.client(1)
        new = await client.start("django_task", "new", queue="q")
        await client.execute("django_task", "old", queue="q")
        await deploy(c, 2, app_with("old"))
        assert await client.search("type=alert").count() == 0
        await trio.sleep(TASK_DEPLOY_SECONDS)
        assert await client.search("type=alert").count() == 1
        await deploy(c, 3, app_with("old", "new"))
        assert await new.result() == 1
        assert sum("parked" in event.kind for event in await new.history()) == 1


async def test_check_finds_the_tasks_that_would_wait_for_code(tmp_path, autojump_clock):
    """A schedule that the deploy itself removes is not a problem."""
    async with cluster(tmp_path, app_with("old", every=10**6), 1) as c:
        client = c.client(1)
        await client.start("django_task", "old", id="delayed", queue="q", delay=100)
        await client.schedules.put(fa.Schedule("own", fa.call("django_task", "old"), every=10**6))
        assert (await check_deployment(app_with("old"), client)).is_safe
        report = await check_deployment(app_with(), client)
    assert [each.name for each in report.would_park] == ["delayed"]
    assert list(report.unreadable) == ["schedule own"]


async def test_a_single_draining_node_uses_up_no_attempt(tmp_path, autojump_clock):
    """A task that arrives during the drain has its first attempt after the restart."""
    async with cluster(tmp_path, app_with("old"), 1) as c:
        await c.node(1).drain()
        await c.client(1).start("django_task", "old", id="late", queue="q")
        await trio.sleep(1)
        await deploy(c, 1, app_with("old"))
        assert await c.client(1).get_handle("late").result() == 1


async def test_a_schedule_follows_rolling_deploys(tmp_path, autojump_clock):
    """It is edited, removed and brought back without a higher release."""
    async with cluster(tmp_path, app_with("old", every=100), 3, seconds=1000) as c:
        seen = []
        for every in (200, None, 100):
            for node in (1, 2, 3):
                await deploy(c, node, app_with("old", every=every))
                seen.append([x.schedule.every for x in await c.client(node).schedules.list()])
            assert not (await c.client(1).status()).problems
    assert seen == [[100], [100], [200], [200], [200], [], [100], [100], [100]]


@pytest.mark.parametrize("seed", range(2))
async def test_a_schedule_follows_deploys_while_its_slot_moves(tmp_path, autojump_clock, seed):
    """Each deploy ends with its own setting in force, whichever group has the schedule."""
    rng = random.Random(seed)
    slot = slot_of(f"{SCHEDULE_TYPE}/periodic")
    async with cluster(tmp_path, app_with("old", every=100), 3, seconds=2000) as c:

        async def finish_moves():
            is_moving = True
            while is_moving:
                await trio.sleep(5)
                is_moving = bool((await c.client(1).status()).moves)

        await c.client(1).cluster.create([1, 2, 3])
        await finish_moves()
        for number, every in enumerate(rng.sample([None, 100, 200], 3)):
            app = app_with("old", every=every)
            first, second, last = rng.sample([1, 2, 3], 3)
            await deploy(c, first, app)
            await deploy(c, second, app)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(c.client(first).cluster.move, [slot], number % 2 + 1)
                await trio.sleep(rng.uniform(0, 0.5))
                await deploy(c, last, app)
            await finish_moves()
            found = [x.schedule.every for x in await c.client(1).schedules.list()]
            assert found == ([every] if every else [])


def test_the_reason_in_an_encrypted_cluster_says_that_code_is_missing():
    """It still leaves out the details, which may contain values."""
    reason = without_values(UnreadableValue("secret", lacks_code=True))
    assert reason.startswith(MISSING_CODE)
    assert "secret" not in reason
