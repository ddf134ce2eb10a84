"""A move of hash slots that hold many runs freezes only a few of them at a time."""

from itertools import count, islice

import pytest
import trio

import flowactor as fa
from flowactor.client.impatient import SlotFrozenError, without_waiting
from flowactor.identity import QUEUE_TYPE, slot_of
from flowactor.machine.migration import moves
from flowactor.placement.operations import MoveSlots
from flowactor.protocol.group_health import describe_placement
from tests.cluster.harness import cluster
from tests.cluster.moving import add_empty_group

RUNS_MAX = 5


@fa.workflow
async def finished() -> int:
    return 1


QUEUE = fa.Queue("jobs", concurrency=4)
APP = fa.App([finished], queues=[QUEUE])


def ids_in(slot, how_many):
    return list(islice((name for n in count() if slot_of(name := f"run-{n}") == slot), how_many))


async def test_a_move_freezes_few_runs_or_one_slot(tmp_path, autojump_clock, monkeypatch):
    """Finished runs count, slots may differ in size, and all the requested slots arrive."""
    monkeypatch.setattr(moves, "MOVE_RUNS_MAX", RUNS_MAX)
    sizes = {0: 2, 1: 3, 2: 1, 3: 8, 4: 0, 5: 4}
    frozen = {}
    async with cluster(tmp_path, APP, 1) as c:
        client, topology = c.client(1), c.node(1).controller.topology
        await add_empty_group(c)
        ids = [name for slot, size in sizes.items() for name in ids_in(slot, size)]
        for name in ids:
            await client.execute(finished, id=name)
        freeze = moves.SlotMigrations._freeze

        def note_freeze(migrations, operation):
            refusal = freeze(migrations, operation)
            frozen[operation.slots] = migrations.frozen_runs()
            return refusal

        monkeypatch.setattr(moves.SlotMigrations, "_freeze", note_freeze)
        await client.manage(MoveSlots(tuple(sizes), 2))
        await c.until(lambda: not topology.moves)
        assert frozen == {(0, 1): 5, (2,): 1, (3,): 8, (4, 5): 4}
        assert topology.slots_of(2) == tuple(sizes)
        assert [await client.get_handle(name).result() for name in ids] == [1] * len(ids)


async def test_frozen_runs_are_counted_and_hold_up_no_relay(tmp_path, autojump_clock):
    """An impatient client is refused at once, for a frozen run and for a frozen queue. An ordinary
    client waits for the end of the move.
    """
    async with cluster(tmp_path, APP, 1) as c:
        client, topology = c.client(1), c.node(1).controller.topology
        await add_empty_group(c)
        old, new = ids_in(0, 2)
        await client.execute(finished, id=old)
        c.node(1).groups[2].pause_writes(5)
        await client.manage(MoveSlots((0, slot_of(f"{QUEUE_TYPE}/jobs")), 2))
        await c.until(lambda: any(move.is_frozen for move in topology.moves.values()))
        lines = list(describe_placement(await client.status()))
        assert lines == ["2 hash slots left to move between groups; 2 runs are frozen"]
        impatient = without_waiting(client)
        with trio.fail_after(1):
            with pytest.raises(SlotFrozenError):
                await impatient.start(finished, id=new)
            with pytest.raises(SlotFrozenError):
                await impatient.start(finished, id="queued", queue=QUEUE)
            assert await impatient.execute(finished, id="elsewhere") == 1
        assert await client.execute(finished, id=new) == 1
        assert topology.slots[0] == 2
