"""The data directory of a node on a real disk."""

import mmap
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

import apsw

from flowactor._support.private_files import create_private, make_private_directory, open_private
from flowactor.errors import StorageError, StorageRefused
from flowactor.ports import File, Worker
from flowactor.storage.faults import FULL, cannot_open, translated
from flowactor.storage.file_locks import FileLock, Locked
from flowactor.storage.file_names import LOG_FILE
from flowactor.storage.plain_files import SystemFile, VfsFile
from flowactor.storage.workers import ThreadWorker

ENCRYPTED_FILE: Final = "encrypted"
"""An empty file that marks a data directory whose node encrypts values."""
PEER_KEYS_FILE: Final = "peer-keys"
"""The ids of the keys that other members had in use, kept by a node with no key in use itself."""
LOCK_FILE: Final = "lock"
STATEMENTS_CACHED: Final = 256
"""Enough to keep the INSERT statements for every number of rows prepared."""
_UNLOCKED_VFS: Final = "unix-none"
"""SQLite's VFS for Unix without locks."""
_SHM_IN_USE: Final = 128
"""SQLite locks this byte of a ``-shm`` file while the file is in use. A process that finds it
unlocked truncates the file (``UNIX_SHM_DMS`` in SQLite's ``os_unix.c``)."""


class DirectoryDisk:
    """``ports.Disk`` in a directory, which is created if it is missing and locked until ``close``.
    If nothing was stored, ``close`` removes what was created.

    Args:
        path: the data directory of one node.
        vfs: for tests, the name of a registered ``apsw.VFS`` through which to open files. A VFS in
            Python has no shared memory, so each file can have only one connection.

    Raises:
        StorageRefused: the directory is open already, in another process or in this one.
        StorageError: the directory cannot be created or written to.
    """

    def __init__(self, path: Path | str, vfs: str | None = None) -> None:
        self._path: Final = Path(path).absolute()
        self._vfs: Final = vfs
        try:
            # ``close`` needs the directories that are new, innermost first, and the files that were
            # already there.
            self._created: Final = [x for x in (self._path, *self._path.parents) if not x.exists()]
            make_private_directory(self._path)
            self._found: Final = set(self.names())
        except OSError as error:
            if error.errno in FULL:
                raise cannot_open(error, str(self._path)) from error
            raise StorageError(
                f"cannot create the data directory {self._path} ({error.strerror}):"
                " choose another one, or correct its permissions"
            ) from error
        try:
            self._lock: Final = self._lock_file(LOCK_FILE)
        except Locked as error:
            raise StorageRefused(
                f"the data directory {self._path} is in use by another node process:"
                " stop that one first, or choose another directory"
            ) from error
        # The locks of each database, by its name. ``_lock`` is for the directory as a whole.
        self._locks: Final[dict[str, list[FileLock]]] = {}

    def connect(self, name: str, *, readonly: bool = False) -> apsw.Connection:
        """See ``ports.Disk``. Nothing is read before the first statement.

        The log is locked exclusively. A file with a read-only connection gets a shared lock: other
        programs may read it, and do not take it for abandoned even if SQLite's own locks are lost.
        """
        flags = apsw.SQLITE_OPEN_READONLY
        if not readonly:
            flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE
            # SQLite would let everybody read the file. Its other files get the mode of this one.
            with suppress(OSError):  # SQLite will report the problem
                create_private(self._path / name)
        path = str(self._path / name)
        vfs = self._vfs
        # SQLite's POSIX locks are lost when any code in this process closes the same file. So use
        # our own locks where the system supports them on byte ranges, as SQLite's are.
        if vfs is None and self._lock.is_by_range:
            if name == LOG_FILE:
                vfs = _UNLOCKED_VFS
                self._lock_exclusively(name)
            elif readonly:
                self._lock_shared(name)
        with translated(path):
            return apsw.Connection(path, flags, vfs, STATEMENTS_CACHED)

    def _lock_file(self, name: str) -> FileLock:
        try:
            return FileLock(self._path / name)
        except OSError as error:
            raise cannot_open(error, str(self._path / name)) from error

    def _lock_exclusively(self, name: str) -> None:
        if name in self._locks:
            return
        try:
            self._locks[name] = [self._lock_file(name)]
        except Locked as error:
            raise StorageRefused(
                f"{self._path / name} is in use by another process: stop that one first"
            ) from error

    def _lock_shared(self, name: str) -> None:
        """Lock the file until it is removed. Another connection must have read it before: the first
        connection cleans up after a crash, and would take this lock for another user.
        """
        if name in self._locks or not self.exists(f"{name}-shm"):
            return
        self._locks[name] = locks = []
        with suppress(Locked, OSError):  # SQLite will report the problem
            locks.append(FileLock(self._path / name, shared=True))
            shm = self._path / f"{name}-shm"
            locks.append(FileLock(shm, shared=True, first=_SHM_IN_USE, size=1))

    def _unlock(self, name: str) -> None:
        for lock in self._locks.pop(name, ()):
            lock.close()

    def open(self, name: str) -> File:
        """Open or create a file that is not accessed as a database."""
        path = self._path / name
        return SystemFile(path) if self._vfs is None else VfsFile(self._vfs, str(path), str(path))

    def map(self, name: str, size_bytes: int) -> memoryview:
        """Map the start of a file into memory. The file is created or extended if necessary."""
        path = self._path / name
        try:
            with open(path, "a+b", opener=open_private) as file:
                # Writing to memory without space on the device would kill the process.
                file.write(bytes(max(0, size_bytes - path.stat().st_size)))
                file.flush()
                return memoryview(mmap.mmap(file.fileno(), size_bytes))
        except (OSError, ValueError) as error:
            raise StorageError(f"cannot map {path} ({error})") from error

    def exists(self, name: str) -> bool:
        """Whether the directory holds a file of this name."""
        return (self._path / name).exists()

    def names(self) -> list[str]:
        """Return the sorted names of the files, without subdirectories."""
        return sorted(path.name for path in self._path.iterdir() if path.is_file())

    def remove(self, name: str) -> None:
        """Unlock and delete a file, if it exists."""
        self._unlock(name)
        try:
            (self._path / name).unlink(missing_ok=True)
        except OSError as error:
            raise StorageError(f"cannot delete {self._path / name} ({error.strerror})") from error

    def space(self) -> tuple[int, int]:
        """Return the free and the total bytes of the disk, or zeros if they are unknown."""
        try:
            usage = shutil.disk_usage(self._path)
        except OSError:
            return 0, 0
        return usage.free, usage.total

    def exclusive(self) -> bool:
        """Return True if each file can have only one connection."""
        return self._vfs is not None

    def worker(self, name: str) -> Worker:
        """A new thread. Call it inside a Trio run."""
        return ThreadWorker(name)

    def describe(self) -> str:
        """The absolute path."""
        return str(self._path)

    def close(self) -> None:
        """Unlock the directory. Call it after everything else is closed."""
        for name in list(self._locks):
            self._unlock(name)
        # If the lock file is the only new file, remove it and the new directories. An operator who
        # then moves the real directory here with ``mv`` would otherwise put it inside this one.
        with suppress(OSError):
            if set(self.names()) - self._found == {LOCK_FILE}:
                (self._path / LOCK_FILE).unlink()
                for path in self._created:
                    path.rmdir()
        self._lock.close()
