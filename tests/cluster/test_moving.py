"""Slots move between groups while their runs and variables are in use."""

from collections import Counter

import pytest
import trio

from flowactor.errors import AlreadyClosed, NotFound
from flowactor.identity import slot_of
from flowactor.limits import TICK_SECONDS
from flowactor.placement.operations import (
    ChangeSettings,
    CreateGroup,
    DrainGroup,
    MoveSlots,
    RemoveNode,
)
from tests.cluster.harness import cluster
from tests.cluster.moving import APP, BODIES, Counts, topology, two_groups


@pytest.fixture(autouse=True)
def bodies():
    BODIES.clear()


@pytest.mark.long
async def test_runs_move_while_they_run(tmp_path, autojump_clock):
    """Half of all runs move to another group during steps, sleeps and signals. Each returns the
    right result, counts each signal once, and records no step twice. A list over both groups has
    each run once.
    """
    async with cluster(tmp_path, APP) as c:
        names = [f"run-{number}" for number in range(20)]
        runs = [
            await c.client(1 + number % 3).start(Counts.run, 40, name, id=name)
            for number, name in enumerate(names)
        ]

        async def tell(run):
            for _ in range(5):
                await run.signal(Counts.tell, 100)
                await trio.sleep(0.3)

        async with trio.open_nursery() as nursery:
            for run in runs:
                nursery.start_soon(tell, run)
            await two_groups(c)
        assert {await run.result() for run in runs} == {541}
        homes = {topology(c).slots[slot_of(name)] for name in names}
        assert homes == {1, 2}
        page = await c.client(2).list(limit=100)
        assert (page.total, len(page.runs)) == (20, 20)
        for run in runs:
            events = await run.history()
            completed = [event for event in events if event.kind == "step_completed"]
            assert len(completed) == 41


@pytest.mark.long
async def test_variables_and_closed_runs_move(tmp_path, autojump_clock):
    """All nodes find closed runs and variables after the move. Signals to a closed run are refused
    everywhere.
    """
    async with cluster(tmp_path, APP) as c:
        for number in range(20):
            await c.client(1).variable(f"v{number}", int).set(number)
        runs = [await c.client(1).start(Counts.run, 1, "-", id=f"run-{n}") for n in range(10)]
        for run in runs:
            await run.result()
        await two_groups(c)
        for number in range(20):
            variable = c.client(2).variable(f"v{number}", int)
            assert await variable.get() == number
            await variable.set(number + 1)
            assert await c.client(3).variable(f"v{number}", int).get() == number + 1
        for number in range(10):
            run = c.client(3).get_handle(f"run-{number}")
            assert await run.result() == 2
            with pytest.raises(AlreadyClosed):
                await run.signal(Counts.tell, 1)
        with pytest.raises(NotFound):
            await c.client(2).get_handle("nobody").result()


@pytest.mark.long
async def test_drained_group_ends_when_its_runs_have_moved(tmp_path, autojump_clock):
    """The runs continue in the other group."""
    async with cluster(tmp_path, APP) as c:
        await two_groups(c)
        runs = [await c.client(1).start(Counts.run, 2, "-", id=f"run-{n}") for n in range(10)]
        await c.client(1).manage(DrainGroup(1))
        await c.until(lambda: 1 not in topology(c).groups, "group 1 has ended")
        await c.until(lambda: all(1 not in c.node(n)._replicas.groups for n in c.running))
        assert set(topology(c).slots) == {2}
        assert {await run.result() for run in runs} == {3}
        assert await c.client(3).execute(Counts.run, 1, "new") == 2


@pytest.mark.long
async def test_move_survives_leader_failures(tmp_path, autojump_clock):
    """The leader is killed three times while slots move. Other nodes complete the moves, and
    nothing is lost.
    """
    async with cluster(tmp_path, APP) as c:
        runs = [await c.client(1).start(Counts.run, 30, "-", id=f"run-{n}") for n in range(10)]
        await c.client(1).manage(ChangeSettings((("slots_per_move", 4),)))
        await c.client(1).manage(CreateGroup((1, 2, 3)))
        for _ in range(3):
            await c.until(lambda: topology(c).moves, "slots move")
            victim = c.leader() or c.running[0]
            c.kill(victim)
            await c.dead(victim)
            await trio.sleep(2)
            await c.start(victim)
            await c.settle()
        await c.until(
            lambda: Counter(topology(c).slots) == {1: 512, 2: 512} and not topology(c).moves
        )
        handles = [c.client(2).get_handle(run.id) for run in runs]
        assert {await handle.result() for handle in handles} == {31}


@pytest.mark.long
async def test_slot_can_be_moved_by_hand(tmp_path, autojump_clock):
    """An operator moves the slot of a run. Signals and queries in the meantime are answered."""
    async with cluster(tmp_path, APP) as c:
        await two_groups(c)
        run = await c.client(1).start(Counts.run, 5, "-", id="mine")
        slot = slot_of("mine")
        source = topology(c).slots[slot]
        await c.client(1).manage(MoveSlots((slot,), 3 - source))
        await run.signal(Counts.tell, 10)
        assert await run.query(Counts.told) == 10
        assert await run.result() == 16


@pytest.mark.long
async def test_removed_node_loses_no_runs(tmp_path, autojump_clock):
    """A node is removed while its runs are active. Other nodes own them at once, the removed node
    stops with the reason, and the other two continue.
    """
    async with cluster(tmp_path, APP) as c:
        runs = [await c.client(2).start(Counts.run, 20, "-", id=f"run-{n}") for n in range(6)]
        await c.client(1).manage(RemoveNode(2))
        await c.until(lambda: 2 not in c.running, "it has ended")
        assert "taken out of the cluster" in str(c.members[2].failure)
        handles = [c.client(1).get_handle(run.id) for run in runs]
        assert {await handle.result() for handle in handles} == {21}
        assert await c.client(3).execute(Counts.run, 1, "new") == 2


@pytest.mark.long
async def test_move_does_not_wait_for_ticks(tmp_path, autojump_clock):
    """Each stage of a move begins as soon as the last one is complete, so slots are frozen only for
    moments. Ten moves with eight stages each take less than ten ticks.
    """
    async with cluster(tmp_path, APP) as c:
        await two_groups(c)
        begun = trio.current_time()
        for slot in range(10):
            await c.client(1).manage(MoveSlots((slot,), 3 - topology(c).slots[slot]))
            await c.until(lambda: not topology(c).moves, "the move is over")
        assert trio.current_time() - begun < 10 * TICK_SECONDS
