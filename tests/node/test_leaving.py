"""Nodes that leave their cluster when they stop: all at once, or in a rolling deployment."""

import pytest
import trio

import flowactor as fa
from flowactor.node.leaving import STALLED_SECONDS
from flowactor.placement.state import NodeState
from tests.cluster.harness import cluster

APP = fa.App([])
NAMES = [f"name-{number}" for number in range(8)]

pytestmark = pytest.mark.long


async def restart_with_leave(c):
    await c.stop()
    for member in c.members.values():
        member.leave = True
    await c.start()
    for number, name in enumerate(NAMES):
        await c.client(1).variable(name, int).set(number)
    await trio.sleep(5)


async def assert_nothing_lost(client):
    assert [await client.variable(name, int).get() for name in NAMES] == list(range(len(NAMES)))


@pytest.mark.parametrize("groups", [1, 2])
async def test_all_nodes_leave_at_once(tmp_path, autojump_clock, groups):
    """The last node stays until the others have left, and starts again with all data."""
    async with cluster(tmp_path, APP, 3) as c:
        if groups == 2:
            await c.client(1).cluster.configure(slots_per_move=512)
            await c.client(1).cluster.split(1)
        await restart_with_leave(c)
        nodes = {number: c.node(number) for number in c.running}
        with trio.fail_after(STALLED_SECONDS):
            await c.stop()
        [last] = [number for number, node in nodes.items() if node.gone is not NodeState.LEFT]
        assert "is the last one" in str(nodes[last].leave_error)
        c.members[last].leave = False
        await c.start(last)
        await assert_nothing_lost(c.client(last))
        for _ in range(2):
            await c.join(APP)
        await c.until(lambda: len(c.node(last).group.status.configuration.voters) == 3)


@pytest.mark.parametrize("replace_after", [0, 20])
async def test_leaving_ends_if_the_rest_has_no_majority(tmp_path, autojump_clock, replace_after):
    """One of the two nodes that would stay is down. It is awaited until it is declared dead."""
    async with cluster(tmp_path, APP, 3) as c:
        await c.client(1).cluster.configure(replace_after_seconds=replace_after)
        await restart_with_leave(c)
        c.kill(3)
        node, began = c.node(1), trio.current_time()
        with trio.fail_after(replace_after + 2 * STALLED_SECONDS):
            await c.stop(1)
        assert trio.current_time() - began > replace_after
        assert isinstance(node.leave_error, fa.Unavailable)
        c.members[2].leave = False


async def test_a_node_gives_up_if_nobody_can_take_over(tmp_path, autojump_clock):
    """The only node that would stay is down. The others stop, and leave once it is back."""
    async with cluster(tmp_path, APP, 3) as c:
        await restart_with_leave(c)
        c.kill(3)
        await trio.sleep(5)
        nodes = [c.node(1), c.node(2)]
        with trio.fail_after(3 * STALLED_SECONDS):
            await c.stop(1, 2)
        assert any(isinstance(node.leave_error, fa.Unavailable) for node in nodes)
        for member in c.members.values():
            member.leave = False
        await c.start()
        await c.until(lambda: c.running == [3], "the others have left")
        await assert_nothing_lost(c.client(3))
