"""Durable storage: the log of all groups, the state of each group, and the node's identity.

::

    identity.db       Identity: cluster, node, notes for the next start   rollback journal
    joining           the id with which a new node asks to join           synced once
    marks             VersionsFile: detects old copies of directories     synced every write
    log.db            LogStore: hard state and entries of all groups      WAL, synced every commit
    state-<group>.db  StateStore: rows and their applied index            WAL, synced by checkpoint
    state-<group>-<generation>.db     the same, received from another node
    incoming-<group>-<generation>     IncomingSnapshot: the receipt of a transfer
    copy-<group>-<generation>-<n>.db  SnapshotFile: a copy to send to other nodes
    lock              locked while a process has the directory open

A *group commit* writes the pending log changes of all groups in one transaction. The *generation*
numbers a group's state files, and rises with each installed snapshot. The *WAL* is SQLite's
write-ahead log, and a *VFS* is its replaceable layer for file access.

To start:

1. ``DirectoryDisk`` locks the directory.
2. ``read_identity`` or ``open_identity`` returns the identity of its node.
3. ``LogStore.open`` recovers the log.
4. ``remove_leftovers`` deletes files that ``LogStore.generations`` does not need.
5. ``StateStore`` opens the state of a group and knows its applied index.
6. ``LogStore.recover`` returns the rest for the group's Raft core.
7. From then on only a ``LogWriter`` uses the log.

To stop: ``LogWriter.close``, ``StateStore.cancel_snapshot``, close the state's worker,
``IncomingSnapshot.close``, ``StateStore.close``, ``DirectoryDisk.close``.

The event loop never blocks on storage: blocking calls run in a ``Worker``. ``faults.py`` translates
errors of SQLite to ``StorageError``. ``docs/internals/packages/storage.md`` has the guarantees and
the limits.

**Why SQLite.** It needs no server, recovers from interrupted writes, makes runs searchable, and
works with standard tools. A custom log file would be somewhat faster, but batching narrows the gap
under load. Unlike ``sqlite3``, ``apsw`` has explicit transactions, precise error codes, and virtual
file systems in Python, which let simulations run the real storage code.

**Costs.** ``apsw`` is a compiled dependency. Each statement is expensive in Python, so rows are few
and large. Syncs block, so each file needs a background thread.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.storage.background_reads import Select
    from flowactor.storage.directory import DirectoryDisk
    from flowactor.storage.file_names import remove_leftovers, state_file
    from flowactor.storage.identity_file import (
        IDENTITY_FILE,
        OUTDATED,
        RESTORING,
        Identity,
        change_cluster,
        forget_disk_id,
        keep_disk_id,
        open_identity,
        read_identity,
        remember,
    )
    from flowactor.storage.log_store import LogSize, LogStore
    from flowactor.storage.snapshot_import import IncomingSnapshot
    from flowactor.storage.snapshots import Chunk, Image, SnapshotFile
    from flowactor.storage.state_files import StateFiles
    from flowactor.storage.state_store import StateStore
    from flowactor.storage.versions_file import (
        VERSIONS_FILE,
        DirectoryVersion,
        KnownVersions,
        VersionsFile,
    )
    from flowactor.storage.workers import InlineWorker, ThreadWorker
    from flowactor.storage.writer import LogStatistics, LogWriter
else:
    import_on_first_use()

__all__ = [
    "IDENTITY_FILE",
    "OUTDATED",
    "RESTORING",
    "VERSIONS_FILE",
    "Chunk",
    "DirectoryDisk",
    "DirectoryVersion",
    "Identity",
    "Image",
    "IncomingSnapshot",
    "InlineWorker",
    "KnownVersions",
    "LogSize",
    "LogStatistics",
    "LogStore",
    "LogWriter",
    "Select",
    "SnapshotFile",
    "StateFiles",
    "StateStore",
    "ThreadWorker",
    "VersionsFile",
    "change_cluster",
    "forget_disk_id",
    "keep_disk_id",
    "open_identity",
    "read_identity",
    "remember",
    "remove_leftovers",
    "state_file",
]
