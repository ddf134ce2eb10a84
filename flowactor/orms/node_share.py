"""Lets a node and its worker processes divide one share of a database's connections.

They have a table in shared memory. Each process takes a row for each database, and writes only its
own rows. It decides by itself whether there is room, so a connection costs no message to the node.
Nothing wakes a process when another one closes a connection, so it polls while its steps wait.

A process owns a row for as long as it holds the system's lock on the byte with the row's number.
That lock ends with the process, however it dies. So whoever can take the lock may clear the row.

A node that has never started a process has no table, and then nothing here has any effect.
"""

import fcntl
import math
import mmap
import os
import struct
import tempfile
import zlib
from collections.abc import Callable, Iterator
from threading import Lock
from typing import Final, NamedTuple

from flowactor._support.fork_safety import after_fork


class Row(NamedTuple):
    """What one process does with one database. The times are monotonic, and the same for all.

    Attributes:
        holders, spares: the connections that its steps hold, and those that it keeps for later.
        admitted_at: when the latest of the holders was admitted.
        waiting_since: since when it has been waiting for its turn. Infinite if no step waits.
        asked_at: when it last began to ask the server for its usage.
        read_at, limit, used, own: the latest ``Usage`` that it knows, and the time of that reading.
    """

    holders: int = 0
    spares: int = 0
    admitted_at: float = 0.0
    waiting_since: float = math.inf
    asked_at: float = -math.inf
    read_at: float = -math.inf
    limit: int = 0
    used: int = 0
    own: int = 0


_LAYOUT: Final = struct.Struct("qqqddddqqq")
"""The number of the database, and then a ``Row``. The number is 0 in a row that was never used."""
_NO_DATABASE: Final = -1
_ROWS_MAX: Final = 65_536
"""Only the pages that are written use memory."""
_MEMORY_FOLDER: Final = "/dev/shm"  # noqa: S108  # the file has no name
"""On Linux, this is writable even in a container with a read-only file system."""


class _Table:
    """The shared memory, as one process sees it."""

    def __init__(self) -> None:
        self.descriptor = -1
        self.is_of_parent = False
        self._memory: mmap.mmap | None = None
        self.forget_rows()

    def forget_rows(self) -> None:
        """A forked process inherits the table, but not the locks on its parent's rows."""
        self.lock = Lock()
        self._own_rows: dict[int, int] = {}  # by the number of the database

    def attach(self, descriptor: int) -> None:
        """Use the table in this file from now on."""
        self._memory = mmap.mmap(descriptor, 0)
        self.descriptor = descriptor  # last, because other threads then begin to write

    def write(self, database: int, row: Row) -> None:
        """Replace this process's row for a database. Needs ``lock``."""
        if database not in self._own_rows:
            taken = set(self._own_rows.values())
            free = (index for index in range(_ROWS_MAX) if index not in taken)
            self._own_rows[database] = next(index for index in free if self._try_lock(index))
        self._store(self._own_rows[database], database, row)

    def others(self) -> Iterator[tuple[int, int, Row]]:
        """Yield the index, the database and the content of each row of another process."""
        if self._memory is None:
            return
        own = list(self._own_rows.values())
        for index in range(_ROWS_MAX):
            database, *fields = _LAYOUT.unpack_from(self._memory, index * _LAYOUT.size)
            if not database:
                return
            if index not in own and database != _NO_DATABASE:
                yield index, database, Row(*fields)

    def clear_dead_rows(self) -> None:
        """Clear the rows of the processes that have ended."""
        with self.lock:
            for index, _, _ in self.others():
                if self._try_lock(index):
                    self._store(index, _NO_DATABASE, Row())
                    fcntl.lockf(self.descriptor, fcntl.LOCK_UN, 1, index)

    def _store(self, index: int, database: int, row: Row) -> None:
        assert self._memory is not None, "only an attached table has rows"
        start = index * _LAYOUT.size
        # ``pack_into`` would first fill the row with zeros, which other processes could see.
        self._memory[start : start + _LAYOUT.size] = _LAYOUT.pack(database, *row)

    def _try_lock(self, index: int) -> bool:
        try:
            fcntl.lockf(self.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, index)
        except (BlockingIOError, PermissionError):
            return False
        return True


_TABLE: Final = _Table()
after_fork(_TABLE.forget_rows)


def share_for_children() -> int:
    """In a node or a worker: return the file descriptor that its processes need for ``join_share``.
    It stays open for as long as this process exists.
    """
    with _TABLE.lock:
        if _TABLE.descriptor < 0:
            folder = _MEMORY_FOLDER if os.access(_MEMORY_FOLDER, os.W_OK) else None
            with tempfile.TemporaryFile(dir=folder) as file:
                file.truncate(_ROWS_MAX * _LAYOUT.size)
                _TABLE.attach(os.dup(file.fileno()))
    return _TABLE.descriptor


def join_share(descriptor: int) -> None:
    """In a worker process: count this process's connections toward the share of its node."""
    os.set_inheritable(descriptor, False)
    _TABLE.attach(descriptor)
    _TABLE.is_of_parent = True


def is_child_process() -> bool:
    """True once ``join_share`` has been called."""
    return _TABLE.is_of_parent


def waiting_processes() -> list[float]:
    """For each other process that waits for a connection, the time at which it began to wait."""
    _TABLE.clear_dead_rows()
    return [row.waiting_since for _, _, row in _TABLE.others() if row.waiting_since < math.inf]


class NodeShare:
    """The rows of one database.

    Args:
        name: the same in all processes.
        describe: returns this process's current row.
    """

    def __init__(self, name: str, describe: Callable[[], Row]) -> None:
        self._database: Final = zlib.crc32(name.encode()) + 1
        self._describe: Final = describe

    def publish(self) -> None:
        """Show this process's current row to the others."""
        if _TABLE.descriptor >= 0:
            with _TABLE.lock:  # otherwise an older description could be written last
                _TABLE.write(self._database, self._describe())

    def others(self) -> list[Row]:
        """The rows of the node's other processes."""
        return [row for _, database, row in _TABLE.others() if database == self._database]

    def forget_dead_processes(self) -> None:
        """Free the connections of the processes that have ended. This needs system calls."""
        _TABLE.clear_dead_rows()
