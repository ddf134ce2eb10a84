"""Messages that are on their way while a snapshot is installed, or a disk is full."""

import pytest
import trio

from flowactor.observability.events import SnapshotInstalled, StorageFailed
from tests.cluster.group.compaction import EAGER
from tests.cluster.group.stalling_disks import on_node
from tests.cluster.harness import InlineDisk
from tests.features.messages import family
from tests.features.messages.conftest import add_group
from tests.features.messages.delivery import drained, name_in
from tests.storage.faulty_vfs import faulty_vfs


async def assert_all_arrive(c, sender, target, count):
    await sender.result(60)
    await target.signal(family.Listens.stop)
    assert await target.result() == [f"{sender.id}-{n}" for n in range(count)]
    await drained(c)


@pytest.mark.long
async def test_a_leader_delivers_the_outbox_of_a_snapshot(nodes, autojump_clock):
    """It was down while the messages were sent, and so was their target's group."""
    async with nodes(3, compaction=EAGER) as c:
        await add_group(c, apart=True)
        here, there = name_in(c, 1), name_in(c, 2)
        target = await c.client(1).start(family.Listens.run, id=there)
        await c.stop(2, 4, 5)
        sender = await c.client(1).start(family.Tells.run, there, 2, 5, id=here)
        for number in range(40):
            await c.client(1).variable(here, int).set(number)
            await trio.sleep(0.05)
        await c.start(2)
        await c.until(lambda: c.node(2).group.machine.outbox.unanswered == 5)
        assert any(event.group == 1 for event in c.seen(SnapshotInstalled, 2))
        while (leader := c.node(2).group.leader) != 2:
            c.isolate(leader or 1)
            await trio.sleep(3)
            c.heal()
            await trio.sleep(3)
        await c.start(4, 5)
        await assert_all_arrive(c, sender, target, 10)


@pytest.mark.long
async def test_messages_between_groups_wait_for_disk_space(nodes, autojump_clock):
    """The disk fills up while messages have no answer, for longer than a delivery may take."""
    with faulty_vfs() as (device, vfs):
        async with nodes(1, 2, disk=on_node(1, lambda path: InlineDisk(path, vfs))) as c:
            here, there = name_in(c, 1), name_in(c, 2)
            target = await c.client(1).start(family.Listens.run, id=there)
            sender = await c.client(1).start(family.Tells.run, there, 30, 2, id=here)
            for _ in range(1000):
                if c.node(1).group.machine.outbox.unanswered:
                    break
                await trio.lowlevel.checkpoint()
            device.full = "-wal"
            await trio.sleep(8)
            assert c.node(1).group.machine.outbox.unanswered
            device.full = ""
            assert c.seen(StorageFailed, 1)
            await assert_all_arrive(c, sender, target, 60)
