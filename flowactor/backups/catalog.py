"""Finds the backups in a store, and deletes old and abandoned ones. All functions block.

Only a backup that has just written its manifest deletes anything, and only in folders whose name
has its own cluster id.

- It deletes the complete backups of its origin beyond the newest ``keep``, but never itself or a
  newer backup. So concurrent backups cannot delete each other. A backup with a damaged manifest is
  neither counted nor deleted.
- The manifest is deleted first. An interruption therefore leaves an incomplete folder, and not a
  damaged backup.
- A folder without a manifest is deleted once nothing has been written to it for an hour, by the
  store's clock. A writer checks that all its parts still exist before it writes the manifest.

``tests/backups/test_writer.py`` checks the deletions.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.backups.manifest import (
    MANIFEST,
    Backup,
    backup_name,
    cluster_in_name,
    decode_manifest,
)
from flowactor.errors import ConfigurationError, InvalidInput, NotFound, StorageCorrupt, Unavailable
from flowactor.limits import NANOSECONDS
from flowactor.stores import Store, StoredObject, read_object

ABANDONED_SECONDS: Final = 3600
"""A folder without a manifest is deleted once nothing has been written to it for this long. A
backup in progress writes far more often, because leaders drop a copy that is not being read."""


@frozen
class Catalog:
    """The content of a store.

    Attributes:
        backups: the complete backups, oldest first. Only their manifests have been checked.
        unreadable: the errors of the backups whose manifests cannot be used, by name.
        incomplete: the names of the backups that are in progress or were interrupted.
        vanished: the names of listed backups that could not be found a moment later. Usually they
            have just been pruned.
    """

    backups: tuple[Backup, ...]
    unreadable: dict[str, StorageCorrupt | ConfigurationError]
    incomplete: tuple[str, ...]
    vanished: tuple[str, ...] = ()


def list_backups(store: Store) -> Catalog:
    """Return the backups of all clusters in the store. Other objects are ignored."""
    return _catalog(store, _folders(store))


def newest_backups(store: Store) -> list[Backup]:
    """Return the newest backup of each cluster in the store. The newest of all comes last.

    Raises:
        NotFound: there is no complete backup.
        StorageCorrupt, ConfigurationError: the manifest of one of them cannot be used. An older
            backup is never chosen instead, because that would silently lose more data.
        Unavailable: the store cannot be reached, or contradicts itself.
    """
    catalog = list_backups(store)
    newest = {(backup.cluster, backup.origin): backup for backup in catalog.backups}
    # Names sort by time, so a greater name is at least as new as the newest readable backup.
    newest_readable = {b.cluster: backup_name(b.cluster, b.time_ns, "") for b in catalog.backups}
    for name in sorted((*catalog.unreadable, *catalog.vanished), reverse=True):
        if (cluster := cluster_in_name(name)) and name > newest_readable.get(cluster, ""):
            raise catalog.unreadable.get(name) or Unavailable(
                f"{store.where} lists the backup {name}, but does not find its manifest: try again"
            )
    if not newest:
        raise NotFound(
            f"there is no complete backup in {store.where}: give the location that was used to"
            " create the backups, without the name of a backup"
        )
    return sorted(newest.values(), key=_age_order)


def find_backup(store: Store, name: str | None = None) -> Backup:
    """Return the backup with this name, or the newest one.

    Raises:
        InvalidInput: there is no name, and the store has backups of several clusters. The newest
            may then be of a test copy, or of an empty cluster that has replaced a lost one.
        NotFound: there is no such backup.
        StorageCorrupt, ConfigurationError: its manifest cannot be used.
    """
    if name is None:
        newest = newest_backups(store)
        if len(newest) > 1:
            choices = ", ".join(f"{each.name} ({each.size_bytes:,} bytes)" for each in newest)
            raise InvalidInput(
                f"{store.where} has backups of {len(newest)} clusters, such as a test copy or a"
                " cluster that was restored or recreated: add the name of the backup after the"
                f" URL. The newest backup of each cluster: {choices}"
            )
        return newest[0]
    catalog = list_backups(store)
    name = name.rstrip("/")
    if name in catalog.unreadable:
        raise catalog.unreadable[name]
    for backup in catalog.backups:
        if backup.name == name:
            return backup
    # The name is not repeated unless it exists: it may be a misplaced URL with credentials.
    if name in catalog.incomplete:
        raise NotFound(f"the backup {name} is in progress or was interrupted: use another backup")
    raise NotFound(f"{store.where} has no backup of this name: see `flowactor backup list`")


def prune(store: Store, new: Backup, keep: int | None) -> Iterator[str]:
    """Delete what the complete backup ``new`` makes obsolete, and yield the name of each complete
    backup that is deleted.

    Only folders whose generated name has the cluster of ``new`` are touched, and only backups with
    its origin are counted and deleted. A backup that is newer than ``new`` always stays, so that
    two concurrent backups cannot delete each other.

    Args:
        store: the store.
        new: the backup that has just been completed.
        keep: how many backups of the cluster stay. With None, all complete backups stay.
    """
    folders = {
        name: objects
        for name, objects in _folders(store).items()
        if cluster_in_name(name) == new.cluster
    }
    if new.name not in folders:
        return  # a newer backup has replaced it already
    # The store's own clock decides, because the clocks of the writers may differ.
    now_ns = _modified_ns(folders[new.name])
    for name, objects in folders.items():
        is_idle = now_ns - _modified_ns(objects) > ABANDONED_SECONDS * NANOSECONDS
        if is_idle and not _has_manifest(name, objects):
            delete_backup(store, name)
    if keep is not None:
        for name in beyond_keep(_catalog(store, folders).backups, new, keep):
            delete_backup(store, name)
            yield name


def beyond_keep(backups: Sequence[Backup], new: Backup, keep: int) -> list[str]:
    """Return the names of the backups that ``prune`` deletes once ``new`` is complete."""
    ours = {
        each.name: each
        for each in (*backups, new)
        if cluster_in_name(each.name) == new.cluster and each.origin == new.origin
    }
    oldest = sorted(ours.values(), key=_age_order)[:-keep]
    return [old.name for old in oldest if _age_order(old) < _age_order(new)]


def delete_backup(store: Store, name: str) -> None:
    """Delete a backup. The manifest goes first, so an interruption leaves no damaged backup."""
    store.delete(f"{name}/{MANIFEST}")
    for found in store.list(name):
        store.delete(found.key)


def _folders(store: Store) -> dict[str, list[StoredObject]]:
    folders: dict[str, list[StoredObject]] = {}
    for found in store.list():
        name, slash, _ = found.key.partition("/")
        if slash:
            folders.setdefault(name, []).append(found)
    return folders


def _catalog(store: Store, folders: dict[str, list[StoredObject]]) -> Catalog:
    backups = []
    incomplete = []
    vanished = []
    unreadable: dict[str, StorageCorrupt | ConfigurationError] = {}
    for name, objects in folders.items():
        key = f"{name}/{MANIFEST}"
        if _has_manifest(name, objects):
            try:
                data = read_object(store, key)
            except NotFound:
                vanished.append(name)
                continue
            try:
                backups.append(decode_manifest(name, data, f"{store.where}/{key}"))
            except (StorageCorrupt, ConfigurationError) as error:
                unreadable[name] = error
        elif cluster_in_name(name):
            incomplete.append(name)
    return Catalog(
        tuple(sorted(backups, key=_age_order)), unreadable, tuple(incomplete), tuple(vanished)
    )


def _has_manifest(name: str, objects: Sequence[StoredObject]) -> bool:
    return any(found.key == f"{name}/{MANIFEST}" for found in objects)


def _modified_ns(objects: Sequence[StoredObject]) -> int:
    return max(found.modified_ns for found in objects)


def _age_order(backup: Backup) -> tuple[int, str]:
    return backup.time_ns, backup.name
