"""What users' code does to node processes: it may hang, block and leave threads, and nobody else
notices.
"""

import signal
import time

import pytest
import trio

from flowactor.cli.exit_codes import Exit
from flowactor.limits import DRAIN_SECONDS, EXIT_SECONDS, STOP_SECONDS
from tests.processes.cluster import Cluster
from tests.processes.unruly import (
    Blocks,
    BlocksTheEngine,
    LeavesAThread,
    Quick,
    RefusesToEnd,
    Sleeps,
)
from tests.waiting import until_async

pytestmark = pytest.mark.processes

UNRULY = "tests.processes.unruly:app"
BLOCKED_SECONDS = 3.0
QUICK_SECONDS = 2.0
"""Less than a step blocks, and more than a busy machine needs for a run without steps."""
SLACK_SECONDS = 5.0


@pytest.fixture
def alone(tmp_path, starter):
    """A cluster of one, not started yet."""
    cluster = Cluster(tmp_path, starter, 1)
    yield cluster
    cluster.close()


@pytest.mark.long
async def test_blocking_steps_hold_up_nobody(new_cluster):
    """Async steps that block for seconds run once each, beside each other; other runs of the same
    nodes do not wait for them, and no run changes its owner.
    """
    new_cluster.start(app=UNRULY)
    async with new_cluster.client() as client:
        begun = time.monotonic()
        async with trio.open_nursery() as nursery:
            for number in range(10):
                run = await client.start(Blocks.run, BLOCKED_SECONDS, id=f"blocks-{number}")
                nursery.start_soon(run.result)
            for _ in range(5):
                asked = time.monotonic()
                assert await client.execute(Quick.run) == 1
                assert time.monotonic() - asked < QUICK_SECONDS
                await trio.sleep(BLOCKED_SECONDS / 10)
        assert time.monotonic() - begun < 4 * BLOCKED_SECONDS
        for number in range(10):
            assert len(new_cluster.outside.executions(f"blocks-{number}")) == 1
            history = await client.get_handle(f"blocks-{number}").history()
            assert [event.kind for event in history].count("owner_changed") == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("workflow", "arguments"),
    [(Blocks, [30.0]), (LeavesAThread, []), (RefusesToEnd, []), (Sleeps, [30.0])],
    ids=lambda value: getattr(value, "__name__", ""),
)
async def test_a_node_stops_whatever_its_steps_do(alone, workflow, arguments):
    """SIGTERM ends the process in order, and it waits for them only during its drain."""
    alone.start(app=UNRULY)
    async with alone.client() as client:
        await client.start(workflow.run, *arguments, id="unruly")
        await until_async(lambda: alone.outside.executions("unruly"))
    node = alone.nodes[1]
    node.send(15)
    assert node.wait_end(DRAIN_SECONDS + SLACK_SECONDS) == Exit.OK
    assert "Traceback" not in node.log_text()


@pytest.mark.long
async def test_a_blocked_node_ends_by_force(alone):
    """A handler of a signal that blocks the node cannot keep the process."""
    alone.nodes[1].options = ["--drain", "0", *alone.nodes[1].options]
    alone.start(app=UNRULY)
    async with alone.client() as client:
        with trio.move_on_after(1):
            await client.start(BlocksTheEngine.run)
        await until_async((alone.outside.folder / "gate blocked").exists)
        node = alone.nodes[1]
        node.send(15)
        with trio.CancelScope(shield=True):
            code = await trio.to_thread.run_sync(node.wait_end, STOP_SECONDS + SLACK_SECONDS)
    assert code == Exit.NODE_FAILED
    assert "the node did not stop within 10 s of a signal" in node.log_text()


@pytest.mark.long
async def test_a_drained_node_lets_its_steps_finish(alone):
    """The step that runs ends and is recorded, so nobody executes it again; then the node stops at
    once. A copy of the signal, as ``uv run`` forwards it, does not end the wait.
    """
    node = alone.nodes[1]
    alone.start(app=UNRULY)
    async with alone.client() as client:
        await client.start(Sleeps.run, 2.0, id="drained")
        await until_async(lambda: alone.outside.executions("drained"))
    node.send(signal.SIGINT)
    await trio.sleep(0.2)
    node.send(signal.SIGINT)
    assert node.wait_end(2 + EXIT_SECONDS + SLACK_SECONDS) == 0
    alone.start()
    async with alone.client() as client:
        assert await client.get_handle("drained").result() == "slept"
    assert len(alone.outside.executions("drained")) == 1
