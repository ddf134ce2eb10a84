"""Runs in endless loops, on three nodes in processes of their own."""

import pytest

import flowactor as fa
from tests.processes.flows import Concat, Polls

pytestmark = pytest.mark.processes


@pytest.mark.long
async def test_endless_loops_do_not_stop_the_cluster(cluster):
    """Several runs loop at once, and others are served meanwhile. A signal still ends the loop, and
    the runs that get none fail with file and line.
    """
    async with cluster.client() as client:
        calm = await client.start(Polls.run, id="polls-calm")
        await calm.signal(Polls.finish)
        loops = [await client.start(Polls.run, id=f"polls-{number}") for number in range(4)]
        with cluster.awaiting("a run beside the loops"):
            assert await client.execute(Concat.run, "served", "!") == "served!"
        with cluster.awaiting("the end of the loops", 60):
            assert await calm.result() == "done"
            for run in loops:
                with pytest.raises(fa.WorkflowFailed, match=r"flows\.py:\d+ is in an endless loop"):
                    await run.result()
    cluster.nodes[1].kill()
    cluster.start(1)
    await cluster.settle()
    async with cluster.client(1) as client:
        with cluster.awaiting("a run after the restart"):
            assert await client.execute(Concat.run, "again", "!") == "again!"
