"""Forks, pauses and delays on three processes, while nodes are killed."""

import pytest
import trio

from tests.processes.mending import Batch

pytestmark = [pytest.mark.processes, pytest.mark.long]

APP = "tests.processes.mending:APP"
RUNS = 300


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
