"""A queue, a debounce and a schedule on three processes, while nodes are killed."""

import time
from pathlib import Path

import pytest
import trio

import flowactor as fa
from simulations.queues import Door, Guest
from tests.features.queues.jobs import Echo, Report

pytestmark = [pytest.mark.processes, pytest.mark.long]

beat = fa.Schedule("s", fa.call(Report.run), every=1, overlap="allow_all")
app = fa.App(
    [Door, Echo, Guest, Report], queues=[fa.Queue("q", concurrency=3, per_key=1)], schedules=[beat]
)


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01))
def push(path: str) -> None:
    """Notes when it began, and fails once."""
    with Path(path).open("a") as file:
        file.write(f"{time.time()}\n")
    time.sleep(0.2)
    if fa.step_info().attempt == 1:
        raise ConnectionError("try again")


@fa.workflow
async def sync(folder: str, tenant: str, rows: int) -> None:
    queued = push.options(queue="crm", key=tenant)
    await fa.gather(*(queued(f"{folder}/{tenant}") for _ in range(rows)))


crm_app = fa.App([sync], queues=[fa.Queue("crm", rate_per_key=fa.Rate(2, per=1))])
CRM_APP = "tests.processes.test_queues:crm_app"
APP = "tests.processes.test_queues:app"


async def test_limits_and_times_hold_under_kill_9(new_cluster):
    """Each node is killed once. No slot is lost, and each second has one run. So have
    all calls of a debounce.
    """
    cluster = new_cluster
    cluster.start(app=APP)
    await cluster.settle()
    async with cluster.client() as client:
        runs = [await client.start(Guest.run, "d", key, queue="q", key=key) for key in "abcd" * 7]
        typed = []
        with cluster.awaiting("all results", 100):
            for number in sorted(cluster.nodes):
                await trio.sleep(0.5)
                typed.append(await client.debounce(Echo.run, "early", id="x", quiet=600))
                cluster.nodes[number].kill()
                await trio.sleep(1)
                cluster.start(number, app=APP)
                await cluster.leader()
            typed.append(await client.debounce(Echo.run, "last", id="x", quiet=0))
            assert [(await run.result())[0] for run in typed] == ["last"] * 4
            met = [await run.result() for run in runs]
        assert all(len(set(inside)) == len(inside) for inside in met)
        assert max(map(len, met)) == 3
        assert await client.select(type=Echo).count() == 1
        queue = await client.queues.describe("q")
        assert (queue.waiting, queue.running) == (0, 0)
        await client.schedules.pause(beat)
        view = await client.schedules.describe(beat)
        assert (view.missed, view.skipped, view.refused) == (0, 0, 0)
        assert (view.recent[-1].time - view.recent[0].time).seconds == len(view.recent) - 1 > 3
        assert await client.select(type=Report).count() == view.started


async def test_no_key_exceeds_its_rate_under_kill_9(new_cluster, tmp_path):
    """Each node is killed once. Retries and attempts that are cut off count too."""
    cluster, rates = new_cluster, {"free": 2, "trial": 2, "pro": 6}
    cluster.start(app=CRM_APP)
    await cluster.settle()
    async with cluster.client() as client:
        await client.queues.change("crm", key="pro", rate_per_key=fa.Rate(6, per=1))
        runs = [
            await client.start(sync.run, str(tmp_path), tenant, rate)
            for tenant, rate in [*rates.items()] * 3
        ]
        with cluster.awaiting("all results", 100):
            for number in sorted(cluster.nodes):
                await trio.sleep(1)
                cluster.nodes[number].kill()
                await trio.sleep(1)
                cluster.start(number, app=CRM_APP)
                await cluster.leader()
            for run in runs:
                await run.result()
    for tenant, rate in rates.items():
        began = sorted(map(float, (tmp_path / tenant).read_text().split()))
        assert len(began) > 3 * rate
        assert min(late - early for early, late in zip(began, began[rate:], strict=False)) > 1
