"""Defines the format of a backup: its manifest, and the names of its objects.

For each group, a backup has a copy of the state file, and the log entries that bring this copy up
to the cut.

::

    NAME/group-1/state-000000      the copy of the group's state file, in parts
    NAME/group-1/entries-000000    the log entries between the copy and the cut, in parts
    NAME/manifest.json             written last; a folder without it is not a backup

``NAME`` consists of the time of the cut, the cluster id and random digits. The manifest has the
format version, the cluster and its origin, the time, the level, each group's log positions, and the
size and SHA-256 digest of every part. It also has a digest of itself.

The id of a cluster with several founders is derived from their addresses, so an empty cluster that
replaces a lost one has the same id. The cluster origin tells them apart. It is taken from the id of
the first node's data directory. Backups belong to the same cluster only if both the id and the
origin match. A restore never chooses between clusters, since nothing in a store tells a rehearsal
from a real recovery.
"""

import datetime as dt
import hashlib
import json
import re
import sys
from collections.abc import Iterator
from typing import Any, Final

from attrs import field, frozen

from flowactor.codec import records
from flowactor.errors import ConfigurationError, StorageCorrupt
from flowactor.identity import ClusterId, GroupId
from flowactor.raft import Snapshot

FORMAT: Final = 1
"""The version of the layout. A change that older versions would misread needs a higher one."""
MANIFEST: Final = "manifest.json"

_EPOCH: Final = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
_GENERATED_NAME: Final = re.compile(r"\d{8}T\d{6}\.\d{3}Z-(.+)-[0-9a-f]+")


@frozen
class Part:
    """One object of a backup. ``key`` is relative to the backup's folder."""

    key: str
    size_bytes: int
    sha256: str


@frozen
class GroupCopy:
    """One group in a backup.

    Attributes:
        start: the position in the log at which the state was copied.
        last_index: the group's last entry at the cut.
        state: the parts of the state file.
        entries: the parts with the entries after ``start``, up to ``last_index``.
    """

    group: GroupId
    start: Snapshot
    last_index: int
    state: tuple[Part, ...]
    entries: tuple[Part, ...]

    @property
    def size_bytes(self) -> int:
        return sum(part.size_bytes for part in (*self.state, *self.entries))


@frozen
class CollectedBlobs:
    """The blobs that a backup has deleted from one store, or that a dry run would delete.

    Attributes:
        where: the location of the store.
        deleted: the ids of the deleted blobs, and the names of abandoned uploads.
        size_bytes: their total size.
        kept: how many blobs remain. None if an error stopped the collection.
        warning: why blobs could not be deleted. Usually empty.
    """

    where: str
    deleted: tuple[str, ...] = ()
    size_bytes: int = 0
    kept: int | None = None
    warning: str = ""


@frozen
class Backup:
    """A complete backup of a cluster.

    Attributes:
        name: the name of its folder in the store.
        cluster: the id of the cluster that it was taken from.
        origin: the random id of the data directory of the cluster's first node. It tells apart
            clusters that were founded with the same peers, and therefore have the same id.
        time_ns: the instant that it captures, in nanoseconds since 1970.
        level: the feature level of the cluster. A restore needs a flowactor that supports it.
        groups: the copy of each Raft group.
        keys: the ids of the encryption keys that its values need. None if they are unknown, because
            the backup could not be searched.
        deleted: for a new backup, the names of the older backups that ``keep`` has deleted.
        warning: for a new backup, why older backups or blobs could not be deleted. Usually empty.
        blob_ids: the blobs that it refers to. None if it was taken without ``blobs``.
        collected: for a new backup, what it has deleted from each store of blobs. Each item has
            ``where``, ``deleted`` (the ids), ``size_bytes``, ``kept`` (a number) and ``warning``.
    """

    name: str
    cluster: ClusterId
    origin: str
    time_ns: int
    level: int
    groups: tuple[GroupCopy, ...] = field(repr=False)
    deleted: tuple[str, ...] = field(default=(), eq=False)
    warning: str = field(default="", eq=False)
    blob_ids: tuple[str, ...] | None = field(default=None, repr=False, kw_only=True)
    collected: tuple[CollectedBlobs, ...] = field(default=(), eq=False, repr=False, kw_only=True)
    keys: tuple[str, ...] | None = ()

    @property
    def time(self) -> dt.datetime:
        """The instant that the backup captures, in UTC."""
        return _time_of(self.time_ns)

    @property
    def size_bytes(self) -> int:
        """The size of the backup in the store."""
        return sum(group.size_bytes for group in self.groups)


def parts_of(backup: Backup) -> Iterator[Part]:
    """Yield all objects of a backup except its manifest."""
    for group in backup.groups:
        yield from (*group.state, *group.entries)


def _time_of(time_ns: int) -> dt.datetime:
    return _EPOCH + dt.timedelta(microseconds=time_ns // 1000)


def backup_name(cluster: ClusterId, time_ns: int, token: str) -> str:
    """Return the name of a new backup. Such names sort by time."""
    time = _time_of(time_ns)
    return f"{time:%Y%m%dT%H%M%S}.{time.microsecond // 1000:03}Z-{cluster}-{token}"


def cluster_in_name(name: str) -> ClusterId | None:
    """Return the cluster in a result of ``backup_name``, or None for any other name."""
    match = _GENERATED_NAME.fullmatch(name)
    return ClusterId(match[1]) if match else None


def encode_manifest(backup: Backup) -> bytes:
    """Return the content of ``manifest.json``. It includes a digest of itself."""
    document = {
        "format": FORMAT,
        "cluster": backup.cluster,
        "origin": backup.origin,
        "time": backup.time.isoformat(),
        "time_ns": backup.time_ns,
        "level": backup.level,
        "keys": backup.keys,
        "blob_ids": backup.blob_ids,
        "groups": [
            {
                "group": copy.group,
                "index": copy.start.index,
                "term": copy.start.term,
                "configuration": records.encode(copy.start.configuration).hex(),
                "configuration_index": copy.start.configuration_index,
                "last_index": copy.last_index,
                "state": list(map(_encode_part, copy.state)),
                "entries": list(map(_encode_part, copy.entries)),
            }
            for copy in backup.groups
        ],
    }
    return json.dumps({**document, "sha256": _digest(document)}, indent=1).encode() + b"\n"


def decode_manifest(name: str, data: bytes, where: str) -> Backup:
    """Return the backup in the folder ``name``, whose manifest ``where`` has this content.

    Raises:
        StorageCorrupt: the manifest is damaged.
        ConfigurationError: it has a newer format.
    """
    try:
        document = json.loads(data)
        # ``pop`` must run first, because the digest covers the document without this key.
        is_intact = document.pop("sha256") == _digest(document)
    except (ValueError, KeyError, TypeError, AttributeError):
        document = {}
        is_intact = False
    if not is_intact:
        raise StorageCorrupt(f"{where} is damaged: use another backup")
    if document["format"] > FORMAT:
        raise ConfigurationError(
            f"{where} has format {document['format']}, but this flowactor reads only formats up to"
            f" {FORMAT}: install a newer flowactor"
        )
    groups = tuple(map(_decode_group, document["groups"]))
    cluster, origin = document["cluster"], document["origin"]
    # A missing entry means that no keys are needed, whereas null means that they are unknown.
    keys = document.get("keys", ())
    keys = None if keys is None else tuple(keys)
    listed = document.get("blob_ids")
    blob_ids = None if listed is None else tuple(map(sys.intern, listed))  # backups share most ids
    return Backup(
        name,
        cluster,
        origin,
        document["time_ns"],
        document["level"],
        groups,
        keys=keys,
        blob_ids=blob_ids,
    )


def _encode_part(part: Part) -> dict[str, object]:
    return {"key": part.key, "size_bytes": part.size_bytes, "sha256": part.sha256}


def _decode_group(found: dict[str, Any]) -> GroupCopy:
    configuration = records.decode(bytes.fromhex(found["configuration"]))
    start = Snapshot(found["index"], found["term"], configuration, found["configuration_index"])
    state, entries = (
        tuple(Part(part["key"], part["size_bytes"], part["sha256"]) for part in found[kind])
        for kind in ("state", "entries")
    )
    return GroupCopy(found["group"], start, found["last_index"], state, entries)


def _digest(document: object) -> str:
    return hashlib.sha256(json.dumps(document, sort_keys=True).encode()).hexdigest()
