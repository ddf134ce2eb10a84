"""The store in a directory."""

import errno
import os
from pathlib import Path

import pytest

from flowactor.errors import ConfigurationError, StorageFull
from flowactor.stores import directory, open_store, read_object


def test_an_object_is_synced_before_and_after_its_rename(tmp_path, monkeypatch):
    """New folders, the data and the final name all reach the disk, in this order."""
    synced = []

    def note(descriptor):
        synced.append(os.path.relpath(Path(f"/proc/self/fd/{descriptor}").readlink(), tmp_path))

    monkeypatch.setattr(directory, "sync_data", note)
    monkeypatch.setattr(os, "fsync", note)
    open_store(tmp_path / "store").put("a/key", b"data")
    assert synced == [".", "store", "store/a/key.partial-1", "store/a"]


def test_a_full_disk_leaves_nothing_behind(tmp_path, monkeypatch):
    """The error says what to do, and the temporary file is deleted."""

    def full(_descriptor):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(directory, "sync_data", full)
    with pytest.raises(StorageFull, match="free some space"):
        open_store(tmp_path).put("a/key", b"data")
    assert list(tmp_path.iterdir()) == []


def test_the_file_of_a_killed_writer_is_listed_and_not_reused(tmp_path):
    """A temporary file may belong to another writer, so only a delete touches it."""
    (tmp_path / "key.partial-1").write_bytes(b"half")
    store = open_store(tmp_path)
    store.put("key", b"data")
    assert [read_object(store, each.key) for each in store.list()] == [b"data", b"half"]


def test_empty_folders_are_deleted(tmp_path):
    """Only the store's own directory remains after its last object."""
    store = open_store(tmp_path / "store")
    store.put("a/b/key", b"")
    store.delete("a/b/key")
    assert list(tmp_path.rglob("*")) == [tmp_path / "store"]


def test_a_file_is_not_a_store(tmp_path):
    """Writing and listing both name the path."""
    (tmp_path / "file").touch()
    store = open_store(tmp_path / "file")
    for use in (lambda: store.put("key", b""), store.list):
        with pytest.raises(ConfigurationError, match=r"cannot .*/file.*check the path"):
            use()
