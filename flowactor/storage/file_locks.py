"""File locks that last until they are closed.

SQLite uses ``fcntl`` locks. The system drops all such locks of a process as soon as it closes *any*
descriptor of the file; a backup that copies the data directory within the node's process does that.
Then another node could open the directory, and a tool that reads a state could take the WAL for
abandoned and delete it.

On Linux a lock can belong to an open file instead (``F_OFD_SETLK``). Both kinds exclude each other,
between processes and within one, so it does not matter which kind another node or tool uses. On NFS
both work across hosts. Other systems, and sandboxes without these locks, use ``flock``.
"""

import errno
import fcntl
import os
import struct
import sys
from pathlib import Path
from typing import Final

from flowactor._support.fork_safety import after_fork, notice_fork
from flowactor._support.private_files import open_private

_F_OFD_SETLK: Final = 37
"""The same on all of Linux. ``fcntl`` lacks the name if Python was built with old C headers."""
_held: Final[set[int]] = set()
"""The descriptors of this process's locks."""


class Locked(Exception):
    """The file, or the requested part of it, is locked already."""


class FileLock:
    """A lock on a file, which is created if it is missing. The system drops it when the process
    ends.

    Args:
        path: the file.
        shared: allow other shared locks.
        first, size: the range of bytes to lock. Size 0 means up to the end, however far it grows.

    Attributes:
        is_by_range: whether the lock excludes ``fcntl`` locks and covers only this range.

    Raises:
        Locked: the file is locked already.
        OSError: the file cannot be opened, or its file system does not support locks.
    """

    def __init__(self, path: Path, *, shared: bool = False, first: int = 0, size: int = 0) -> None:
        notice_fork()
        self._descriptor: Final = open_private(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            self.is_by_range: Final = _lock(self._descriptor, shared, first, size)
        except BaseException as error:
            os.close(self._descriptor)
            if isinstance(error, OSError) and error.errno in (errno.EAGAIN, errno.EACCES):
                raise Locked(str(path)) from error
            raise
        _held.add(self._descriptor)

    def close(self) -> None:
        """Unlock the file. This drops all locks that SQLite has on it in this process."""
        # Closing is not enough: a child that was just forked still has the descriptor, too.
        if self.is_by_range:
            _lock_range(self._descriptor, fcntl.F_UNLCK, 0, 0)
        else:
            fcntl.flock(self._descriptor, fcntl.LOCK_UN)
        _held.discard(self._descriptor)
        os.close(self._descriptor)


def _lock(descriptor: int, shared: bool, first: int, size: int) -> bool:
    """Lock without waiting. Return True for a range lock, or False after using ``flock``."""
    if sys.platform == "linux":
        try:
            _lock_range(descriptor, fcntl.F_RDLCK if shared else fcntl.F_WRLCK, first, size)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
        else:
            return True
    fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    return False


def _lock_range(descriptor: int, kind: int, first: int, size: int) -> None:
    """Lock or unlock bytes for the open file, by ``F_RDLCK``, ``F_WRLCK`` or ``F_UNLCK``."""
    # struct flock: type, whence, start, length, process (0).
    wanted = struct.pack("hhqqi0q", kind, os.SEEK_SET, first, size, 0)
    fcntl.fcntl(descriptor, _F_OFD_SETLK, wanted)


def _close_inherited() -> None:
    """Runs in each forked child, which would otherwise hold the locks after its parent has died."""
    for descriptor in _held:
        os.close(descriptor)
    _held.clear()


after_fork(_close_inherited)
