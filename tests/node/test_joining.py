"""A node that joins a cluster does no harm until it can do its part."""

from contextlib import asynccontextmanager

import trio

import flowactor as fa
from flowactor.placement.state import NodeState
from tests.cluster.harness import Member, cluster

APP = fa.App([])


async def test_a_node_votes_only_once_all_members_reach_it(tmp_path, autojump_clock):
    """Its seed reaches it and is the leader, but a firewall keeps out the other member."""
    async with cluster(tmp_path, APP, 1) as c:
        await c.join(APP)
        await c.until(lambda: len(c.node(1).group.status.configuration.voters) == 2)
        c.wires.cut(["memory:2"], ["memory:3"], silent=False)
        await c.join(APP)
        await trio.sleep(10)
        assert c.node(1).controller.topology.nodes[3].state is NodeState.JOINING
        assert len(c.node(1).group.status.configuration.voters) == 2
        c.heal()
        await c.until(lambda: len(c.node(1).group.status.configuration.voters) == 3)


async def test_a_start_that_fails_leaves_no_trace(tmp_path, autojump_clock):
    """The cluster and the disk stay as they were if the seed is down or the lifespan fails."""

    @asynccontextmanager
    async def lifespan():
        raise fa.ConfigurationError("no database")
        yield

    async with cluster(tmp_path, APP, 1) as c:
        for app, seed in ((APP, "memory:9"), (fa.App([], lifespan=lifespan), "memory:1")):
            member = c.members[2] = Member(2, app, tmp_path, seed=seed)
            await c.start(2)
            assert c.members.pop(2).failure
            assert not member.data.exists()
        assert list(c.node(1).controller.topology.nodes) == [1]
