"""State stores on any disk: reads include the overlay, and flushes are atomic."""

import apsw
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flowactor.errors import StorageCorrupt
from flowactor.ports import RowWrite
from flowactor.storage import DirectoryDisk, StateStore
from tests.storage.building import ONE, TABLES, StallingWorker, run_row
from tests.storage.faulty_vfs import faulty_vfs
from tests.storage.state_store_cases import (
    opened,
    test_close_flushes,
    test_groups_have_separate_files,
    test_index_without_rows_is_flushed,
    test_large_flush_is_checkpointed,
    test_missing_table_is_created,
    test_other_columns_are_refused,
    test_rows_stay_visible_during_a_flush,
    test_value_of_a_wrong_type_poisons,
)

__all__ = [
    "test_close_flushes",
    "test_groups_have_separate_files",
    "test_index_without_rows_is_flushed",
    "test_large_flush_is_checkpointed",
    "test_missing_table_is_created",
    "test_other_columns_are_refused",
    "test_rows_stay_visible_during_a_flush",
    "test_value_of_a_wrong_type_poisons",
]


@pytest.fixture
def store(disk):
    store = opened(disk)
    yield store
    store.close()


def test_new_state_is_empty(store):
    """A group without a file has no rows and index 0."""
    assert (store.applied_index, store.durable_index, store.dirty) == (0, 0, False)
    assert store.get("runs", ("a", 1)) is None
    assert store.scan("runs") == []


def test_rows_are_read_before_they_are_flushed(store):
    """Written rows are visible at once. The applied index advances with the flush."""
    store.write([run_row("a", 1)], 5)
    assert store.get("runs", ("a", 1)) == ("open", b"x")
    assert store.scan("runs", ("a",)) == [("a", 1, "open", b"x")]
    assert (store.applied_index, store.dirty) == (0, True)
    assert store.select("SELECT count(*) FROM runs") == [(0,)]
    store.flush()
    assert (store.applied_index, store.dirty) == (5, False)
    assert store.select("SELECT count(*) FROM runs") == [(1,)]


def test_sqlite_keeps_no_copies_of_large_rows(directory_disk):
    """Each number of rows has its own statement, and a cached one would keep its parameters."""
    store, data = opened(directory_disk), bytes(100_000)
    before = apsw.memory_used()
    for count in range(1, 21):
        store.write([RowWrite("variables", (str(n),), (data,)) for n in range(count)], count)
        store.flush()
    assert apsw.memory_used() - before < 5_000_000  # the page cache; the rows have 21 MB
    store.close()


def test_an_empty_table_is_searched_only_once(store, monkeypatch):
    """Until its first row is flushed."""
    store.write([run_row("a", 1)], 1)
    assert store.get("runs", ("b", 1)) is None
    with monkeypatch.context() as patch:
        patch.delattr(StateStore, "select")
        assert store.get("runs", ("c", 1)) is None
    store.flush()
    assert store.get("runs", ("a", 1)) == ("open", b"x")


def test_deleted_row_is_gone_at_once(store):
    """A deletion hides the flushed row, and the flush removes it."""
    store.write([run_row("a", 1), run_row("a", 2)], 1)
    store.flush()
    store.write([RowWrite("runs", ("a", 1), None), RowWrite("runs", ("z", 9), None)], 2)
    assert store.get("runs", ("a", 1)) is None
    assert store.scan("runs") == [("a", 2, "open", b"x")]
    store.flush()
    assert store.select("SELECT run, number FROM runs") == [("a", 2)]


def test_scan_is_in_key_order(store):
    """Flushed and waiting rows are returned in one sorted list, also with a prefix of the key."""
    store.write([run_row(run, number) for run in "ca" for number in (10, 2)], 1)
    store.flush()
    store.write([run_row("b", 1), run_row("a", 5), run_row("c", 2, "closed")], 2)
    keys = [row[:2] for row in store.scan("runs")]
    assert keys == [("a", 2), ("a", 5), ("a", 10), ("b", 1), ("c", 2), ("c", 10)]
    assert [row[1:3] for row in store.scan("runs", ("c",))] == [(2, "closed"), (10, "open")]
    assert store.scan("runs", ("c", 2)) == [("c", 2, "closed", b"x")]


def test_candidates_miss_no_row(disk):
    """Whether it waits, is being flushed, or is in the file."""
    worker = StallingWorker()
    store = opened(disk, worker)
    store.write([run_row("a", 1)], 1)
    for step in (store.flush, worker.close):
        assert store.candidates({"runs": ("a",)}) == {"runs"}
        step()
    assert store.candidates({"runs": ("a",)}) == {"runs"}
    assert store.candidates({"runs": ("b",)}) == set()
    store.close()


def test_failed_flush_does_not_hide_newer_rows(faulty):
    """Rows that found no space do not replace rows that were written later."""
    device, disk = faulty
    worker, told = StallingWorker(), []
    store = StateStore(disk, ONE, TABLES, worker, on_failure=told.append)
    store.write([run_row("a", 1, data=b"old"), run_row("b", 1)], 1)
    store.flush()
    store.write([run_row("a", 1, data=b"new")], 2)
    device.full = "state-1.db-wal"
    worker.run_job()
    worker.deliver()
    device.full = ""
    assert store.get("runs", ("a", 1)) == ("open", b"new")
    store.close()
    again = opened(disk)
    assert again.scan("runs") == [("a", 1, "open", b"new"), ("b", 1, "open", b"x")]
    again.close()


def test_failed_checkpoint_does_not_affect_a_flush(faulty):
    """The flush must still find its rows. An index that is written without them would be another
    state after a crash.
    """
    device, disk = faulty
    worker, told = StallingWorker(), []
    store = StateStore(disk, ONE, TABLES, worker, on_failure=told.append)
    store.write([run_row("a", number, data=bytes(3000)) for number in range(50)], 1)
    store.flush()
    worker.run_job()
    worker.deliver()
    store.checkpoint()
    store.write([run_row("b", 1)], 2)
    store.flush()
    device.full = "state-1.db"
    worker.run_job()
    worker.deliver()
    assert len(told) == 1
    device.full = ""
    worker.run_job()
    worker.deliver()
    assert store.applied_index == 2
    assert store.select("SELECT run FROM runs WHERE run = 'b'") == [("b",)]
    assert store.scan("runs", "b") == [("b", 1, "open", b"x")]
    store.close()


def test_flush_without_changes_needs_no_transaction(store):
    """``done`` is called at once."""
    done = []
    store.flush(lambda: done.append(1))
    assert done == [1]


def test_file_that_is_no_database_is_refused(directory_disk, tmp_path):
    """The error names the damaged file."""
    (tmp_path / "node" / "state-1.db").write_bytes(b"something else entirely" * 1000)
    with pytest.raises(StorageCorrupt, match=r"state-1\.db is damaged"):
        opened(directory_disk)


KEYS = st.tuples(st.sampled_from(["a", "b", "é"]), st.integers(-2, 2))
STEPS = st.lists(
    st.one_of(
        st.tuples(KEYS, st.none() | st.tuples(st.sampled_from(["open", "closed"]), st.binary())),
        st.just("flush"),
        st.just("reopen"),
    ),
    max_size=30,
)


@pytest.mark.long
@settings(max_examples=max(50, settings.default.max_examples // 2))
@given(steps=STEPS)
def test_store_is_a_sorted_mapping(tmp_path_factory, steps):
    """After any sequence of writes, flushes and restarts, reads agree with a plain mapping."""
    with faulty_vfs() as (_, name):
        disk = DirectoryDisk(tmp_path_factory.mktemp("state"), name)
        store, model = opened(disk), {}
        for index, step in enumerate(steps, start=1):
            if step == "flush":
                store.flush()
            elif step == "reopen":
                store.close()
                store = opened(disk)
            else:
                key, values = step
                store.write([RowWrite("runs", key, values)], index)
                model[key] = values
            alive = sorted((*key, *values) for key, values in model.items() if values is not None)
            assert store.scan("runs") == alive
            assert store.scan("runs", ("a",)) == [row for row in alive if row[0] == "a"]
            assert store.get("runs", ("a", 1)) == model.get(("a", 1))
        store.close()
        disk.close()
