"""Group commit: shared syncs, acknowledgements and statistics."""

import itertools

import pytest

from flowactor.errors import StorageCorrupt, StorageFull, StoragePoisoned, StorageRefused
from flowactor.identity import GroupId, NodeId
from flowactor.raft import LoadEntries, Snapshot
from flowactor.storage import LogStore, LogWriter, state_file
from flowactor.storage import log_store as log_module
from tests.storage.building import (
    ONE,
    TWO,
    StallingWorker,
    StoppedClock,
    append,
    entries,
    entry,
    members,
    restored,
    state,
    unexpected,
    write,
)
from tests.storage.faulty_vfs import Synced


class SteppingClock(StoppedClock):
    """Each reading is one millisecond after the previous one."""

    def __init__(self):
        self._ticks = itertools.count()

    def monotonic_ns(self):
        return next(self._ticks) * 1_000_000


@pytest.fixture
def worker():
    return StallingWorker()


@pytest.fixture
def writer(disk, worker):
    writer = LogWriter(LogStore.open(disk), worker, SteppingClock(), unexpected)
    yield writer
    writer.close()


def test_waiting_writes_share_one_transaction(writer, worker):
    """That includes writes of all groups that arrive during a transaction."""
    done = []
    writer.submit(ONE, append(1), lambda: done.append(1))
    worker.run_job()
    for index in range(2, 40):
        writer.submit(ONE, write(entry(index)), lambda index=index: done.append(index))
    writer.submit(TWO, append(2), lambda: done.append("two"))
    assert len(worker) == 1
    assert done == []
    worker.run_job()
    worker.deliver()
    assert done == [*range(1, 40), "two"]
    assert writer.statistics().persists == 2


def test_group_commit_takes_one_sync(faulty, worker):
    """Many writes of many groups take one sync of the log."""
    device, disk = faulty
    writer = LogWriter(LogStore.open(disk), worker, StoppedClock(), unexpected)
    writer.submit(ONE, append(1), lambda: None)
    worker.run_job()
    before = len(device.happened)
    for index in range(2, 50):
        writer.submit(ONE, write(entry(index)), lambda: None)
    writer.submit(TWO, append(30), lambda: None)
    worker.run_job()
    syncs = [event for event in device.happened[before:] if isinstance(event, Synced)]
    assert syncs == [Synced("log.db-wal")]
    writer.close()


def test_nothing_is_acknowledged_before_it_is_durable(writer, worker):
    """``done`` is called only after the worker has finished and the event loop has its result."""
    done = []
    writer.submit(ONE, append(1), lambda: done.append(1))
    assert (done, writer.statistics().waiting) == ([], 1)
    worker.run_job()
    assert done == []
    worker.deliver()
    assert (done, writer.statistics().waiting) == ([1], 0)


def test_write_without_space_stays_first(faulty, worker):
    """Writes that arrive while the disk is full stay behind those that found no space."""
    device, disk = faulty
    told, done = [], []

    class Interrupted(LogStore):
        def persist(self, writes):
            if device.full:
                writer.submit(ONE, write(entry(2)), lambda: done.append(2))
            super().persist(writes)

    writer = LogWriter(Interrupted.open(disk), worker, StoppedClock(), told.append)
    device.full = "log.db-wal"
    writer.submit(ONE, append(1), lambda: done.append(1))
    worker.run_job()
    device.full = ""
    writer.close()
    assert (done, len(told)) == ([1, 2], 1)
    assert restored(disk).entries == entries(1, 2)


def test_statistics(writer, worker):
    """Transactions, entries and bytes are counted, and durations are measured with the
    given clock.
    """
    writer.submit(ONE, append(3, data=b"12345"), lambda: None)
    worker.close()
    writer.submit(ONE, write(entry(4, data=b"")), lambda: None)
    worker.close()
    found = writer.statistics()
    assert (found.persists, found.entries, found.bytes) == (2, 4, 15)
    assert writer.durations.total == 0.002


def test_close_finishes_waiting_writes(disk, worker):
    """All writes that were submitted before are written and acknowledged."""
    done = []
    writer = LogWriter(LogStore.open(disk), worker, StoppedClock(), unexpected)
    writer.submit(ONE, append(5), lambda: done.append(1))
    writer.close()
    assert done == [1]
    assert restored(disk).entries == entries(1, 5)


def test_full_wal_is_checkpointed_after_the_acknowledgement(faulty, worker):
    """A large WAL is copied to the main file, and no acknowledgement waits for that."""
    device, disk = faulty
    done = []
    writer = LogWriter(LogStore.open(disk), worker, StoppedClock(), unexpected)
    writer.submit(ONE, append(600, data=bytes(8000)), lambda: done.append(1))
    worker.run_job()
    worker.deliver()
    assert (done, len(worker)) == ([1], 1)
    before = len(device.happened)
    worker.run_job()
    worker.deliver()
    assert Synced("log.db") in device.happened[before:]
    assert len(worker) == 0
    writer.close()


def test_entries_are_loaded(writer, worker):
    """A load returns the result of ``LogStore.read``, after all earlier writes."""
    found = []
    writer.submit(ONE, append(4), lambda: None)
    writer.load(ONE, LoadEntries(NodeId(2), 2, 9, 1000), found.append)
    writer.compact(ONE, 3)
    writer.load(ONE, LoadEntries(NodeId(2), 2, 9, 1000), found.append)
    writer.load(ONE, LoadEntries(NodeId(2), 4, 9, 1000), found.append)
    worker.close()
    assert found == [(1, entries(2, 4)), (0, ()), (1, (entry(4),))]


def test_damage_found_by_a_load_affects_only_its_group(faulty, worker, tmp_path):
    """The error is passed to ``done``, and the writer continues for other groups."""
    _, disk = faulty
    found, done = [], []
    store = LogStore.open(disk)
    store.persist([(ONE, append(2, data=b"here it is"))])
    store.close()
    path = tmp_path / "faulty" / "log.db"
    path.write_bytes(path.read_bytes().replace(b"here it is", b"here it IS"))
    writer = LogWriter(LogStore.open(disk), worker, StoppedClock(), unexpected)
    writer.load(ONE, LoadEntries(NodeId(2), 1, 2, 1000), found.append)
    writer.submit(TWO, append(1), lambda: done.append(1))
    worker.close()
    assert [type(error) for error in found] == [StorageCorrupt]
    assert done == [1]
    writer.close()


def test_invalid_write_stops_the_log(disk, worker):
    """Such a write is a bug. It is reported once and not acknowledged, and all later
    writes are refused.
    """
    told, done = [], []
    writer = LogWriter(LogStore.open(disk), worker, StoppedClock(), told.append)
    writer.submit(ONE, append(1), lambda: done.append(1))
    worker.run_job()
    writer.submit(ONE, write(entry(9)), lambda: done.append(9))
    worker.run_job()
    writer.submit(TWO, append(1), lambda: done.append(2))
    worker.close()
    assert done == [1]
    assert [type(error) for error in told] == [StoragePoisoned]
    assert "entry 9 where 2 is next" in str(told[0])
    for call in (
        lambda: writer.submit(ONE, write(entry(2)), lambda: None),
        lambda: writer.load(ONE, LoadEntries(NodeId(2), 1, 1, 1), lambda _: None),
        lambda: writer.compact(ONE, 1),
    ):
        with pytest.raises(StoragePoisoned):
            call()
    writer.close()


# -- housekeeping ---------------------------------------------------------------------------------


@pytest.mark.long
def test_writes_run_between_the_slices_of_a_compaction(writer, worker):
    """A write waits for one slice at most. A further compaction joins the current one. In the end
    all doomed rows are deleted.
    """
    writer.submit(ONE, append(10_000), lambda: None)
    worker.close()
    writer.compact(ONE, 7000)
    between = 0
    while len(worker):
        done = []
        if between == 3:
            writer.compact(ONE, 8000)
        writer.submit(TWO, write(hard_state=state(between + 1)), lambda done=done: done.append(1))
        waiting = len(worker)
        assert waiting <= 3, "a slice, a checkpoint, and the write"
        for _ in range(waiting):
            worker.run_job()
        worker.deliver()
        assert done == [1]
        between += 1
    assert between > 7
    size = writer.size(ONE)
    assert (size.first_index, size.last_index) == (8001, 10_000)
    assert size.data_bytes == 2000 * len(b"payload")


@pytest.mark.long
def test_compaction_is_checkpointed(faulty, worker, monkeypatch):
    """The WAL does not grow without limit during a long compaction."""
    device, disk = faulty
    monkeypatch.setattr(log_module, "CHECKPOINT_PAGES", 20)
    writer = LogWriter(LogStore.open(disk), worker, StoppedClock(), unexpected)
    writer.submit(ONE, append(1500, data=bytes(9000)), lambda: None)
    worker.close()
    before = len(device.happened)
    writer.compact(ONE, 1500)
    worker.close()
    assert Synced("log.db") in device.happened[before:]
    assert writer.size(ONE).data_bytes == 0
    writer.close()


def test_install_deletes_replaced_entries(disk, worker):
    """Entries that a snapshot has replaced are deleted automatically, after its acknowledgement."""
    writer = LogWriter(LogStore.open(disk), worker, StoppedClock(), unexpected)
    writer.submit(ONE, append(3000), lambda: None)
    worker.close()
    disk.open(state_file(ONE, 1)).close()
    done = []
    snapshot = Snapshot(5000, 1, members(1, 2))
    writer.submit(ONE, write(snapshot=snapshot), lambda: done.append(writer.size(ONE)))
    worker.close()
    assert done[0].data_bytes == 3000 * len(b"payload")
    size = writer.size(ONE)
    assert (size.first_index, size.last_index, size.data_bytes) == (5001, 5000, 0)
    writer.close()


def test_snapshot_during_the_cleanup_of_another(disk, worker):
    """A snapshot arrives before the rows that the last one replaced are deleted. After a further
    compaction, the log has exactly the valid rows.
    """
    store = LogStore.open(disk)
    store.persist([(ONE, append(3000))])
    disk.open(state_file(ONE, 1)).close()
    disk.open(state_file(ONE, 2)).close()
    store.persist([(ONE, write(snapshot=Snapshot(5000, 1, members(1, 2))))])
    assert store.compact(ONE, 5000)
    store.persist([(ONE, write(*entries(5001, 5020)))])
    cut_and_install = [
        (ONE, write(*entries(5011, 5012, 2), hard_state=state(2), cut=5011)),
        (ONE, write(*entries(6001, 6030, 2), snapshot=Snapshot(6000, 2, members(3)))),
        (ONE, write(*entries(6020, 6040, 3), hard_state=state(3, commit=6010), cut=6020)),
    ]
    store.persist(cut_and_install)
    store.close()
    store = LogStore.open(disk)
    assert store.compact(ONE, 6010)
    store.close()
    store = LogStore.open(disk)
    while store.compact(ONE, 6010):
        pass
    assert store.generation(ONE) == 2
    found = store.recover(ONE, 6010, 1 << 20)
    assert found.entries == (*entries(6011, 6019, 2), *entries(6020, 6040, 3))
    assert (found.configuration, found.configuration_index) == (members(3), 0)
    assert store.size(ONE).data_bytes == 30 * len(b"payload")
    store.close()
    store = LogStore.open(disk)
    store.recover(ONE, 6010, 0)
    assert store.size(ONE).data_bytes == 30 * len(b"payload")
    store.close()


def test_groups_are_founded_and_dropped_while_others_write(writer, worker):
    """Founding and dropping run in order with the writes, and report their results."""
    told = []
    writer.found(ONE, members(1, 2, 3), told.append)
    writer.submit(ONE, append(3), lambda: told.append("written"))
    writer.snapshot_at(ONE, 2, told.append)
    writer.found(ONE, members(1), told.append)
    writer.compact(ONE, 3)
    writer.drop(ONE, told.append)
    writer.snapshot_at(ONE, 2, told.append)
    writer.found(ONE, members(4), told.append)
    worker.close()
    assert told[:3] == [None, "written", Snapshot(2, 1, members(1, 2, 3))]
    assert isinstance(told[3], StorageRefused)
    assert told[4:] == [None, None, None]
    assert (writer.size(ONE).first_index, writer.size(ONE).last_index) == (1, 0)


def test_full_disk_delays_founding_dropping_and_compaction(faulty, worker):
    """Nothing is changed or lost without space, and the same calls succeed later."""
    device, disk = faulty
    failures, told = [], []
    writer = LogWriter(LogStore.open(disk), worker, StoppedClock(), failures.append)
    writer.submit(ONE, append(3000), lambda: None)
    worker.close()
    device.full = "log.db-wal"
    filler = write(*entries(1, 3000), hard_state=state())
    writer.submit(TWO, filler, lambda: told.append("written"))
    for _ in range(2):
        writer.compact(ONE, 2500)
        writer.found(GroupId(3), members(1), told.append)
        writer.drop(ONE, told.append)
        worker.close()
        if device.full:
            assert [type(outcome) for outcome in told] == [StorageFull, StorageFull]
            assert writer.size(ONE).data_bytes == 3000 * len(b"payload")
            told.clear()
            device.full = ""
            writer.retry()
    assert told == ["written", None, None]
    assert [type(error) for error in failures] == [StorageFull]
    writer.close()


@pytest.mark.parametrize("act", ["found", "drop", "compact"])
def test_failed_sync_of_other_operations_poisons(faulty, worker, act):
    """After a failed sync of any operation nothing more is acknowledged (rule
    first_failed_sync_poisons).
    """
    device, disk = faulty
    failures, told = [], []
    writer = LogWriter(LogStore.open(disk), worker, StoppedClock(), failures.append)
    writer.submit(ONE, append(30), lambda: None)
    worker.close()
    device.fail_sync = "log.db-wal"
    match act:
        case "found":
            writer.found(TWO, members(1), told.append)
        case "drop":
            writer.drop(ONE, told.append)
        case "compact":
            writer.compact(ONE, 20)
    worker.close()
    device.fail_sync = ""
    assert [type(error) for error in failures] == [StoragePoisoned]
    assert [type(outcome) for outcome in told] == [StoragePoisoned] * (act != "compact")
    for call in (
        lambda: writer.submit(ONE, write(entry(31)), lambda: None),
        lambda: writer.found(TWO, members(1), told.append),
        lambda: writer.drop(ONE, told.append),
        lambda: writer.snapshot_at(ONE, 1, told.append),
    ):
        with pytest.raises(StoragePoisoned):
            call()
    writer.close()
