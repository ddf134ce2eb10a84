"""Tests of the state store that run on both real and simulated disks."""

import pytest

from flowactor.errors import StoragePoisoned, StorageRefused
from flowactor.ports import RowWrite, Table
from flowactor.storage import InlineWorker, StateStore
from tests.storage.building import ONE, RUNS, TABLES, TWO, StallingWorker, run_row


def unexpected(error):
    raise AssertionError from error


def opened(disk, worker=None, group=ONE, tables=TABLES):
    worker = InlineWorker() if worker is None else worker
    return StateStore(disk, group, tables, worker, on_failure=unexpected)


def test_index_without_rows_is_flushed(disk):
    """An entry that changed no row still advances the applied index."""
    store = opened(disk)
    store.write([], 7)
    assert store.dirty
    store.flush()
    store.close()
    again = opened(disk)
    assert (again.applied_index, again.durable_index) == (7, 7)
    again.close()


def test_close_flushes(disk):
    """After a clean shutdown, no entries of the log need to be applied again."""
    store = opened(disk)
    store.write([run_row("a", 1)], 3)
    store.close()
    again = opened(disk)
    assert (again.applied_index, again.get("runs", ("a", 1))) == (3, ("open", b"x"))
    again.close()


def test_groups_have_separate_files(disk):
    """The rows of one group are not visible in another."""
    one, two = opened(disk), opened(disk, group=TWO)
    one.write([run_row("a", 1)], 3)
    one.flush()
    assert (two.get("runs", ("a", 1)), two.applied_index) == (None, 0)
    one.close()
    two.close()


def test_rows_stay_visible_during_a_flush(disk):
    """Reads find the rows that the worker is writing, unless newer rows replace them. All flushes
    that are requested meanwhile share the next one.
    """
    worker = StallingWorker()
    store = opened(disk, worker)
    done = []
    store.write([run_row("a", 1, data=b"1"), run_row("b", 1), run_row("c", 1)], 1)
    store.flush(lambda: done.append("first"))
    store.write([run_row("a", 1, data=b"2"), RowWrite("runs", ("b", 1), None)], 2)
    store.flush(lambda: done.append("second"))
    store.flush(lambda: done.append("third"))
    assert (len(worker), store.scan("runs", "a")) == (1, [("a", 1, "open", b"2")])
    assert store.get("runs", ("c", 1)) == ("open", b"x")
    worker.run_job()
    assert (done, store.get("runs", ("b", 1))) == ([], None)
    worker.deliver()
    assert (done, store.applied_index, len(worker)) == (["first"], 1, 1)
    assert store.scan("runs") == [("a", 1, "open", b"2"), ("c", 1, "open", b"x")]
    worker.run_job()
    worker.deliver()
    assert (done, store.applied_index, store.dirty) == (["first", "second", "third"], 2, False)
    assert len(worker) == 0
    store.close()


@pytest.mark.long
def test_large_flush_is_checkpointed(disk):
    """When the WAL is large enough, its rows are synced automatically and survive a power cut."""
    store = opened(disk)
    store.write([run_row("a", number, data=bytes(10_000)) for number in range(600)], 4)
    store.flush()
    assert (store.applied_index, store.durable_index) == (4, 4)
    store.close()


def test_other_columns_are_refused(disk):
    """The error has the columns of the file and the declared ones."""
    opened(disk).close()
    changed = Table(RUNS.name, RUNS.key, (("status", "TEXT"),))
    with pytest.raises(
        StorageRefused, match=r"data BLOB, but this flowactor expects .* status TEXT:"
    ):
        opened(disk, tables=(changed,))


def test_missing_table_is_created(disk):
    """Other tables keep their rows."""
    store = opened(disk, tables=(RUNS,))
    store.write([run_row("a", 1)], 1)
    store.close()
    store = opened(disk)
    assert (store.scan("variables"), len(store.scan("runs"))) == ([], 1)
    store.close()


def test_value_of_a_wrong_type_poisons(disk):
    """A row that does not fit its table is a bug. The store ends, and the file is not changed."""
    told = []
    store = StateStore(disk, ONE, TABLES, InlineWorker(), on_failure=told.append)
    store.write([run_row("a", 1), RowWrite("runs", ("b", "no number"), ("open", b""))], 1)
    store.flush()
    store.close()
    assert "this is a bug" in str(told[0])
    assert [type(error) for error in told] == [StoragePoisoned]
    again = opened(disk)
    assert (again.applied_index, again.scan("runs")) == (0, [])
    again.close()
