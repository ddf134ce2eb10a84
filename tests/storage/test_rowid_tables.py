"""The conversion of logs and histories to tables with a rowid, while they are in use."""

from random import Random

import pytest
from attrs import evolve

from flowactor.errors import StorageFull
from flowactor.ports import RowWrite
from flowactor.storage import InlineWorker, LogStore, LogWriter, StateStore, rowid_tables
from flowactor.storage.rowid_tables import has_rowid
from tests.storage.building import (
    EVERYTHING,
    ONE,
    RUNS,
    StallingWorker,
    StoppedClock,
    change,
    disk_after_crash,
    entries,
    opened_log,
    outcome_of,
    run_row,
    state,
    unexpected,
    write,
)

LARGE_RUNS = evolve(RUNS, large="data")
ROWS = 40


@pytest.fixture(autouse=True)
def _small_slices(monkeypatch):
    monkeypatch.setattr(rowid_tables, "SLICE_ROWS", 9)
    monkeypatch.setattr(rowid_tables, "SLICE_BYTES", 20_000)


def names_in(connection):
    return {name for (name,) in connection.execute("SELECT name FROM sqlite_schema")}


def filled_log(disk):
    store = LogStore.open(disk)
    found = (*entries(1, ROWS - 1, data=bytes(3000)), change(ROWS, 1))
    store.persist([(ONE, write(*found, hard_state=state(commit=ROWS)))])
    return store


def filled_state(disk, worker):
    """A state that an older version has created, opened by this version."""
    old = StateStore(disk, ONE, (RUNS,), InlineWorker(), on_failure=unexpected)
    old.write([run_row("a", number, data=bytes(3000)) for number in range(ROWS)], 1)
    old.close()
    return opened(disk, worker)


def opened(disk, worker):
    return StateStore(disk, ONE, (LARGE_RUNS,), worker, on_failure=unexpected)


def test_the_log_is_written_and_compacted_during_its_conversion(disk):
    """Entries are added, replaced and deleted on both sides of the slice that is being copied."""
    store, last, slices = filled_log(disk), ROWS, 0
    for slices, _ in enumerate(store.convert(), 1):
        store.persist([(ONE, write(*entries(last + 1, last + 2, data=b"lost")))])
        again = evolve(write(*entries(last + 1, last + 1, data=b"kept")), truncate_from=last + 1)
        store.persist([(ONE, evolve(again, hard_state=state(commit=last + 1)))])
        last += 1
        store.compact(ONE, slices)
    store.close()
    with opened_log(disk) as store:
        assert has_rowid(store._connection, "entry")
        assert not names_in(store._connection) & {"entry_new", "entry_old"}
        found = store.recover(ONE, slices, EVERYTHING)
        assert slices > 10
        assert [each.index for each in found.entries] == list(range(slices + 1, last + 1))
        assert {each.data for each in found.entries[ROWS - slices :]} == {b"kept"}
        assert found.hard_state.commit == last
        assert store.snapshot_at(ONE, last).configuration_index == ROWS


def test_the_state_is_written_and_copied_during_its_conversion(disk):
    """Reads and snapshots see all rows at every moment, and the indexes are not built again."""
    worker, outcomes, copies = StallingWorker(), [], []
    store = filled_state(disk, worker)
    expected = {("a", number): ("open", bytes(3000)) for number in range(ROWS)}
    store.convert(outcomes.append)
    random, index = Random(1), 1
    while not outcomes:
        index += 1
        rows = [run_row("a", random.randrange(ROWS + 5), data=b"%d" % index)]
        rows.append(RowWrite("runs", ("a", random.randrange(ROWS)), None))
        expected |= {row.key: row.values for row in rows}
        store.write(rows, index)
        store.flush()
        if not store.is_copying:
            store.snapshot(copies.append)
        for _ in range(len(worker)):
            worker.run_job()
            worker.deliver()
        wanted = [(*key, *values) for key, values in sorted(expected.items()) if values]
        assert store.scan("runs") == wanted
    worker.close()
    store.close()
    assert outcomes == [None]
    assert len(copies) > 2
    for copy in copies:
        connection = disk.connect(copy.name)
        connection.pragma("locking_mode", "EXCLUSIVE")
        assert connection.execute("PRAGMA integrity_check").get == "ok"
        assert connection.execute("SELECT count(*) FROM runs").get > ROWS / 2
        connection.close()
        copy.discard()
    worker.close()
    store = opened(disk, InlineWorker())
    assert store.select("SELECT * FROM runs ORDER BY 1, 2") == wanted
    assert has_rowid(store._writer, "runs")
    assert {name for name in names_in(store._writer) if name.startswith("runs")} == {
        "runs",
        "runs_by_status_2",
    }
    store.close()


@pytest.mark.long
@pytest.mark.parametrize("power_cut", [False, True])
def test_a_crash_at_any_moment_loses_nothing(faulty, tmp_path, power_cut):
    """Both files open with all their rows, and the next conversion leaves nothing behind."""
    device, disk = faulty
    log, rows = filled_log(disk), filled_state(disk, InlineWorker())
    entries_before, rows_before = log.recover(ONE, 0, EVERYTHING), rows.scan("runs")
    begun = len(device.happened)
    list(log.convert())
    outcome_of(rows.convert)
    log.close()
    rows.close()
    interrupted = set()
    for length in range(begun, len(device.happened), (len(device.happened) - begun) // 15):
        random = Random(length) if power_cut else None
        with disk_after_crash(tmp_path / str(length), device.happened, length, random) as after:
            log, rows = LogStore.open(after), opened(after, InlineWorker())
            interrupted |= names_in(log._connection) | names_in(rows._writer)
            for _ in range(2):
                assert log.recover(ONE, 0, EVERYTHING) == entries_before
                assert rows.scan("runs") == rows_before
                list(log.convert())
                rows.convert(lambda error: error and unexpected(error))
            assert has_rowid(log._connection, "entry")
            assert has_rowid(rows._writer, "runs")
            left = names_in(log._connection) | names_in(rows._writer)
            assert not left & {"entry_new", "entry_old", "runs_new", "runs_old"}
            log.close()
            rows.close()
    assert {"entry_new", "entry_old", "runs_new"} <= interrupted


@pytest.mark.parametrize("slices", [0, 3, 7, 9])
def test_a_full_disk_postpones_the_conversion_of_the_log(filling, slices):
    """The log stays in use, and a later conversion succeeds."""
    device, disk = filling
    store, worker, outcomes = filled_log(disk), StallingWorker(), []
    writer = LogWriter(store, worker, StoppedClock(), unexpected)
    writer.convert(outcomes.append)
    for _ in range(slices):
        worker.run_job()
        worker.deliver()
    device.full = "-wal"
    worker.close()
    assert isinstance(*outcomes, StorageFull)
    device.full = ""
    store.persist([(ONE, write(*entries(ROWS + 1, ROWS + 1)))])
    writer.close()
    with opened_log(disk) as store:
        list(store.convert())
        assert has_rowid(store._connection, "entry")
        assert len(store.recover(ONE, 0, EVERYTHING).entries) == ROWS + 1


def test_a_copy_that_fills_the_disk_is_deleted(faulty):
    """The state gets the space back, and continues with its old table."""
    _, disk = faulty
    store = filled_state(disk, InlineWorker())
    store._writer.pragma("max_page_count", store._writer.pragma("page_count") + 20)
    assert isinstance(outcome_of(store.convert), StorageFull)
    assert "runs_new" not in names_in(store._writer)
    store.write([run_row("b", number, data=bytes(3000)) for number in range(10)], 2)
    store.flush()
    assert len(store.select("SELECT * FROM runs")) == ROWS + 10
    store.close()


def test_closing_does_not_wait_for_a_conversion(disk):
    """The conversion ends before its next slice."""
    worker, outcomes = StallingWorker(), []
    writer = LogWriter(filled_log(disk), worker, StoppedClock(), unexpected)
    writer.convert(outcomes.append)
    worker.run_job()
    writer.close()
    with opened_log(disk) as store:
        assert not has_rowid(store._connection, "entry")
        assert len(store.recover(ONE, 0, EVERYTHING).entries) == ROWS
    assert outcomes == []


def test_a_new_state_needs_no_conversion(disk):
    """Its table with large rows has a rowid from the start, under the names of older versions."""
    store = opened(disk, InlineWorker())
    assert has_rowid(store._writer, "runs")
    assert "runs_by_status" in names_in(store._writer)
    store.close()
