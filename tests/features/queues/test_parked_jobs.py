"""A parked job holds no slot of its queue, and needs a new one to continue."""

from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster
from tests.cluster.pasts import own_queues
from tests.features.values.deploying import deploy

BEGUN: list[tuple[str, int]] = []
EXECUTING = Counter[str]()
PEAKS = Counter[str]()


async def work(key: str, number: int, seconds: float) -> None:
    BEGUN.append((key, number))
    for name in (key, "all"):
        EXECUTING[name] += 1
        PEAKS[name] = max(PEAKS[name], EXECUTING[name])
    try:
        await trio.sleep(seconds)
    finally:
        EXECUTING.subtract((key, "all"))


@fa.step
async def fragile(key: str, number: int, seconds: float) -> None:
    await work(key, number, seconds)


@fa.step
async def lasting(key: str, number: int, seconds: float) -> None:
    await work(key, number, seconds)


@fa.workflow(name="fragile")
async def changed(key: str, number: int, seconds: float) -> None:
    await fa.sleep(seconds)


@fa.workflow
async def locked(key: str, number: int, seconds: float) -> None:
    await lasting(key, number, seconds)
    await lasting(key, number, seconds)


@pytest.fixture(autouse=True)
def _nothing_has_begun():
    for each in (BEGUN, EXECUTING, PEAKS):
        each.clear()


def release(*code, concurrency=1, **limits):
    queue = fa.Queue("q", concurrency=concurrency, **limits)
    return SimpleNamespace(app=fa.App([lasting, *code], queues=[queue]))


async def holders(client):
    return [run.workflow_id async for run in client.search("@running_in=q")]


@pytest.mark.parametrize("bad", [(), pytest.param((changed,), marks=pytest.mark.long)])
async def test_a_job_without_its_code_lets_the_next_one_run(tmp_path, autojump_clock, bad):
    """When the code is back, the job waits for the slot, ahead of the jobs that came later."""
    async with cluster(tmp_path, release(fragile).app, 1, seconds=1000) as c:
        for number, job in enumerate((fragile, lasting, lasting)):
            await c.client(1).start(job.run, "", number, 20, id=str(number), queue="q")
        await trio.sleep(1)
        assert await holders(await deploy(c, release(*bad))) == ["1"]
        (before,) = await own_queues(c.client(1))
        client = await deploy(c, release(fragile))
        assert await holders(client) == ["1"]
        (after,) = await own_queues(client)
        assert (after.waiting, after.oldest) == (2, before.oldest)
        await client.get_handle("2").result()
        assert [number for _, number in BEGUN] == [0, 1, 1, 0, 2]
        assert PEAKS["all"] == 1


@pytest.mark.long
async def test_a_workflow_keeps_its_slot_once_it_has_begun(tmp_path, autojump_clock):
    """The slot may be a lock. A workflow that has not begun protects nothing."""
    async with cluster(tmp_path, release(locked).app, 1, seconds=1000) as c:
        for number, code in enumerate((locked, locked, lasting.run)):
            await c.client(1).start(code, "", number, 20, id=str(number), queue="q")
        await trio.sleep(1)
        client = await deploy(c, release())
        assert await holders(client) == ["0"]
        await client.get_handle("0").terminate()
        await client.get_handle("2").result(timeout=30)


@pytest.mark.long
async def test_a_second_admission_does_not_extend_the_timeout(tmp_path, autojump_clock):
    """Meanwhile, ``status`` explains why the next job of the key waits."""
    async with cluster(tmp_path, release(fragile, per_key=1).app, 1, seconds=1000) as c:
        await c.client(1).start(fragile.run, "a", 0, 40, id="0", queue="q", key="a", timeout=50)
        await c.client(1).start(lasting.run, "a", 1, 0, id="1", queue="q", key="a")
        await trio.sleep(20)
        client = await deploy(c, release(per_key=1))
        assert "held by parked runs" in (await client.status()).problems[-1].summary
        client = await deploy(c, release(fragile, per_key=1))
        await client.get_handle("1").result()
        assert (await client.get_handle("0").describe()).status is fa.RunStatus.TIMED_OUT


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
async def test_limits_and_order_survive_bad_deploys(tmp_path, autojump_clock, seed):
    """Jobs lose their code and get it back, while an operator pauses and terminates some."""
    random = Random(seed)
    limits = {"concurrency": random.randint(1, 3), "per_key": 1}
    limits["rate"] = random.choice((None, fa.Rate(2, per=1)))
    async with cluster(tmp_path, release(fragile, **limits).app, 1, seconds=5000) as c:
        client, paused = c.client(1), set()
        for number in range(16):
            job, key = random.choice((fragile, lasting)), random.choice("abcd")
            await client.start(job.run, key, number, random.choice((0, 3, 8)), queue="q", key=key)
        for _ in range(3):
            client = await deploy(c, release(**limits))
            await (await client.start(lasting.run, "", 0, 0, queue="q")).result(timeout=100)
            parked = [run async for run in client.search("status=parked")]
            aside = [run.workflow_id for run in parked if not run.repair.queued_in]
            if aside and random.random() < 0.3:
                await client.get_handle(aside.pop()).terminate()
            client = await deploy(c, release(fragile, **limits))
            async for run in client.search("status=running"):
                if run.workflow_id in aside and random.random() < 0.4:
                    paused.add(run.workflow_id)
                    await client.get_handle(run.workflow_id).pause()
        async for run in client.search("status=running"):
            if run.workflow_id in paused:
                await client.get_handle(run.workflow_id).resume()
        await trio.sleep(150)
        queue = await client.queues.describe("q")
        assert (queue.waiting, queue.running, await client.search("status=open").count()) == (
            0,
            0,
            0,
        )
    assert PEAKS.pop("all") <= limits["concurrency"]
    assert set(PEAKS.values()) == {1}
    assert sorted(BEGUN, key=lambda each: each[0]) == sorted(BEGUN)
