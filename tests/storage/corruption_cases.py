"""Tests of corrupt logs that run on both real and simulated disks."""

import pytest

from flowactor.errors import StorageCorrupt
from flowactor.raft.log import size_bytes
from flowactor.storage import LogStore
from tests.storage.building import EVERYTHING, ONE, append, entries, entry, opened_log


def test_state_ahead_of_its_log_is_corruption(disk):
    """The missing entries were applied, so they were acknowledged and then lost."""
    with opened_log(disk) as store:
        store.persist([(ONE, append(3))])
        with pytest.raises(StorageCorrupt, match=r"group 1: .*applied 4 beyond the end 3"):
            store.recover(ONE, 4, EVERYTHING)


def test_missing_entry_is_corruption(disk):
    """Recovery and reads report a gap in the log and name the entry. Such a log cannot be
    opened again.
    """
    with opened_log(disk) as store:
        store.persist([(ONE, append(9))])
        store._connection.execute("DELETE FROM entry WHERE idx = 4")
        for call in (lambda: store.recover(ONE, 0, EVERYTHING), lambda: store.read(ONE, 2, 6, 999)):
            with pytest.raises(StorageCorrupt, match="entry 4 of group 1 is missing"):
                call()
        assert store.recover(ONE, 6, size_bytes(entry(6))).entries == entries(6, 9)
    with pytest.raises(StorageCorrupt, match="rows of group 1 are missing or misplaced"):
        LogStore.open(disk)
