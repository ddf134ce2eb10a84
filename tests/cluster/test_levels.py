"""Nodes of an old and a new release in one cluster: a group uses new features once all its nodes
support them.
"""

from importlib.metadata import version

import pytest
import trio

import flowactor as fa
from flowactor.errors import StorageRefused
from flowactor.limits import LEVEL, OLDEST_LEVEL
from flowactor.machine.events import RunStarted
from flowactor.machine.history import Arrived
from flowactor.observability.events import LevelNotRaised, LinkUp
from tests.cluster.harness import OUTSIDE, Cluster, cluster
from tests.cluster.runs.collecting import Collect

APP = fa.App([Collect])


def levels(c):
    return {c.node(number).group.machine.level for number in c.running}


@pytest.mark.long
async def test_rolling_upgrade(tmp_path, autojump_clock):
    """While one node is old, the group keeps its level. An open run is not affected."""
    OUTSIDE.reset()
    async with cluster(tmp_path, APP, level=OLDEST_LEVEL) as c:
        run = await c.client(1).start(Collect.run, 3)
        for number in (1, 2, 3):
            await trio.sleep(20)  # long enough for the groups to go quiet
            assert levels(c) == {OLDEST_LEVEL}
            await c.stop(number)
            c.members[number].level = LEVEL
            await c.start(number)
            await c.settle()
            await c.client(number).get_handle(run.id).signal("give", number)
        await c.until(lambda: levels(c) == {LEVEL}, "all nodes use the new level")
        assert await c.client(1).get_handle(run.id).result() == [1, 2, 3]
        await c.converge()


@pytest.mark.long
async def test_level_rises_when_the_last_old_node_is_removed(tmp_path, autojump_clock):
    """The level rises without a restart of the other nodes."""
    async with cluster(tmp_path, APP, level=OLDEST_LEVEL) as c:
        for number in (1, 2):
            await c.stop(number)
            c.members[number].level = LEVEL
            await c.start(number)
            await c.settle()
        await c.stop(3)
        await trio.sleep(20)
        assert levels(c) == {OLDEST_LEVEL}
        await c.client(1).cluster.remove(3)
        await c.until(lambda: levels(c) == {LEVEL}, "the other nodes use the new level")
        await c.converge()


async def test_downgraded_node_is_refused(tmp_path, autojump_clock):
    """It would interpret the log differently from the others. The error names the version to
    install.
    """
    async with cluster(tmp_path, APP) as c:
        await c.until(lambda: levels(c) == {LEVEL}, "all nodes use the new level")
        await c.stop(3)
        c.members[3].level = OLDEST_LEVEL
        await c.start(3)
        failure = c.members[3].failure
        assert isinstance(failure, StorageRefused)
        assert f"flowactor {version('flowactor')} or newer" in str(failure)


@pytest.mark.long
async def test_the_first_runs_of_a_new_cluster_have_its_level(tmp_path, autojump_clock):
    """Clients ask before the last founder is up. A run keeps the level at which it starts, so it
    starts once all founders have told which levels they know.
    """
    levels = []

    async def start_run(number: int) -> None:
        run = await c.client(number).start(Collect.run, 3)
        arrived = (await run.export()).rows[1]
        assert isinstance(arrived, Arrived)
        assert isinstance(arrived.event, RunStarted)
        levels.append(arrived.event.level)

    async with trio.open_nursery() as nursery:
        c = Cluster(nursery, tmp_path, APP, 3)
        async with trio.open_nursery() as clients:
            for number in (1, 2, 3):
                await c.start(number)
                clients.start_soon(start_run, number)
        assert levels == [LEVEL] * 3
        assert not c.seen(LevelNotRaised)
        await c.stop()


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_slow_founder_does_not_keep_the_level_down(tmp_path, autojump_clock, restarts):
    """It is cut off right after the founders have met. The others remember its level."""
    async with trio.open_nursery() as nursery:
        c = Cluster(nursery, tmp_path, APP, 3)
        await c.start(1, 2, 3)
        await c.until(lambda: len(c.seen(LinkUp)) == 6, "the founders have met")
        assert not c.node(1).controller.topology.nodes
        if restarts:
            c.kill(1, 2, 3)
            await c.dead(1, 2, 3)
            await c.start(1, 2)
        else:
            c.isolate(3)
        run = await c.client(1).start(Collect.run, 3)
        assert (await run.export()).rows[1].event.level == LEVEL
        assert not c.seen(LevelNotRaised)
        await c.stop()
