"""Reports about failing steps, repairs and schedules are neither floods nor silence."""

from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.cluster.runs.recent_logs import RecentLogs
from flowactor.limits import THROTTLED_SECONDS
from tests.cluster.conftest import _fresh_world
from tests.cluster.harness import cluster
from tests.features.messages.conftest import add_group

__all__ = ["_fresh_world"]

pytestmark = pytest.mark.long

BROKEN = [True]


@fa.step
async def load_pages() -> None:
    if fa.step_info().attempt == 1:
        raise ConnectionError("reset by peer")
    await trio.sleep(10)
    fa.heartbeat(1)
    await trio.sleep_forever()


@fa.step
async def ask_to_wait() -> None:
    raise fa.RetryAfter(THROTTLED_SECONDS / 2)


@fa.step(retry=fa.RetryPolicy(initial_interval=0.001, maximum_interval=0.001))
async def push_contacts(failures: int) -> None:
    attempt = fa.step_info().attempt
    if attempt > failures:
        await trio.sleep_forever()
    for row in range(20):
        fa.logger.warning("attempt %d has checked row %d of the file contacts.csv", attempt, row)
    if attempt == 100:
        raise KeyError("another error")
    raise ConnectionError(f"attempt {attempt} was refused " * 50)


@fa.step(retry=fa.FAIL_ON_ERROR)
async def fail_if_broken() -> None:
    assert not BROKEN[0]


@fa.workflow
async def take_time(seconds: float) -> None:
    await fa.sleep(seconds)


def app(*schedules, release=0):
    code = [load_pages, ask_to_wait, push_contacts, fail_if_broken, take_time]
    return fa.App(code, schedules=schedules, release=release)


def schedule(name, seconds=0, **options):
    return fa.Schedule(name, fa.call(take_time, seconds), every=2, **options)


async def found(client):
    """With ``--groups``, the cluster has too few replicas, which does not matter here."""
    await trio.sleep(1)
    problems = (await client.status()).problems
    return [(each.kind, each.name, each.count) for each in problems if each.kind != "group_at_risk"]


async def deploy(c, new_app):
    await c.stop()
    await c.start(app=new_app)
    await c.settle()
    await trio.sleep(2)


async def test_a_retry_is_failing_until_it_reports_progress(tmp_path, autojump_clock):
    """The status, searches and the view of the run agree."""
    async with cluster(tmp_path, app(), 1) as c:
        client = c.client(1)
        run = await client.start(load_pages.run)
        for is_failing in (True, False):
            await trio.sleep(6)
            assert await found(client) == [("steps_failing", "load_pages", 1)] * is_failing
            assert await client.select(failing=True).count() == is_failing
            (step,) = (await run.describe()).steps
            assert step.last_failure is not None
            assert step.is_recovering is not is_failing


async def test_a_step_that_asks_to_wait_is_reported_late(tmp_path, autojump_clock):
    """Being throttled is normal, unless it never ends."""
    async with cluster(tmp_path, app(), 1, seconds=10_000) as c:
        await c.client(1).start(ask_to_wait.run)
        assert await found(c.client(1)) == []
        await trio.sleep(THROTTLED_SECONDS + 10)
        assert await found(c.client(1)) == [("steps_failing", "ask_to_wait", 1)]


async def state_bytes(c, folder):
    await c.stop()
    size = sum(file.stat().st_size for file in folder.glob("*/state-*"))
    await c.start()
    return size


async def test_a_day_of_failures_takes_little_space(tmp_path, autojump_clock):
    """The first and the latest failure keep their log lines, and so does a different error."""
    async with cluster(tmp_path, app(), 1, seconds=1000) as c:
        before = await state_bytes(c, tmp_path)
        with RecentLogs(1).listening():
            await c.client(1).start(push_contacts.run, 864, id="push")
            await trio.sleep(100)
        assert 0 < await state_bytes(c, tmp_path) - before < 1_000_000
        run = c.client(1).get_handle("push")
        failed = [
            event async for event in run.events(follow=False) if event.kind == "attempt_failed"
        ]
        assert len(failed) == 864 + 1  # the stop has interrupted the last attempt
        assert {1, 100} <= {event.failure.log[0].attempt for event in failed if event.failure}
        assert (await run.logs()).lines[-1].attempt == 864


@pytest.mark.parametrize("seed", range(4))
async def test_a_completed_fork_repairs_all_its_ancestors(tmp_path, autojump_clock, seed):
    """It repairs no other run of a generated family, with any ids, in one group or two."""
    random, BROKEN[0] = Random(seed), True
    async with cluster(tmp_path, app(), 1, seconds=1000) as c:
        if seed % 2:
            await add_group(c)
        client = c.client(1)
        fork = await client.start(fail_if_broken.run, id="root")
        ancestors, newest = {fork.run_id: set()}, {fork.id: fork}
        for number in range(7):
            await fork.wait()
            origin, BROKEN[0] = random.choice([fork, fork, *newest.values()]), number < 6
            fork = await origin.fork("@failure", id=random.choice((origin.id, f"copy-{number}")))
            ancestors[fork.run_id] = {origin.run_id, *ancestors[origin.run_id]}
            newest[fork.id] = fork
        await fork.result()
        await trio.sleep(5)
        selected = {run.run_id async for run in client.search("@repaired=true")}
        shown = {run.run_id async for run in client.select() if run.fork_status == "completed"}
        assert selected == shown == ancestors[fork.run_id]


@pytest.mark.parametrize("overlap", ["skip", "buffer_one"])
async def test_a_schedule_that_keeps_skipping(tmp_path, autojump_clock, overlap):
    """An occasional skip is normal. The problem outlasts a restart, and ends with the run."""
    both = app(schedule("hung", 10**6, overlap=overlap), schedule("slow", 5))
    async with cluster(tmp_path, both, 1, seconds=1000) as c:
        await trio.sleep(30)
        assert await found(c.client(1)) == [("schedule_skipping", "hung", 1)]
        await deploy(c, both)
        assert await found(c.client(1)) == [("schedule_skipping", "hung", 1)]
        await c.client(1).search("schedule=hung").terminate()
        assert await found(c.client(1)) == []


async def test_a_schedule_that_no_app_declares(tmp_path, autojump_clock):
    """It is reported until it is deleted. A schedule that an operator has made is not."""
    old, own = (fa.Schedule(name, fa.call(take_time, 1), every=10**6) for name in ("old", "own"))
    async with cluster(tmp_path, app(old), 1) as c:
        await c.client(1).schedules.put(own)
        assert await found(c.client(1)) == []
        await deploy(c, fa.App([]))
        assert await found(c.client(1)) == [("schedule_undeclared", "old", 1)]
        await c.client(1).schedules.delete("old")
        assert await found(c.client(1)) == []
