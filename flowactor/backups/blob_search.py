"""Finds the blobs that a backup refers to. All functions block.

For each Raft group, a backup has a SQLite state file and the log entries after it. This module
searches the entries and the file's table cells for such ids. Encrypted and compressed values list
their ids in the clear, so the search needs no keys.
"""

from collections.abc import Sequence
from typing import Final

from flowactor.backups.cells import cells_with
from flowactor.backups.manifest import Backup
from flowactor.backups.parts import read_part
from flowactor.codec.blob_ids import BLOB_ID_PREFIX, find_blob_ids
from flowactor.errors import StorageCorrupt, StorageError
from flowactor.stores import Store

_NAMED_MAX: Final = 3


def blob_ids_of(store: Store, backup: Backup) -> tuple[str, ...]:
    """Return the sorted ids that a backup refers to. Unless its manifest lists them, this reads the
    whole backup, and needs temporary space for the state of one group.

    Raises:
        StorageError: the backup is damaged, or there is no temporary space.
    """
    if backup.blob_ids is not None:
        return backup.blob_ids
    found: set[str] = set()
    for copy in backup.groups:
        for part in copy.entries:  # a part has only whole entries
            found.update(find_blob_ids(read_part(store, backup.name, part)))
        try:
            for cell in cells_with(BLOB_ID_PREFIX.encode(), store, backup.name, copy):
                found.update(find_blob_ids(cell))
        except OSError as error:
            raise StorageError(f"cannot use a temporary directory ({error}): set TMPDIR") from error
    return tuple(sorted(found))


def check_blobs_exist(store: Store, backup: Backup, blob_stores: Sequence[Store]) -> int:
    """Return how many blobs a backup refers to. Their content is not checked.

    Raises:
        StorageCorrupt: one of them is in none of the ``blob_stores``.
    """
    needed = blob_ids_of(store, backup)
    present = {found.key for each in blob_stores for found in each.list()}
    if missing := [blob_id for blob_id in needed if blob_id not in present]:
        named = ", ".join(missing[:_NAMED_MAX]) + (", ..." if len(missing) > _NAMED_MAX else "")
        raise StorageCorrupt(
            f"{len(missing)} of the {len(needed)} blobs of the backup {backup.name} are missing"
            f" from {' and '.join(each.where for each in blob_stores)} ({named}): give --blobs once"
            " for each location of blobs. A step that reads a missing blob fails with BlobLost"
        )
    return len(needed)
