"""Forks, pauses, delays and the policies of starts on three processes, while nodes are killed."""

import pytest
import trio

import flowactor as fa
from tests.processes.mending import Basket, Batch

pytestmark = [pytest.mark.processes, pytest.mark.long]

APP = "tests.processes.mending:APP"
RUNS = 1000


async def test_many_forks_survive_kill_9(new_cluster, tmp_path):
    """The client leaves, and the owner of the operation dies. No step that was kept runs again."""
    cluster, folder = new_cluster, str(tmp_path)
    cluster.start(app=APP)
    await cluster.settle()
    async with cluster.client() as client:

        async def fail(first):
            for number in range(first, RUNS, 100):
                await (await client.start(Batch.run, folder, id=f"b{number}")).wait(60)

        async with trio.open_nursery() as nursery:
            for first in range(100):
                nursery.start_soon(fail, first)
        await (await client.start(Batch.run, folder, id="held", delay=5)).pause()
        (tmp_path / "mended").touch()
        before = (tmp_path / "early").read_text()
        begun = await client.select().begin("fork")
    async with cluster.client() as client:
        operation = client.get_bulk(begun.id)
        with trio.fail_after(60):
            while not (await operation.report()).done:  # noqa: ASYNC110  # another process
                await trio.sleep(0.02)
        view = await operation.run.describe()
        cluster.nodes[view.owner].kill()
        assert view.status.is_open
        with cluster.awaiting("all forks", 100):
            report = await operation.wait()
        assert (report.total, report.changed) == (RUNS, RUNS)
        for number in range(RUNS):
            await client.get_handle(f"b{number}").result(60)
        assert (tmp_path / "early").read_text() == before
        assert await client.select(paused=True).resume() == 1
        await client.get_handle("held").result(30)


async def test_starts_keep_their_policies_through_kill_9(new_cluster):
    """Ten callers for each policy use one id. The leader dies with their requests under way, and
    it is the node to which they are connected.
    """
    cluster, rounds = new_cluster, range(5)
    cluster.start(app=APP)
    leader = await cluster.settle()
    answers = {"attach": [], "refuse": [], "replace": [], "retry": []}
    async with cluster.client(leader, *(n for n in cluster.nodes if n != leader)) as client:
        for turn in rounds:
            await (await client.start(Basket.run, id=f"retry-{turn}")).terminate()

        async def start(policy, turn):
            running, closed = ("attach" if policy == "retry" else policy), policy
            try:
                run = await client.start(
                    Basket.run, id=f"{policy}-{turn}", if_running=running, if_closed=closed
                )
            except fa.AlreadyExists:
                return
            answers[policy].append(run.run_id)
            if policy == "replace" and len(answers[policy]) == 11:
                cluster.nodes[leader].kill()

        async def put(item, turn):
            basket = client.get_handle(f"signal-{turn}")
            await basket.signal(Basket.put, item, start=fa.call(Basket.run))

        for turn in rounds:
            async with trio.open_nursery() as nursery:
                for item in range(50):
                    nursery.start_soon(put, item, turn)
                    for policy in answers if item % 5 == 0 else ():
                        nursery.start_soon(start, policy, turn)

        found = {}
        for policy, run_ids in answers.items():
            runs = {run.run_id: run.status async for run in client.select(id_prefix=policy)}
            assert runs.keys() >= set(run_ids)
            assert sum(status.is_open for status in runs.values()) == len(rounds)
            found[policy] = (len(run_ids), len(set(run_ids)), len(runs))
        assert found == {  # answers, different runs among them, runs in the cluster
            "attach": (50, 5, 5),
            "refuse": (5, 5, 5),
            "replace": (50, 50, 50),
            "retry": (50, 5, 10),
        }
        assert await client.select(id_prefix="signal").count() == len(rounds)
        for turn in rounds:
            items = await client.get_handle(f"signal-{turn}").query(Basket.content)
            assert sorted(items) == list(range(50))
