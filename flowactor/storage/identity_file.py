"""Stores which node and cluster a data directory belongs to. This identity is read before anything
else.

It tells a restarted node its cluster, its node id and the addresses of its peers. The directory of
another node, another cluster or a newer flowactor is refused: a node that uses the log of another
one could help to elect two leaders.

An *entry* is a row of the table ``fact``, and appears in ``Identity.facts``.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from string import hexdigits
from types import MappingProxyType
from typing import Any, Final

import apsw
from attrs import field

from flowactor._support.lazy_classes import frozen
from flowactor.errors import StorageCorrupt, StorageRefused
from flowactor.identity import ClusterId, NodeId
from flowactor.limits import STORAGE_VERSION
from flowactor.ports import Disk
from flowactor.storage.faults import KEEP, translated
from flowactor.storage.file_names import LOG_FILE, is_file_of_group
from flowactor.storage.open_database import open_database, transaction

IDENTITY_FILE: Final = "identity.db"
OUTDATED: Final = "outdated"
"""The entry that marks a directory as an old copy. Its value is the latest directory version that
other nodes know.
"""
RESTORING: Final = "restoring"
"""The entry that says that a restore of the cluster is in progress. Its value is the plan."""
_FIRST_VERSION: Final = 1
"""The storage version of a new directory, which released versions can open."""
JOINING_FILE: Final = "joining"
# ``read_identity`` compares this SQL as text, so any edit would make existing files look damaged.
_COLUMNS: Final = "(key TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID"
_SCHEMA: Final = {name: f"TABLE {name} {_COLUMNS}" for name in ("identity", "fact")}


def _frozen_mapping(facts: Mapping[str, str]) -> Mapping[str, str]:
    return MappingProxyType(dict(sorted(facts.items())))


@frozen
class Identity:
    """Says which node a data directory belongs to.

    Attributes:
        cluster, node: the owner of the directory.
        created_ns: the wall clock time of its first use.
        facts: other data for the next start, such as the addresses of peers.
    """

    cluster: ClusterId
    node: NodeId
    created_ns: int
    facts: Mapping[str, str] = field(factory=dict, converter=_frozen_mapping)


def read_identity(disk: Disk) -> Identity | None:
    """Return the identity of the directory, or None if it was never used.

    Raises:
        StorageRefused: a newer flowactor wrote it, or there is data without an identity.
        StorageCorrupt: the file is damaged, or the log is missing.
    """
    if not disk.exists(IDENTITY_FILE):
        _refuse_orphan(disk)
        return None
    where = f"{disk.describe()}/{IDENTITY_FILE}"
    with _opened(disk) as connection:
        tables = _mapping(connection, "SELECT name, sql FROM sqlite_schema")
        # A crash before the first commit leaves an empty file.
        if not tables:
            _refuse_orphan(disk)
            return None
        if tables != {name: f"CREATE {definition}" for name, definition in _SCHEMA.items()}:
            raise StorageCorrupt(f"{where} does not have the tables of an identity: {KEEP}")
        rows = _mapping(connection, "SELECT key, value FROM identity")
        facts = _mapping(connection, "SELECT key, value FROM fact")
    try:
        version = int(rows["storage_version"])
        identity = Identity(
            ClusterId(rows["cluster"]), NodeId(int(rows["node"])), int(rows["created_ns"]), facts
        )
    except (KeyError, ValueError, TypeError) as error:
        raise StorageCorrupt(f"{where} is damaged ({error!r}): {KEEP}") from error
    if version > STORAGE_VERSION:
        raise StorageRefused(
            f"{disk.describe()} was written with storage version {version}, but this flowactor"
            f" supports only versions up to {STORAGE_VERSION}: install the newer flowactor again"
        )
    # Only a restore in progress may have states without a log.
    is_log_missing = not disk.exists(LOG_FILE) and RESTORING not in facts
    if is_log_missing and any(map(is_file_of_group, disk.names())):
        raise StorageCorrupt(
            f"{disk.describe()} holds the state of a group but no log ({LOG_FILE}): restore that"
            f" file; {KEEP}"
        )
    return identity


def open_identity(
    disk: Disk, cluster: ClusterId, node: NodeId, now_ns: int, facts: Mapping[str, str]
) -> Identity:
    """Return the directory's identity. It is created from the arguments on first use, and checked
    against them later.

    ``facts`` are stored on first use only. To change them later, use ``remember``.

    Raises:
        StorageRefused: it belongs to another cluster or node, or to a newer flowactor.
        StorageCorrupt: the file is damaged.
    """
    owner = read_identity(disk)
    if owner is None:
        fresh = Identity(cluster, node, now_ns, facts)
        _create(disk, fresh)
        return fresh
    if (owner.cluster, owner.node) != (cluster, node):
        raise StorageRefused(
            f"{disk.describe()} belongs to node {owner.node} of cluster {owner.cluster!r}, but this"
            f" is node {node} of cluster {cluster!r}: start that node here, or use another"
            " directory for this one"
        )
    return owner


def remember(disk: Disk, facts: Mapping[str, str]) -> None:
    """Durably set these entries of an existing identity, and keep the others."""
    with _opened(disk) as connection, transaction(connection):
        connection.executemany("INSERT OR REPLACE INTO fact VALUES (?, ?)", facts.items())


def raise_storage_version(disk: Disk) -> None:
    """Make older versions refuse the directory. Call this before converting its log."""
    with _opened(disk) as connection:
        connection.execute(
            "UPDATE identity SET value = ?1 WHERE key = 'storage_version' AND value != ?1",
            (str(STORAGE_VERSION),),
        )


def change_cluster(disk: Disk, cluster: ClusterId, node: NodeId, forgotten: Iterable[str]) -> None:
    """Assign the directory to a node of another cluster and delete these entries, atomically."""
    with _opened(disk) as connection, transaction(connection):
        changes = [(cluster, "cluster"), (node, "node")]
        connection.executemany("UPDATE identity SET value = ? WHERE key = ?", changes)
        connection.executemany("DELETE FROM fact WHERE key = ?", [(key,) for key in forgotten])


def keep_disk_id(disk: Disk, fresh: str) -> str:
    """Return the id with which a directory without an identity asks to join a cluster.

    It is the id of an earlier request, if there was one, else ``fresh`` (hexadecimal), which is
    then stored durably. By this id the cluster recognizes a node that it has admitted, but that was
    killed before it received the answer.
    """
    with closing(disk.open(JOINING_FILE)) as file:
        stored_id = file.read(0, file.size_bytes()).decode("ascii", "replace")
        if len(stored_id) == len(fresh) and set(stored_id) <= set(hexdigits):
            return stored_id
        file.write(0, fresh.encode())  # any other content was never synced
        file.sync()
    return fresh


def forget_disk_id(disk: Disk) -> None:
    """Delete the id, once it is part of the identity or was refused."""
    disk.remove(JOINING_FILE)


def _mapping(connection: apsw.Connection, sql: str) -> dict[str, str]:
    rows: list[Any] = connection.execute(sql).fetchall()
    return dict(rows)


@contextmanager
def _opened(disk: Disk) -> Iterator[apsw.Connection]:
    where = f"{disk.describe()}/{IDENTITY_FILE}"
    with (
        translated(where),  # includes errors of closing
        closing(open_database(disk, IDENTITY_FILE)) as connection,
        translated(where, connection),
    ):
        connection.execute("PRAGMA locking_mode = EXCLUSIVE").fetchall()
        # Deleting the journal is what commits, and only EXTRA syncs the directory after that.
        connection.execute("PRAGMA synchronous = EXTRA").fetchall()
        yield connection


def _create(disk: Disk, identity: Identity) -> None:
    rows = {
        "storage_version": _FIRST_VERSION,
        "cluster": identity.cluster,
        "node": identity.node,
        "created_ns": identity.created_ns,
    }
    with _opened(disk) as connection, transaction(connection):
        for definition in _SCHEMA.values():
            connection.execute(f"CREATE {definition}")
        connection.executemany("INSERT INTO identity VALUES (?, ?)", rows.items())
        connection.executemany("INSERT INTO fact VALUES (?, ?)", identity.facts.items())


def _refuse_orphan(disk: Disk) -> None:
    """Raise ``StorageRefused`` if a directory without an identity contains a log or a state."""
    has_log = disk.exists(LOG_FILE)
    if has_log or any(map(is_file_of_group, disk.names())):
        contents = f"a log ({LOG_FILE})" if has_log else "the state of a group"
        raise StorageRefused(
            f"{disk.describe()} holds {contents} but no identity ({IDENTITY_FILE}):"
            f" restore that file; {KEEP}"
        )
