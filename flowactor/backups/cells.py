"""Searches the table cells of a Raft group's SQLite state file in a backup.

Searching the bytes of its file instead would miss text that continues on an overflow page, and
would find deleted rows in free pages.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from typing import Any, Final

import apsw

from flowactor.backups.manifest import GroupCopy
from flowactor.backups.parts import read_part
from flowactor.backups.temporary_copies import temporary_copy
from flowactor.storage import DirectoryDisk
from flowactor.storage.faults import translated
from flowactor.stores import Store

_STATE: Final = "state.db"
_COLUMNS: Final = """SELECT t.name, c.name FROM sqlite_schema t, pragma_table_info(t.name) c
    WHERE t.type = 'table' AND c.type != 'INTEGER'"""


def cells_with(needle: bytes, store: Store, name: str, copy: GroupCopy) -> Iterator[bytes]:
    """Yield the cells of a group's state that contain ``needle``. This blocks, and needs temporary
    space for the state. ``name`` is the name of the backup.

    Raises:
        StorageError, OSError: the backup is damaged, or there is no temporary space.
    """
    with opened_state(store, name, copy) as connection:
        yield from cells_in(connection, needle)


def opened_state(store: Store, name: str, copy: GroupCopy) -> AbstractContextManager[Any]:
    """Connect to a copy of a group's state. It blocks and raises like ``cells_with``."""
    return (_on_disk if store.blocks else _in_memory)(store, name, copy)


def cells_in(connection: Any, needle: bytes) -> Iterator[bytes]:
    """Like ``cells_with``, for the result of ``opened_state``."""
    for table, column in connection.execute(_COLUMNS).fetchall():
        cell = f"CAST({_quoted(str(column))} AS BLOB)"  # TEXT would end at a zero byte
        select = f"SELECT {cell} FROM {_quoted(str(table))} WHERE instr({cell}, ?)"  # noqa: S608
        for (data,) in connection.execute(select, (needle,)):
            yield data


def variables_in(connection: Any, prefix: str) -> Iterator[str]:
    """Yield the names with this prefix of the cluster variables that have not been deleted."""
    if connection.table_exists(None, "variables"):  # the management group has no such table
        select = "SELECT name FROM variables WHERE value IS NOT NULL AND instr(name, ?) = 1"
        for (name,) in connection.execute(select, (prefix,)):
            yield name


@contextmanager
def _on_disk(store: Store, name: str, copy: GroupCopy) -> Iterator[Any]:
    """Join the stored parts of the state into a temporary file, and yield a connection to it."""
    with (
        temporary_copy() as folder,
        closing(DirectoryDisk(folder)) as disk,
        translated(f"the temporary copy of group {copy.group} in {folder}"),
    ):
        with closing(disk.open(_STATE)) as file:
            offset = 0
            for part in copy.state:
                file.write(offset, read_part(store, name, part))
                offset += part.size_bytes
        with closing(disk.connect(_STATE)) as connection:
            connection.execute("PRAGMA locking_mode = EXCLUSIVE").fetchall()
            yield connection


@contextmanager
def _in_memory(store: Store, name: str, copy: GroupCopy) -> Iterator[Any]:
    """For a store in memory, as in a simulation, which may not use real files."""
    image = bytearray().join(read_part(store, name, part) for part in copy.state)
    image[18:20] = b"\x01\x01"  # the header's journal mode: a database in memory has no WAL
    with (
        translated(f"the copy of group {copy.group}"),
        closing(apsw.Connection(":memory:")) as connection,
    ):
        connection.deserialize("main", bytes(image))
        yield connection


def _quoted(identifier: str) -> str:
    return '"' + identifier.replace('"', '""') + '"'
