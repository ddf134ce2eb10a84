"""Opens SQLite files after a crash, so that recovery reads only data that is really on the disk.

After a failed sync, the kernel may mark pages as clean that it could not write. Every process still
reads them, but no later sync writes them. A process that ends at its first failed sync is safe. The
next process on the same machine is not: it finds these pages in the WAL, "syncs" them without a
write, and copies them to the main file. After a power cut the WAL has its old content, and SQLite
replays it over a newer main file::

    process 1   WAL  A B c   (c: the sync failed)    main file  -
    process 2   WAL  A B c   "synced", copied        main file  A B c
    power cut   WAL  A B     replayed                main file  A B with parts of c

Likewise a rollback journal, which is committed by a zeroed header, may come back after a power cut.

So before SQLite reads a journal or a WAL, it is rewritten with its own content and synced. That
marks its pages as dirty, and the sync really writes them. The main file does not need this: pages
that a failed sync did not write are still in the WAL or the journal, and are copied again.

Rewriting the WAL only after a failed sync would not work: the failure would have to be recorded on
the disk that has just failed.
"""

import struct
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import chain
from operator import gt, length_hint
from typing import Any, Final

import apsw

from flowactor.errors import StorageCorrupt
from flowactor.ports import Disk, File
from flowactor.storage.faults import KEEP, translated
from flowactor.storage.plain_files import FULL_SYNC

CHUNK_BYTES: Final = 1 << 16
"""The size of one rewrite."""

_CACHED_BYTES_MAX: Final = 64 * 1024
_BESIDE: Final = ("-journal", "-wal")
_HEADER: Final = struct.Struct(">18x2B24xI")
"""Format versions in the header of a SQLite file: for writing, for reading, and of the schema."""
_VERSIONS_MAX: Final = (2, 2, 4)
"""The highest versions of SQLite's format. They have not changed for decades."""


def open_database(disk: Disk, name: str) -> apsw.Connection:
    """``disk.connect(name)``, after making the journal and the WAL durable.

    After a clean shutdown there is nothing to rewrite. If the power fails during the rewrite, each
    sector has its old or its new content, which are the same unless an earlier sync failed.

    Raises:
        StoragePoisoned: a journal or WAL cannot be made durable. Nothing was read or lost.
        StorageCorrupt: a journal or WAL cannot be read, or the header of the file is damaged.
        StorageError: one of the files cannot be opened for writing.
    """
    connection: apsw.Connection = disk.connect(name)
    try:
        _refuse_other_versions(connection, f"{disk.describe()}/{name}")
        for suffix in _BESIDE:
            if disk.exists(name + suffix):
                with closing(disk.open(name + suffix)) as file:
                    _rewrite(file)
        if FULL_SYNC is not None:
            connection.execute("PRAGMA fullfsync = ON").fetchall()
    except BaseException:
        connection.close()
        raise
    return connection


@contextmanager
def transaction(connection: apsw.Connection) -> Iterator[None]:
    """A transaction that is committed at the end, or rolled back after an error.

    APSW's own context manager always tries to roll back. After most errors SQLite has already done
    so, and the second attempt would hide the original error.
    """
    connection.execute("BEGIN IMMEDIATE")
    try:
        yield
        connection.execute("COMMIT")
    finally:
        if connection.in_transaction:
            connection.execute("ROLLBACK")


def execute_with_rows(connection: apsw.Connection, sql: str, rows: Iterable[Iterable[Any]]) -> None:
    """Execute a statement whose parameters are the values of several rows.

    A cached statement keeps a copy of its last parameters, and there is a statement for each number
    of rows. So a statement with large parameters is not cached.
    """
    values = [*chain.from_iterable(rows)]
    connection.execute(sql, values, can_cache=sum(map(length_hint, values)) <= _CACHED_BYTES_MAX)


def _refuse_other_versions(connection: apsw.Connection, where: str) -> None:
    """Raise ``StorageCorrupt`` if the file's header has an unknown format version.

    SQLite would mistake the damage for a future format, and open the file read-only or report an
    error in the SQL.
    """
    with translated(where):
        _, header = connection.read("main", 0, 0, _HEADER.size)
    versions = _HEADER.unpack(header)
    if any(map(gt, versions, _VERSIONS_MAX)):
        raise StorageCorrupt(f"{where} is damaged (file format {versions}): {KEEP}")


def _rewrite(file: File) -> None:
    size_bytes = file.size_bytes()
    for start in range(0, size_bytes, CHUNK_BYTES):
        file.write(start, file.read(start, min(CHUNK_BYTES, size_bytes - start)))
    if size_bytes:
        file.sync()
