"""Restoring and verifying backups of real clusters."""

import tracemalloc
from contextlib import closing
from random import Random

import apsw
import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

import flowactor as fa
from flowactor.backups import parts
from flowactor.backups.verify import Verified, verify_backup
from flowactor.cluster.bootstrap import check_usable, stored_identity
from flowactor.codec import records
from flowactor.codec.payloads import api as payloads
from flowactor.errors import ConfigurationError, StorageCorrupt, StorageFull, StorageRefused
from flowactor.limits import LEVEL
from flowactor.machine.entries import ClientOperation, encode_batch
from flowactor.machine.operations import OpenSession
from flowactor.machine.requests import WriteVariable
from flowactor.placement.operations import ChangeSettings, MoveSlots
from flowactor.raft import Entry, EntryKind
from flowactor.simulation.disk.device import Device
from flowactor.storage import read_identity
from flowactor.stores import MemoryStore, open_store, read_object
from flowactor.transport.memory import MemoryNetwork
from tests.backups.restoring import APP, Waiter, new_node, restore
from tests.cluster.harness import InlineDisk, cluster
from tests.features.messages.conftest import add_group
from tests.simulation.disk.building import MishapDevice, make_device, make_disk

RUNS = 6
LOSE_A_PAGE = (
    "CREATE TABLE t (a); PRAGMA writable_schema=1; DELETE FROM sqlite_schema WHERE name='t'"
)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A store with a backup of two groups, in which the run `w0` has completed."""

    async def make():
        async with cluster(tmp_path_factory.mktemp("old"), APP, 1) as c:
            await add_group(c)
            runs = [await c.client(1).start(Waiter.run, f"{n}:", id=f"w{n}") for n in range(RUNS)]
            await runs[0].signal(Waiter.say, "before")
            await runs[0].result()
            store = MemoryStore()
            return store, await c.client(1).backup(store)

    return trio.run(make, clock=MockClock(autojump_threshold=0))


@pytest.fixture
def backup(original):
    return original[1]


@pytest.fixture
def store(original):
    """A copy that the test may damage."""
    copy = MemoryStore()
    for found in original[0].list():
        copy.put(found.key, read_object(original[0], found.key))
    return copy


def verify(store, backup):
    with closing(make_disk(make_device())) as disk:
        return verify_backup(store, backup, disk)


@pytest.mark.long
async def test_a_restored_cluster_continues_and_grows(store, backup, tmp_path, autojump_clock):
    """All runs continue at a new address, and both groups spread to the nodes that join."""
    reports, network = [], MemoryNetwork()
    disk = InlineDisk(tmp_path / "1")
    new = restore(store, backup, disk, progress=lambda *both: reports.append(both))
    assert reports[-1] == (backup.size_bytes, backup.size_bytes)
    async with new_node(network, tmp_path, 1) as first:
        client = first.client
        assert (await client.status()).cluster == new.cluster != backup.cluster
        async with new_node(network, tmp_path, 2), new_node(network, tmp_path, 3):
            for n in range(1, RUNS):
                await client.get_handle(f"w{n}").signal(Waiter.say, "after")
            results = [await client.get_handle(f"w{n}").result() for n in range(RUNS)]
            assert results == ["0:before", *(f"{n}:after" for n in range(1, RUNS))]
            await client.manage(ChangeSettings((("automatic", 1),)))
            with trio.fail_after(60):
                while [len(each.voters) for each in (await client.status()).placements] != [3, 3]:  # noqa: ASYNC110
                    await trio.sleep(1)


@pytest.mark.long
async def test_a_restored_node_without_the_code_parks_the_runs(
    store, backup, tmp_path, autojump_clock
):
    """A node without the code parks the open runs."""
    restore(store, backup, InlineDisk(tmp_path / "1"))
    async with new_node(MemoryNetwork(), tmp_path, 1, fa.App([])) as node:
        await trio.sleep(5)
        assert (await node.client.get_handle("w1").describe()).status is fa.RunStatus.PARKED


@pytest.mark.long
async def test_a_state_of_many_parts_is_put_together(tmp_path, autojump_clock, monkeypatch):
    """Each part goes to its own offset, which only the third and later ones can show."""
    monkeypatch.setattr(parts, "PART_BYTES", 40_000)
    store, content = MemoryStore(), Random(1).randbytes(200_000)
    async with cluster(tmp_path, APP, 1) as c:
        await c.client(1).variable("large", bytes).set(content)
        await trio.sleep(10)  # until the value is in the state file
        backup = await c.client(1).backup(store)
    assert len(backup.groups[-1].state) >= 3
    restore(store, backup, InlineDisk(tmp_path / "1"))
    async with new_node(MemoryNetwork(), tmp_path, 1) as node:
        assert await node.client.variable("large", bytes).get() == content


def test_verify_counts_the_runs(store, backup):
    """It works on a simulated disk, and counts the runs of all groups."""
    assert verify(store, backup) == Verified({"completed": 1, "open": RUNS - 1}, 0)


@pytest.mark.parametrize("problem", ["damaged", "missing"])
def test_a_bad_part_is_named_and_leaves_an_empty_directory(store, backup, problem):
    """One wrong bit in the last group stops the restore, and another one can begin."""
    key = f"{backup.name}/{backup.groups[-1].state[0].key}"
    data = bytearray(read_object(store, key))
    data[-1] ^= 1
    store.put(key, bytes(data)) if problem == "damaged" else store.delete(key)
    device = make_device()
    with pytest.raises(StorageCorrupt, match=f"{key} is {problem}"):
        restore(store, backup, make_disk(device))
    assert not device.files


def with_state(store, backup, group, data):
    """The backup with another state file for a group, and a matching digest."""
    part = parts.write_part(store, backup.name, "other", data)
    groups = [evolve(c, state=(part,)) if c.group == group else c for c in backup.groups]
    return evolve(backup, groups=tuple(groups))


def changed_state(store, backup, group, sql, path):
    (part,) = backup.groups[group].state
    path.write_bytes(parts.read_part(store, backup.name, part))
    with closing(apsw.Connection(str(path))) as connection:
        connection.execute(sql).fetchall()
    return with_state(store, backup, group, path.read_bytes())


@pytest.mark.parametrize(
    ("sql", "problem"),
    [
        ("UPDATE slots SET state = 'served'", "groups 1 and 2 both serve hash slot"),
        ("UPDATE slots SET state = 'away'", "no group has the runs of hash slot"),
        (
            LOSE_A_PAGE,
            "the state of group 2 is inconsistent",
        ),
    ],
    ids=["served twice", "not served", "lost page"],
)
def test_verify_looks_beyond_the_digests(store, backup, tmp_path, sql, problem):
    """A state that was wrong before it was stored is reported as damage."""
    with pytest.raises(StorageCorrupt, match=problem):
        verify(store, changed_state(store, backup, 2, sql, tmp_path / "state"))


def test_a_used_directory_and_a_newer_level_are_refused(store, backup, tmp_path):
    """Nothing is written or deleted."""
    (tmp_path / "notes").touch()
    with pytest.raises(ConfigurationError, match="is not empty"):
        restore(store, backup, InlineDisk(tmp_path))
    with pytest.raises(ConfigurationError, match="install a newer flowactor"):
        restore(store, evolve(backup, level=LEVEL + 1), InlineDisk(tmp_path))
    assert {path.name for path in tmp_path.iterdir()} == {"notes"}


class CountingDevice(Device):
    """Keeps what a power cut would leave after some of its operations."""

    def __init__(self, wanted):
        super().__init__(Random(1))
        self.operations, self.survivors, self._wanted = 0, [], wanted

    def _operated(self):
        super()._operated()
        self.operations += 1
        if self._wanted(self.operations):
            self.survivors.append(self.copy(Random(self.operations)).after_crash(power_cut=True))


def state_after_crash(device):
    with closing(make_disk(device)) as disk:
        identity = read_identity(disk)
        if identity is None:
            assert not any(name.startswith("state") for name in device.files)
            return "unused"
        try:
            check_usable(identity, stored_identity(identity, "here"), "here")
        except StorageRefused as error:
            assert "flowactor backup restore" in str(error)  # noqa: PT017
            return "refused"
    return "complete"


@pytest.mark.long
def test_a_power_cut_never_leaves_half_a_data_directory(store, backup):
    """Until the last transaction, a node finds either an unused directory or a marked one."""
    counted = CountingDevice(lambda _: False)
    restore(store, backup, make_disk(counted))
    last = counted.operations
    device = CountingDevice(lambda number: number < 25 or number > last - 50 or number % 40 == 0)
    restore(store, backup, make_disk(device))
    states = list(map(state_after_crash, device.survivors))
    assert set(states[:24]) == {"unused", "refused"}
    assert set(states[24:-10]) == {"refused"}
    assert state_after_crash(device.after_crash(power_cut=True)) == "complete"


def test_a_full_disk_is_reported(store, backup):
    """The restore fails with the usual error, and frees the space again."""
    device = MishapDevice(make_device(), 60, lambda device: setattr(device, "full", True))
    with pytest.raises(StorageFull):
        restore(store, backup, make_disk(device))
    assert not device.files


@pytest.mark.long
def test_many_entries_need_little_memory(store, backup, tmp_path):
    """The entries between copy and cut are not all held at once, and neither are their rows."""
    directory = open_store(tmp_path / "store")
    for found in store.list():
        directory.put(found.key, store.get(found.key))
    copy, stamp_ns = backup.groups[1], backup.time_ns
    value = payloads.encode_payload(bytes(500_000), bytes, "value")
    operations = [OpenSession("s")]
    operations += [ClientOperation("s", n, n, WriteVariable(f"v{n}", value)) for n in range(1, 51)]
    more = []
    for index, operation in enumerate(operations, copy.last_index + 1):
        batch = encode_batch(stamp_ns, [records.encode(operation)])
        data = parts.encode_entry(Entry(99, index, EntryKind.PAYLOAD, batch))
        more.append(parts.write_part(directory, backup.name, f"more-{index}", data))
    longer = evolve(copy, entries=(*copy.entries, *more), last_index=copy.last_index + len(more))
    backup = evolve(backup, groups=(backup.groups[0], longer, backup.groups[2]))
    tracemalloc.start()
    try:
        restore(directory, backup, InlineDisk(tmp_path / "data"))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (tmp_path / "data" / "state-1-1.db").stat().st_size > 9e6 > peak


@pytest.mark.long
async def test_an_inspection_shows_the_backup_and_changes_nothing(tmp_path, autojump_clock):
    """Days later, no timeout has fired and nothing has expired, and every change is refused. The
    runs of a move in progress can be read too.
    """

    async def contents(client):
        runs = sorted((await client.list()).runs, key=lambda run: run.workflow_id)
        handles = [client.get_handle(run.workflow_id) for run in runs]
        return [(each.id, (await each.describe()).status) for each in handles]

    store = MemoryStore()
    app = fa.App([Waiter], retention=fa.Retention(completed=3600))
    async with cluster(tmp_path / "old", app, 1) as c:
        client = c.client(1)
        await add_group(c)
        runs = [await client.start(Waiter.run, "", id=f"w{n}", timeout=3600) for n in range(RUNS)]
        await runs[0].signal(Waiter.say, "done")
        await runs[0].result()
        await client.variable("x", int).set(7)
        before = await contents(client)
        c.node(1).groups[2].pause_writes(0.2)
        await client.manage(MoveSlots(c.node(1).controller.topology.slots_of(1), 2))
        await c.until(c.node(1).groups[1].machine.frozen_runs)
        backup = await client.backup(store)
    autojump_clock.jump(7 * 86_400)
    restore(store, backup, InlineDisk(tmp_path / "1"), is_inspection=True)
    async with new_node(MemoryNetwork(), tmp_path, 1, fa.App([])) as node:
        digests = [group.machine.digest() for group in node.groups.values()]
        await trio.sleep(30)
        assert await contents(node.client) == before
        assert await node.client.get_handle("w0").result() == "done"
        assert await node.client.get_handle("w1").history()
        assert (await node.client.variable("x", int).read()).value == 7
        with pytest.raises(fa.Refused, match="only shows a backup"):
            await node.client.get_handle("w1").cancel()
        assert [group.machine.digest() for group in node.groups.values()] == digests
