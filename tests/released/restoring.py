"""Restores a backup that an earlier release made."""

from contextlib import closing

from attrs import evolve

from flowactor.backups.catalog import find_backup
from flowactor.backups.restore import restore_backup
from flowactor.storage import DirectoryDisk
from flowactor.stores import open_store
from tests.cluster.harness import SeededEntropy


def restored(kept):
    """Return the cluster of one node that the backup in the archive gives."""
    store, address = open_store(kept.folder / "backups"), kept.addresses[0]
    kept.directory(1).rename(kept.folder / "replaced")
    with closing(DirectoryDisk(kept.directory(1))) as disk:
        settings = {"address": address, "entropy": SeededEntropy(6), "now_ns": kept.now_ns}
        restore_backup(store, find_backup(store, None), disk, **settings)
    return evolve(kept, addresses=(address,))
