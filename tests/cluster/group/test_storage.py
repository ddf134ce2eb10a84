"""One node's disk fails, fills up or hangs, while the other nodes continue."""

import pytest
import trio

import flowactor as fa
from flowactor.cluster.api.router import FIRST_GROUP
from flowactor.errors import StorageCorrupt, StorageFull, StoragePoisoned
from flowactor.observability.events import StorageFailed
from flowactor.storage import LogStore
from flowactor.storage.file_names import state_file
from tests.cluster.group.stalling_disks import Stall, StallingDisk, on_node
from tests.cluster.harness import OUTSIDE, InlineDisk, cluster
from tests.cluster.workflows import Chain
from tests.storage.faulty_vfs import faulty_vfs

APP = fa.App([Chain])
LENGTH = 30


async def start_chain(c, number):
    """Start a run at this node, and wait until it has executed some steps. Returns its handle."""
    run = await c.client(number).start(Chain.run, LENGTH)
    await c.until(lambda: OUTSIDE.count("count") > 5, "the run is under way")
    return run


async def assert_recorded_once(c, number, run):
    """Assert that the run returns the right result, and that each step has one result in its
    history.
    """
    seen = c.client(number).get_handle(run.id, result_type=int)
    assert await seen.result() == sum(range(LENGTH))
    done = [event.detail for event in await seen.history() if event.kind == "step_completed"]
    assert len(done) == len(set(done)) == LENGTH


@pytest.mark.long
@pytest.mark.parametrize("victim", ["leader", "follower", "owner"])
async def test_first_failed_sync_poisons(tmp_path, autojump_clock, victim):
    """A node stops after its first failed sync, with the reason, and has acknowledged nothing that
    was not durable. The others continue. After a restart the node catches up.
    """
    with faulty_vfs() as (device, vfs):
        disk = on_node(1, lambda path: InlineDisk(path, vfs))
        async with cluster(tmp_path, APP, disk=disk) as c:
            while victim == "leader" and c.leader() != 1:
                other = c.leader()
                await c.stop(other)
                await c.until(c.leader, "another leader")
                await c.start(other)
                await c.settle()
            run = await start_chain(c, 1 if victim == "owner" else 2)
            device.fail_sync = "log.db-wal"
            await c.members[1].ended.wait()
            assert isinstance(c.members[1].failure, StoragePoisoned)
            assert c.running == [2, 3]
            assert len(c.seen(StorageFailed, 1)) == 1
            assert "log.db" in c.seen(StorageFailed, 1)[0].error
            await assert_recorded_once(c, 2, run)
            device.fail_sync = ""
            await c.start(1)
            await c.settle()
            await c.converge()
            await assert_recorded_once(c, 1, run)


@pytest.mark.long
async def test_failed_sync_of_the_state_stops_the_node(tmp_path, autojump_clock):
    """As for the log."""
    with faulty_vfs() as (device, vfs):
        disk = on_node(3, lambda path: InlineDisk(path, vfs))
        async with cluster(tmp_path, APP, disk=disk) as c:
            device.fail_sync = "state-1.db"
            for number in range(40):  # until its write-ahead log has to be copied into it
                await c.client(1).variable(f"large {number}", bytes).set(bytes(200_000))
            await c.members[3].ended.wait()
            assert isinstance(c.members[3].failure, StoragePoisoned)
            assert "state-1.db" in c.seen(StorageFailed, 3)[0].error
            assert await c.client(1).execute(Chain.run, 3) == 3


@pytest.mark.long
async def test_disk_full_is_an_error(tmp_path, autojump_clock):
    """A node without disk space reports it and keeps running, and the others continue. When there
    is space again, it catches up without a restart.
    """
    with faulty_vfs() as (device, vfs):
        disk = on_node(1, lambda path: InlineDisk(path, vfs))
        async with cluster(tmp_path, APP, disk=disk) as c:
            run = await start_chain(c, 2)
            device.full = "-wal"
            await assert_recorded_once(c, 2, run)
            assert c.running == [1, 2, 3]
            assert all("no space" in event.error for event in c.seen(StorageFailed, 1))
            assert c.seen(StorageFailed, 1)
            device.full = ""
            await c.settle()
            await c.converge()
            await assert_recorded_once(c, 1, run)


@pytest.mark.long
async def test_stalled_disk_loses_leadership(tmp_path, autojump_clock):
    """A leader whose disk hangs is replaced, although its connections work. Requests in the
    meantime succeed at other nodes. When the disk works again, the node follows.
    """
    stalls = {number: Stall() for number in (1, 2, 3)}

    def disk(path):
        return StallingDisk(path, stalls[int(path.name.split("-")[1])])

    async with cluster(tmp_path, APP, disk=disk) as c:
        run = await start_chain(c, c.leader())
        slow = c.leader()
        stalls[slow].hangs = True
        await c.until(lambda: c.leader() not in {0, slow}, "another leader")
        other = c.leader()
        assert not c.node(slow).group.is_leader
        await assert_recorded_once(c, other, run)
        assert await c.client(other).execute(Chain.run, 3) == 3
        stalls[slow].release()
        await c.settle()
        await c.converge()
        await assert_recorded_once(c, slow, run)


@pytest.mark.long
async def test_error_names_stalled_disks(tmp_path, autojump_clock):
    """If all disks hang, the leader stays, and the error says to check the disks, not the nodes.
    When they work again the group continues.
    """
    stall = Stall()
    async with cluster(tmp_path, APP, disk=lambda path: StallingDisk(path, stall)) as c:
        stall.hangs = True
        client = fa.Client(c.client(1)._sender._channel, request_timeout=5)
        with pytest.raises(fa.DeadlineExceeded, match=r"majority .* write its log; .* disks"):
            await client.variable("limit", int).set(1)
        stall.release()
        await c.client(1).variable("limit", int).set(2)


@pytest.mark.long
async def test_stalled_disk_of_a_follower_delays_no_other_node(tmp_path, autojump_clock):
    """Rule *transport_error_is_local*: the leader and the other follower commit as usual."""
    stall = Stall()
    async with cluster(
        tmp_path, APP, disk=lambda p: StallingDisk(p, stall if "node-3" in p.name else Stall())
    ) as c:
        while c.leader() == 3:
            await c.stop(3)
            await c.until(c.leader, "another leader")
            await c.start(3)
            await c.settle()
        leader = c.leader()
        stall.hangs = True
        begun = trio.current_time()
        assert await c.client(1).execute(Chain.run, 20) == 190
        assert trio.current_time() - begun < 3
        assert c.leader() == leader
        stall.release()
        await c.converge()


@pytest.mark.long
async def test_damaged_log_is_refused(tmp_path, autojump_clock):
    """Rule *torn_tail_vs_corruption*: a node whose log was damaged while it was down does not
    start, and names the file. The others continue without it.
    """
    async with cluster(tmp_path, APP) as c:
        run = await start_chain(c, 2)
        await c.stop(1)
        log = c.members[1].data / "log.db"
        data = bytearray(log.read_bytes())
        for offset in range(4096, len(data), 512):
            data[offset] ^= 0xFF
        log.write_bytes(data)
        await c.start(1)
        assert c.running == [2, 3]
        assert isinstance(c.members[1].failure, StorageCorrupt)
        assert "log.db" in str(c.members[1].failure)
        await assert_recorded_once(c, 3, run)


@pytest.mark.long
async def test_state_is_deleted_only_after_its_log(tmp_path, autojump_clock, monkeypatch):
    """A full disk prevents a closed replica from deleting its log. Until then its state stays too:
    otherwise a crash would leave a log that begins above an empty state.
    """
    async with cluster(tmp_path, APP) as c:
        drop, space = LogStore.drop, trio.Event()

        def drops(store: LogStore, group: int) -> None:
            if not space.is_set():
                raise StorageFull("no space left on the device")
            drop(store, group)

        monkeypatch.setattr(LogStore, "drop", drops)
        replicas, state = c.node(1)._replicas, c.members[1].data / state_file(FIRST_GROUP, 0)
        assert state.exists()
        replicas.close(FIRST_GROUP)
        await trio.sleep(3)
        assert c.seen(StorageFailed, 1)
        assert FIRST_GROUP not in replicas.groups
        assert state.exists()
        space.set()
        await c.until(lambda: FIRST_GROUP in replicas.groups, "it is a member, and opens another")
        assert not state.exists()
