"""The state files of a group."""

from itertools import pairwise

import pytest

from flowactor.ports import RowWrite, Table
from flowactor.storage import DirectoryDisk, InlineWorker, SnapshotFile, StateFiles, StateStore
from flowactor.storage.plain_files import SystemFile

ROWS = Table("rows", (("name", "TEXT"),), (("value", "INTEGER"),))


def ignore(_):
    pass


@pytest.fixture
def disk(tmp_path):
    disk = DirectoryDisk(tmp_path)
    yield disk
    disk.close()


def files(disk, generation=0):
    return StateFiles(disk, 1, [ROWS], InlineWorker(), on_failure=ignore, generation=generation)


def receive(states, copy):
    """Transfer a whole copy as the next state."""
    told = []
    incoming = states.incoming()
    incoming.begin(copy.image, ignore)
    copy.read_chunk(
        0,
        copy.image.size_bytes,
        lambda chunk: incoming.write_chunk(chunk.offset, chunk.data, chunk.checksum, ignore),
    )
    incoming.finish(told.append)
    assert told == [None]


def test_received_state_replaces_the_current_one(disk, tmp_path):
    """After ``replace`` the received rows and their index are in use. The old file and the receipt
    are deleted, and the next start opens the new file.
    """
    other_disk = DirectoryDisk(tmp_path / "other")
    other, copies = files(other_disk), []
    other.current.write([RowWrite("rows", ("a",), (1,))], 7)
    other.current.flush()
    other.copy(copies.append)
    (copy,) = copies
    assert isinstance(copy, SnapshotFile)
    states = files(disk)
    states.current.write([RowWrite("rows", ("b",), (2,))], 3)
    receive(states, copy)
    assert states.replace() is states.current
    assert states.current.scan("rows") == [("a", 1)]
    assert states.current.applied_index == states.current.durable_index == 7
    states.current.write([RowWrite("rows", ("c",), (3,))], 8)
    states.stop()
    states.close()
    states_and_copies = {name.partition(".")[0] for name in disk.names()}
    assert states_and_copies == {"lock", "state-1-1"}
    again = files(disk, generation=1)
    assert again.current.scan("rows") == [("a", 1), ("c", 3)]
    again.close()
    other.stop()
    other.close()
    assert not [name for name in other_disk.names() if name.startswith("copy")]
    other_disk.close()


def test_requested_checkpoint_makes_rows_durable(disk):
    """The size of the WAL does not matter."""
    state = StateStore(disk, 1, [ROWS], InlineWorker(), on_failure=ignore)
    state.write([RowWrite("rows", ("a",), (1,))], 7)
    state.flush()
    assert (state.applied_index, state.durable_index) == (7, 0)
    state.checkpoint()
    assert state.durable_index == 7
    state.close()


def test_a_large_copy_is_written_and_deleted_in_synced_slices(disk, monkeypatch):
    """The kernel never has much to write or discard at once, which would delay the log's syncs."""
    sizes, sync = [0], SystemFile.sync
    monkeypatch.setattr(
        SystemFile, "sync", lambda file: (sizes.append(file.size_bytes()), sync(file))
    )
    states, copies = files(disk), []
    rows = [RowWrite("rows", (f"{n}{'x' * 100_000}",), (n,)) for n in range(300)]
    states.current.write(rows, 1)
    states.current.flush(lambda: None)
    states.current.snapshot(copies.append)
    copies[0].discard()
    states.close()
    assert max(sizes) > 20_000_000
    assert max(abs(a - b) for a, b in pairwise([*sizes, 0])) < 10_000_000
    assert not disk.exists(copies[0].name)
