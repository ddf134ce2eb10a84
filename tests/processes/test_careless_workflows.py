"""Code of workflows that misbehaves in node processes."""

import time

import pytest

from flowactor.cli.exit_codes import Exit
from flowactor.limits import EXIT_SECONDS
from flowactor.machine.replies import RunStatus
from tests.cluster.user_code.careless import BLOCKED_SECONDS, Careless, Quick
from tests.processes.cluster import Cluster, assert_not_taken_over
from tests.processes.outside import moment

pytestmark = pytest.mark.processes
LONG = pytest.mark.long

CARELESS = "tests.cluster.user_code.careless:app"
SOON_SECONDS = 3.0
"""Less than the code blocks, and more than a busy machine needs for a run."""


@pytest.mark.long
async def test_no_node_is_held_up(new_cluster):
    """Blocking and looping code, on its owner and on all that follow, delays only its own run. No
    run loses its owner, and endless code can be terminated.
    """
    new_cluster.start(app=CARELESS)
    async with new_cluster.clients() as clients:
        blocking = [await client.start(Careless.run, "blocks") for client in clients]
        looping = await clients[0].start(Careless.run, "loops")
        for client in clients * 2:
            begun = time.monotonic()
            assert await client.execute(Quick.run) == 2
            assert time.monotonic() - begun < SOON_SECONDS
        await looping.terminate("enough")
        for run in blocking:
            await run.signal(Careless.go_on, "at once")
            assert await run.result() == "done"
        for run in (*blocking, looping):
            await assert_not_taken_over(run)
        assert (await looping.describe()).status is RunStatus.TERMINATED


@pytest.mark.long
async def test_engine_touches_no_object_of_users(new_cluster):
    """Payloads are created, compared, hashed and freed only in threads for users' code."""
    new_cluster.start(app=CARELESS)
    empty = '{"words": []}'
    async with new_cluster.client() as client:
        # As JSON, so that this process needs no objects.
        await client.start_json("Watched", f"[{empty}, 3]", id="long")
        run = client.get_handle("long")
        with new_cluster.awaiting("the steps"):
            while await run.query_json("look", '{"words": ["0", "1", "2"]}') == {"words": ["none"]}:
                await moment(0.05)
        await run.signal_json("add", empty)
        await run.wait()
        for number in range(30):  # some of these end while the engine has the computed function
            await client.start_json("Watched", f"[{empty}, {number % 2}]", id=str(number))
            await client.get_handle(str(number)).terminate("enough")
    threads = (new_cluster.outside.folder / "threads").read_text().split("\n")
    assert {name.rstrip("0123456789") for name in threads if name} == {
        "flowactor steps ",
        "flowactor workflows ",
    }


@pytest.mark.long
@pytest.mark.parametrize("how", [pytest.param("blocks", marks=LONG), "loops", "resists"])
async def test_a_node_stops_whatever_its_workflows_do(tmp_path, starter, how):
    """SIGTERM ends the process in order, and it does not wait for their code. The next process
    serves at once, although it has the same run.
    """
    cluster = Cluster(tmp_path, starter, 1)
    try:
        cluster.start(app=CARELESS)
        async with cluster.client() as client:
            await client.start(Careless.run, how, id="careless")
            assert await client.execute(Quick.run) == 2
        cluster.nodes[1].send(15)
        assert cluster.nodes[1].wait_end(EXIT_SECONDS + BLOCKED_SECONDS) == Exit.OK
        assert "Traceback" not in cluster.nodes[1].log_text()
        cluster.start()
        async with cluster.client() as client:
            assert await client.execute(Quick.run) == 2
            await client.get_handle("careless").terminate("enough")
    finally:
        cluster.close()
