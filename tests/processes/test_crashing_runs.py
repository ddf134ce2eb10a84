"""Runs whose code kills the node process: each is parked after three dead processes, and nobody
else is.
"""

from contextlib import asynccontextmanager

import pytest
import trio

import flowactor as fa
from flowactor.identity import TASK_TYPE
from tests.processes.cluster import Cluster
from tests.processes.killers import (
    Blocks,
    Exits,
    ExitsInAThread,
    ExitsItself,
    ExitsLate,
    ExitsOnceDeployed,
    Ponders,
    Waits,
)

pytestmark = pytest.mark.processes

KILLERS = "tests.processes.killers:app"
INNOCENT_SECONDS = 1.0
PATIENCE_SECONDS = 60.0


@pytest.fixture
def alone(tmp_path, starter):
    """A cluster of one, not started yet."""
    cluster = Cluster(tmp_path, starter, 1)
    yield cluster
    cluster.close()


@asynccontextmanager
async def supervised(cluster):
    """Restart each node process that ends, and count them."""
    deaths = dict.fromkeys(cluster.nodes, 0)

    async def supervise(number, node) -> None:
        while True:
            while node.is_alive:  # noqa: ASYNC110  # another process wakes nobody
                await trio.sleep(0.01)
            deaths[number] += 1
            node.spawn()

    async with trio.open_nursery() as nursery:
        for number, node in cluster.nodes.items():
            nursery.start_soon(supervise, number, node)
        yield deaths
        nursery.cancel_scope.cancel()


async def parked(client, workflow_id: str) -> str:
    """Wait until the run is parked. Return the reason."""
    with trio.fail_after(PATIENCE_SECONDS):
        while True:
            run = await client.get_handle(workflow_id).describe()
            if run.status.value == "parked":
                return run.reason
            await trio.sleep(0.05)


@pytest.mark.long
@pytest.mark.parametrize(
    ("killer", "code", "deaths_max"),
    [
        (Exits, "step exits", 3),
        pytest.param(ExitsInAThread, "step exits_in_a_thread", 3, marks=pytest.mark.long),
        (ExitsItself, "its workflow code", 3),
        pytest.param(ExitsLate, "step exits_late", 3, marks=pytest.mark.long),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
async def test_a_run_that_kills_its_process_is_parked(alone, killer, code, deaths_max):
    """Innocent runs beside it end as usual. Once it is parked, the node serves."""
    alone.start(app=KILLERS)
    async with supervised(alone) as deaths, alone.client() as client:
        innocents = [
            await client.start(workflow.run, INNOCENT_SECONDS, id=f"{workflow.__name__}-{number}")
            for workflow in (Waits, Blocks)
            for number in range(4)
        ]
        await client.start(killer.run, id="killer")
        assert code in await parked(client, "killer")
        assert deaths[1] == deaths_max
        log = alone.nodes[1].log_text().splitlines()
        [*_, last] = (line for line in log if "suspected" in line.lower() and '"killer"' in line)
        assert "tests/processes/killers.py, line " in last
        with trio.fail_after(PATIENCE_SECONDS):
            for run in innocents:
                assert await run.result() in ("waited", "blocked")
        alone.nodes[1].kill()
        assert await client.execute(Waits.run, 0.0) == "waited"
        assert deaths[1] == deaths_max + 1


@pytest.mark.long
async def test_code_that_kills_whoever_replays_it(alone):
    """It runs nowhere until somebody resumes it, also not to answer queries."""
    alone.start(app=KILLERS)
    async with alone.client() as client:
        run = await client.start(ExitsOnceDeployed.run, id="killer")
        assert await run.query(ExitsOnceDeployed.is_well)
        alone.outside.open("deployed")
        alone.nodes[1].kill()
        async with supervised(alone) as deaths:
            assert "workflow code" in await parked(client, "killer")
            assert deaths[1] == 4
            with pytest.raises(fa.Unavailable, match="died one after another"):
                await run.query(ExitsOnceDeployed.is_well)
            assert await client.execute(Waits.run, 0.0) == "waited"
            assert deaths[1] == 4
        (alone.outside.folder / "gate deployed").unlink()
        await run.resume()
        assert await run.query(ExitsOnceDeployed.is_well)


@pytest.mark.long
async def test_a_killer_whose_start_is_only_in_the_log(alone, tmp_path):
    """Each process applies the start again, as none lives long enough to write its state."""
    alone.start(app=KILLERS)
    async with alone.client() as client:
        run = await client.start(ExitsOnceDeployed.run, id="killer")
        assert await run.query(ExitsOnceDeployed.is_well)
        await trio.sleep(0.2)
        await client.variable("later", int).set(1)  # the log now tells that the run is committed
        alone.outside.open("deployed")
        alone.nodes[1].kill()
        for file in (tmp_path / "data-1").glob("state-1.db*"):
            file.unlink()
        async with supervised(alone) as deaths:
            assert "workflow code" in await parked(client, "killer")
            assert deaths[1] == 4


@pytest.mark.long
async def test_several_killers_at_once(alone):
    """Each of them is found. A thread that kills the process may do so while another killer's code
    runs, which is then blamed. So there may be a few more deaths than three for each.
    """
    alone.start(app=KILLERS)
    async with supervised(alone) as deaths, alone.client() as client:
        innocents = [
            await client.start(workflow.run, INNOCENT_SECONDS, id=workflow.__name__)
            for workflow in (Waits, Blocks)
        ]
        killers = (Exits, ExitsInAThread, ExitsItself)
        for killer in killers:
            await client.start(killer.run, id=killer.__name__)
        for killer in killers:
            await parked(client, killer.__name__)
        with trio.fail_after(PATIENCE_SECONDS):
            for run in innocents:
                await run.result()
        assert deaths[1] <= 4 * len(killers)


@pytest.mark.long
async def test_a_thread_that_kills_during_a_long_replay(alone):
    """The code that happens to run at each restart is not parked in its place."""
    alone.start(app=KILLERS)
    async with supervised(alone) as deaths, alone.client() as client:
        innocent = await client.start(Ponders.run, id="innocent")
        await client.start(ExitsInAThread.run, id="killer")
        assert "step exits_in_a_thread" in await parked(client, "killer")
        assert (await innocent.describe()).status is fa.RunStatus.RUNNING
        assert deaths[1] <= 5


@pytest.mark.long
async def test_a_killer_among_three_nodes(new_cluster):
    """Its deaths count wherever they happen. Nodes that are down report theirs when they return, so
    the run may get a few more chances until then.
    """
    new_cluster.start(app=KILLERS)
    async with supervised(new_cluster) as deaths, new_cluster.client() as client:
        innocent = await client.start(Waits.run, INNOCENT_SECONDS, id="innocent")
        await client.start(Exits.run, id="killer")
        assert "step exits" in await parked(client, "killer")
        with trio.fail_after(PATIENCE_SECONDS):
            assert await innocent.result() == "waited"
        assert 3 <= sum(deaths.values()) <= 6


@pytest.mark.long
async def test_kills_from_outside_park_nobody(alone):
    """A step that waits while its node is killed three times is no suspect."""
    alone.start(app=KILLERS)
    async with alone.client() as client:
        run = await client.start(Waits.run, 2 * INNOCENT_SECONDS, id="innocent")
        for attempt in range(1, 4):
            with trio.fail_after(PATIENCE_SECONDS):
                while True:
                    if [step.attempt for step in (await run.describe()).steps] == [attempt]:
                        break
                    await trio.sleep(0.01)
            alone.nodes[1].kill()
            alone.start()
        with trio.fail_after(PATIENCE_SECONDS):
            assert await run.result() == "waited"


@pytest.mark.long
async def test_the_reports_about_a_task_name_the_task(alone):
    """All tasks share a step and its line, so these would not tell which task has crashed."""
    alone.start(app=KILLERS)
    async with supervised(alone), alone.client() as client:
        await client.start(TASK_TYPE, id="killer", attributes={"task": "shop.resize"})
        assert "ran the task shop.resize. " in await parked(client, "killer")
        log = alone.nodes[1].log_text().splitlines()
    reports = [line for line in log if "suspected" in line.lower()]
    assert reports
    assert all("shop.resize" in line and "killers.py" not in line for line in reports)
