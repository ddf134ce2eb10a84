"""Restores a backup into the data directory of a new cluster with one node.

This module writes each group's state file, and passes its entries to ``cluster.restoring_copies``,
which applies them in slices and rewrites the membership, with the same code as ``flowactor
restore``. It all goes through ``ports.Disk``, so it also runs on the simulator's disks.

The first write creates an identity that is marked as ``RESTORING``, and the last write removes that
flag. A node refuses such a directory, so a crash at any point leaves either an unused directory, a
refused one, or the complete result. After an ordinary error, the restore deletes its files again.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.backups.manifest import Backup, GroupCopy, Part
from flowactor.backups.parts import decode_entries, read_part
from flowactor.cluster.restoring_copies import (
    add_group,
    begin_directory,
    copy_name,
    finish_directory,
)
from flowactor.errors import ConfigurationError, StorageError
from flowactor.identity import ClusterId, NodeId
from flowactor.limits import LEVEL
from flowactor.ports import Disk, Entropy
from flowactor.raft import Entry
from flowactor.storage import IDENTITY_FILE
from flowactor.storage.directory import LOCK_FILE
from flowactor.stores import Store
from flowactor.transport.addresses import reachable

Progress = Callable[[int, int], None]
"""Is called with the bytes that are done and the bytes of the whole backup."""

_ID_BYTES: Final = 8


@frozen
class RestoredCluster:
    """The ids of a restored cluster and of its only node."""

    cluster: ClusterId
    node: NodeId


def restore_backup(
    store: Store,
    backup: Backup,
    disk: Disk,
    *,
    address: str,
    entropy: Entropy,
    now_ns: int,
    progress: Progress | None = None,
    is_inspection: bool = False,
) -> RestoredCluster:
    """Write all groups of a backup to an empty directory. Blocks.

    After an error the directory is empty again. After a crash it is marked, so that no node starts
    with it.

    Args:
        store: where the backup is.
        backup: what to restore.
        disk: the directory.
        address: the ``HOST:PORT`` at which others will reach the new node.
        entropy: draws the ids of the cluster and the directory.
        now_ns: the wall clock.
        progress: is called after each part.
        is_inspection: the node will only answer reads, and its runs stay as they are.

    Raises:
        ConfigurationError: the directory is not empty, the address is invalid, or the backup needs
            a newer flowactor.
        StorageCorrupt: the backup is damaged.
        StorageError: the directory cannot be written to.
    """
    reachable(address)  # raises if the address is invalid
    if backup.level > LEVEL:
        raise ConfigurationError(
            f"the backup {backup.name} has level {backup.level}, but this flowactor supports only"
            f" levels up to {LEVEL}: install a newer flowactor"
        )
    _check_empty(disk)
    reader = _PartReader(store, backup, progress)
    cluster = ClusterId(entropy.token_hex(_ID_BYTES))
    disk_id = entropy.token_hex(_ID_BYTES)
    try:
        begin_directory(disk, now_ns)
        for copy in backup.groups:
            _write_state(disk, copy, reader)
            add_group(disk, copy.group, copy.start, reader.entries(copy))
        source = (backup.cluster, backup.time_ns)
        node = finish_directory(
            disk,
            cluster=cluster,
            disk_id=disk_id,
            address=address,
            source=source,
            is_inspection=is_inspection,
        )
    except BaseException:
        with suppress(StorageError):
            _empty(disk)
        raise
    return RestoredCluster(cluster, node)


class _PartReader:
    """Reads the parts of a backup, and reports the progress."""

    def __init__(self, store: Store, backup: Backup, progress: Progress | None) -> None:
        self._store: Final = store
        self._name: Final = backup.name
        self._progress: Final = progress
        self._total_bytes: Final = backup.size_bytes
        self._done_bytes = 0

    def read(self, part: Part) -> bytes:
        data = read_part(self._store, self._name, part)
        self._done_bytes += len(data)
        if self._progress is not None:
            self._progress(self._done_bytes, self._total_bytes)
        return data

    def entries(self, copy: GroupCopy) -> Iterator[Entry]:
        for part in copy.entries:
            yield from decode_entries(self.read(part))


def _write_state(disk: Disk, copy: GroupCopy, reader: _PartReader) -> None:
    with closing(disk.open(copy_name(copy.group))) as file:
        offset = 0
        for part in copy.state:
            file.write(offset, reader.read(part))
            offset += part.size_bytes
        file.sync()


def _files(disk: Disk) -> list[str]:
    return [name for name in disk.names() if name != LOCK_FILE]


def _check_empty(disk: Disk) -> None:
    if _files(disk):
        raise not_empty(disk.describe())


def not_empty(where: str) -> ConfigurationError:
    """Return the error for a directory that cannot be restored into."""
    return ConfigurationError(
        f"{where} is not empty: restore into a new directory. If it is left over from an"
        " interrupted restore, delete it first"
    )


def _empty(disk: Disk) -> None:
    """Delete what a failed restore has written. The identity marks the directory as unfinished, so
    it goes last.
    """
    for name in sorted(_files(disk), key=lambda name: name.startswith(IDENTITY_FILE)):
        disk.remove(name)
