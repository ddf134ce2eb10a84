"""Files without SQLite's format, through the operating system or through a VFS of SQLite.

A VFS allows the same code to use a simulated or faulty disk. It is not suitable for a real disk:
``apsw`` holds the GIL while a VFS syncs, which blocks the event loop (for 76 of
85 ms in a measurement, compared with 20 ms without a VFS on a loaded machine).

In both classes, opening creates a missing file, ``read`` returns fewer bytes only at the end of the
file, and a write is durable only after ``sync``. A write can be repeated after ``StorageFull``, but
not after ``StoragePoisoned``.
"""

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import apsw

from flowactor._support.private_files import open_private
from flowactor.errors import StorageCorrupt, StorageFull, StoragePoisoned
from flowactor.storage.faults import FULL, KEEP, cannot_open, translated

FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
"""The command of macOS that empties the cache of the disk."""
PIECE_BYTES: Final = 1 << 16
"""The most bytes for one call of a VFS. SQLite's own VFS accepts less than 128 KiB."""


def sync_data(descriptor: int) -> None:
    """Write a file's data to the disk. On macOS ``fsync`` leaves them in the cache of the disk."""
    if FULL_SYNC is None:
        os.fdatasync(descriptor)
        return
    try:
        fcntl.fcntl(descriptor, FULL_SYNC)
    except OSError as error:
        if error.errno not in {errno.ENOTSUP, errno.EINVAL}:
            raise
        os.fsync(descriptor)  # a file system without it, such as a network drive


class SystemFile:
    """``ports.File`` through the operating system.

    Raises:
        StorageError: the file cannot be opened.
    """

    def __init__(self, path: Path) -> None:
        self._path: Final = path
        self._directory_synced = False
        try:
            self._descriptor: Final = open_private(path, os.O_RDWR | os.O_CLOEXEC)
        except OSError as error:
            raise cannot_open(error, str(path)) from error

    def read(self, offset: int, size_bytes: int) -> bytes:
        """See ``ports.File``."""
        parts = []
        with self._reading():
            while size_bytes and (part := os.pread(self._descriptor, size_bytes, offset)):
                parts.append(part)
                offset += len(part)
                size_bytes -= len(part)
        return b"".join(parts)

    def write(self, offset: int, data: bytes) -> None:
        """See ``ports.File``."""
        left = memoryview(data)
        with self._writing():
            while left:
                written = os.pwrite(self._descriptor, left, offset)
                offset += written
                left = left[written:]

    def sync(self) -> None:
        """See ``ports.File``."""
        try:
            sync_data(self._descriptor)
            # A new file survives a power cut only once its entry in the directory is synced too.
            if not self._directory_synced:
                directory = os.open(self._path.parent, os.O_RDONLY | os.O_DIRECTORY)
                try:
                    os.fsync(directory)
                finally:
                    os.close(directory)
                self._directory_synced = True
        except OSError as error:
            # Even a lack of space is fatal here, because the kernel drops the unwritten data.
            raise self._poisoned(error) from error

    def truncate(self, size_bytes: int) -> None:
        """See ``ports.File``."""
        with self._writing():
            os.ftruncate(self._descriptor, size_bytes)

    def size_bytes(self) -> int:
        """See ``ports.File``."""
        with self._reading():
            return os.fstat(self._descriptor).st_size

    def close(self) -> None:
        """See ``ports.File``."""
        os.close(self._descriptor)

    @contextmanager
    def _reading(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise StorageCorrupt(f"{self._path} cannot be read ({error}): {KEEP}") from error

    @contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if error.errno in FULL:
                raise StorageFull(
                    f"{self._path}: no space left on the device, or in a quota; nothing"
                    " acknowledged was lost. Free some space"
                ) from error
            raise self._poisoned(error) from error

    def _poisoned(self, error: OSError) -> StoragePoisoned:
        return StoragePoisoned(
            f"{self._path}: a write or sync failed ({error}); this process acknowledges nothing"
            " more. Check the disk, then start the node again"
        )


class VfsFile:
    """``ports.File`` through a registered VFS.

    Args:
        vfs: the name of the VFS.
        path: the path for the VFS.
        where: the path for error messages.

    Raises:
        StorageError: the file cannot be opened.
    """

    def __init__(self, vfs: str, path: str, where: str) -> None:
        self._where: Final = where
        # As a super-journal the file is not locked, and its first sync also syncs the directory.
        kind = apsw.SQLITE_OPEN_SUPER_JOURNAL
        flags = [kind | apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE, 0]
        with translated(where):
            self._file: Final = apsw.VFSFile(vfs, path, flags)
            # The VFS reports in the second element how it has really opened the file.
            if flags[1] & apsw.SQLITE_OPEN_READONLY:
                self._file.xClose()
                raise apsw.exception_for(apsw.SQLITE_READONLY)

    def read(self, offset: int, size_bytes: int) -> bytes:
        """See ``ports.File``."""
        with translated(self._where):
            end = min(offset + size_bytes, self._file.xFileSize())
            return b"".join(
                self._file.xRead(min(PIECE_BYTES, end - start), start)
                for start in range(offset, end, PIECE_BYTES)
            )

    def write(self, offset: int, data: bytes) -> None:
        """See ``ports.File``."""
        with translated(self._where):
            for start in range(0, len(data), PIECE_BYTES):
                self._file.xWrite(data[start : start + PIECE_BYTES], offset + start)

    def sync(self) -> None:
        """See ``ports.File``."""
        with translated(self._where):
            self._file.xSync(apsw.SQLITE_SYNC_NORMAL)

    def truncate(self, size_bytes: int) -> None:
        """See ``ports.File``."""
        with translated(self._where):
            self._file.xTruncate(size_bytes)

    def size_bytes(self) -> int:
        """See ``ports.File``."""
        with translated(self._where):
            return self._file.xFileSize()

    def close(self) -> None:
        """See ``ports.File``."""
        self._file.xClose()
