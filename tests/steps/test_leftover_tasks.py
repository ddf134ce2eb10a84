"""Tasks that an asyncio step starts and does not wait for."""

import asyncio
import threading

import pytest

import flowactor as fa

TASKS = []
CANCELLED = threading.Event()


async def in_background() -> None:
    try:
        await asyncio.Future()
    except asyncio.CancelledError:
        CANCELLED.set()
        raise


@fa.step(loop="asyncio")
async def leave_a_task() -> None:
    TASKS.append(asyncio.create_task(in_background()))


@pytest.mark.long
def test_a_stopping_node_cancels_leftover_tasks(tmp_path):
    """Their cleanup runs while their event loop is still open."""
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([leave_a_task]), config) as node:
        node.client.execute(leave_a_task.run)
    assert CANCELLED.wait(30)
