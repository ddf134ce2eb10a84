"""Writing backups to a store, finding them, and deleting old ones."""

import threading
from hashlib import blake2b

import pytest
import trio

from flowactor.backups import manifest, parts
from flowactor.backups import writer as writer_module
from flowactor.backups.catalog import ABANDONED_SECONDS, find_backup, list_backups
from flowactor.backups.writer import BackupWriter, check_writable, checked_keep
from flowactor.errors import (
    ConfigurationError,
    InvalidInput,
    NotFound,
    StorageCorrupt,
    Unavailable,
)
from flowactor.raft import Entry, EntryKind
from flowactor.storage import Image
from flowactor.stores import open_store, read_object
from tests.backups.clocked_store import START, Store

STATE = bytes(range(250))
IMAGE = Image(7, len(STATE), blake2b(STATE, digest_size=32).digest())
ENTRIES = [Entry(3, index, EntryKind(index % 3), bytes(index * 4)) for index in range(8, 14)]


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(parts, "PART_BYTES", 100)
    return Store()


def writer_at(store, second, cluster="ours"):
    return BackupWriter(
        store, cluster=cluster, origin="", time_ns=second * 10**9, level=6, token="ab"
    )


async def fill(writer, state=STATE):
    group = writer.group(0, START)
    for entry in ENTRIES:
        await group.add_entries([entry])
    for offset in range(0, len(state), 50):
        await group.add_state(state[offset : offset + 50])
    await group.finish(IMAGE, 13)


async def write(store, second, keep=None, cluster="ours"):
    async with writer_at(store, second, cluster) as writer:
        await fill(writer)
        return await writer.commit(keep=keep)


def seconds_in(store):
    return [backup.time_ns // 10**9 for backup in list_backups(store).backups]


async def test_a_backup_is_read_as_it_was_written(store):
    """The state and the entries are split into parts, which the manifest lists."""
    backup = await write(store, 61)
    assert (find_backup(store), backup.name) == (backup, "19700101T000101.000Z-ours-ab")
    (copy,) = find_backup(store, backup.name).groups
    state, entries = (
        [parts.read_part(store, backup.name, part) for part in kind]
        for kind in (copy.state, copy.entries)
    )
    assert (copy.start, b"".join(state), len(state)) == (START, STATE, 3)
    assert [entry for data in entries for entry in parts.decode_entries(data)] == ENTRIES


async def test_a_backup_is_written_to_a_directory(tmp_path):
    """A store that blocks is used from a thread, and the test of the store leaves nothing."""
    store = open_store(tmp_path)
    await check_writable(store)
    assert store.list() == []
    assert await write(store, 1) == find_backup(store)


async def test_keep_deletes_only_older_backups_of_this_cluster(store):
    """Other clusters, renamed backups and unrelated objects stay."""
    await write(store, 1, cluster="theirs")
    oldest = await write(store, 2)
    for found in store.list(oldest.name):
        store.put(found.key.replace(oldest.name, "pinned"), read_object(store, found.key))
    store.put("notes/readme", b"")
    await write(store, 3)
    assert (await write(store, 4, keep=2)).deleted == (oldest.name,)
    assert (seconds_in(store), store.list(oldest.name)) == ([1, 2, 3, 4], [])
    assert store.list("notes")


async def test_concurrent_backups_do_not_delete_each_other(store):
    """A backup that finishes late deletes neither a newer backup nor itself."""
    await write(store, 9, keep=1)
    await write(store, 5, keep=1)
    assert seconds_in(store) == [5, 9]


async def test_a_failed_backup_deletes_its_parts_and_nothing_else(store):
    """Neither a damaged transfer nor a cancellation changes the store."""
    await write(store, 1)
    before = store.list()
    with pytest.raises(Unavailable, match="corrupted in transit"):
        async with writer_at(store, 2) as writer:
            await fill(writer, STATE[::-1])
    with trio.CancelScope() as scope:
        async with writer_at(store, 3) as writer:
            await fill(writer)
            scope.cancel()
            await writer.commit(keep=1)
    assert store.list() == before


@pytest.mark.parametrize("hangs_at", ["state-000001", "manifest.json"])
async def test_a_store_that_hangs_does_not_delay_a_cancellation(store, monkeypatch, hangs_at):
    """When the store continues, the backup ends up either complete or absent."""
    monkeypatch.setattr(writer_module, "CLEANUP_SECONDS", 0.01)
    continues, cleaned = threading.Event(), threading.Event()
    put, discard = store.put, writer_module._Folder.discard
    monkeypatch.setattr(writer_module._Folder, "discard", lambda it: (discard(it), cleaned.set()))

    def slow_put(key, data):
        if key.endswith(hangs_at):
            trio.from_thread.run_sync(scope.cancel)
            continues.wait(10)
        put(key, data)

    store.blocks, store.put = True, slow_put
    with trio.CancelScope() as scope:
        await write(store, 1)
    assert store.list()
    assert not any(found.key.endswith(hangs_at) for found in store.list())
    continues.set()
    assert await trio.to_thread.run_sync(cleaned.wait, 10)
    is_complete = hangs_at == "manifest.json"
    assert (seconds_in(store), len(store.list())) == (([1], 7) if is_complete else ([], 0))


async def test_only_abandoned_parts_of_this_cluster_are_cleaned_up(store):
    """A backup that may be in progress stays, and one that lost its parts gets no manifest."""
    abandoned, foreign, slow = (
        writer_at(store, 1),
        writer_at(store, 1, "theirs"),
        writer_at(store, 2),
    )
    await fill(abandoned)
    await fill(foreign)
    store.seconds = 10
    await fill(slow)
    store.seconds = ABANDONED_SECONDS + 1
    await write(store, 3)
    assert list_backups(store).incomplete == (foreign.name, slow.name)
    with pytest.raises(NotFound, match="in progress or was interrupted"):
        find_backup(store, slow.name)
    with pytest.raises(Unavailable, match="was deleted or changed"):
        await abandoned.commit()


async def test_an_interrupted_pruning_leaves_no_damaged_backup(store):
    """The new backup succeeds with a warning, and the old one is no longer listed as complete."""
    old = await write(store, 1)
    store.deletes_left = 2
    assert "could not be deleted: the store is down" in (await write(store, 2, keep=1)).warning
    assert (seconds_in(store), list_backups(store).incomplete) == ([2], (old.name,))


async def test_a_damaged_manifest_is_neither_skipped_nor_counted(store):
    """The newest backup is not silently replaced by an older one, and takes no place in `keep`."""
    await write(store, 1)
    key = f"{(await write(store, 2)).name}/manifest.json"
    data = read_object(store, key)
    for damaged in (data.replace(b'"level": 6', b'"level": 4'), data[:50], b"[]", b"\xff"):
        store.put(key, damaged)
        with pytest.raises(StorageCorrupt, match=r"manifest\.json is damaged"):
            find_backup(store)
    newest = await write(store, 3, keep=2)
    assert (seconds_in(store), find_backup(store)) == ([1, 3], newest)


async def test_a_newer_format_is_refused(store, monkeypatch):
    """The error asks for a newer flowactor."""
    with monkeypatch.context() as patch:
        patch.setattr(manifest, "FORMAT", manifest.FORMAT + 1)
        await write(store, 1)
    with pytest.raises(ConfigurationError, match="install a newer flowactor"):
        find_backup(store)


@pytest.mark.parametrize("keep", [0, -1, 1.5, True, "2"], ids=repr)
def test_keep_is_a_positive_integer(keep):
    """No value of `keep` can delete all backups."""
    with pytest.raises(InvalidInput, match="at least 1"):
        checked_keep(keep)
