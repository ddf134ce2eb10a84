"""An operator holds the cluster at its level during an upgrade, and releases it later."""

import pytest
import trio

import flowactor as fa
from flowactor.cli.cluster_tables import print_cluster
from flowactor.cli.output import Output
from flowactor.client.views import cluster as cluster_views
from flowactor.limits import LEVEL
from tests.cluster.harness import cluster

OLD = LEVEL - 1
APP = fa.App([])


async def install(c, level, *numbers):
    for number in numbers:
        await c.stop(number)
        c.members[number].level = level
        await c.start(number)
        assert c.members[number].failure is None
        await trio.sleep(1)


async def levels(c):
    """The level, the supported level and the hold. All groups must have the cluster's level."""
    await trio.sleep(1)
    view = cluster_views.cluster(await c.client(c.running[0]).cluster.view())
    groups = [group for number in c.running for group in c.node(number).groups.values()]
    assert {group.machine.level for group in groups} == {view["level"]}
    return view["level"], view["level_supported"], view["level_held"]


@pytest.mark.long
async def test_a_held_cluster_can_go_back_and_rises_when_released(tmp_path, autojump_clock, capsys):
    """The hold is set before the first node is upgraded."""
    async with cluster(tmp_path, APP, 3, level=OLD) as c:
        assert await c.client(1).cluster.hold_level()
        assert not await c.client(2).cluster.hold_level()
        await install(c, LEVEL, 1, 2, 3)
        assert await levels(c) == (OLD, LEVEL, True)
        print_cluster(Output(False), await c.client(1).cluster.view())
        assert f"held at level {OLD}, all nodes support level {LEVEL}" in capsys.readouterr().out
        await install(c, OLD, 2)
        assert await levels(c) == (OLD, OLD, True)
        await install(c, LEVEL, 2)
        assert await c.client(3).cluster.release_level()
        assert await levels(c) == (LEVEL, LEVEL, False)


@pytest.mark.long
async def test_the_hold_outlives_the_groups_that_stored_it(tmp_path, autojump_clock):
    """The only group is replaced by a new one."""
    async with cluster(tmp_path, APP, 1, level=OLD) as c:
        await c.client(1).cluster.hold_level()
        await install(c, LEVEL, 1)
        await c.client(1).cluster.configure(slots_per_move=1024)
        await c.client(1).cluster.create([1])
        await c.client(1).cluster.drain(1)
        await c.until(lambda: 1 not in c.node(1).controller.topology.groups)
        await install(c, LEVEL, 1)
        assert await levels(c) == (OLD, LEVEL, True)
        await c.client(1).cluster.release_level()
        assert await levels(c) == (LEVEL, LEVEL, False)


async def test_a_hold_that_is_only_in_the_log_counts(tmp_path, autojump_clock):
    """The node is killed before the hold reaches its state file, and comes back upgraded."""
    async with cluster(tmp_path, APP, 1, level=OLD) as c:
        await trio.sleep(3)
        await c.client(1).cluster.configure(balanced=0)  # the next flush is now a while away
        await trio.sleep(0.2)
        await c.client(1).cluster.hold_level()
        c.kill(1)
        await c.dead(1)
        c.members[1].level = LEVEL
        await c.start(1)
        assert await levels(c) == (OLD, LEVEL, True)
