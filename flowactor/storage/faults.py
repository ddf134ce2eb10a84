"""Translates errors of SQLite and the operating system to flowactor's errors."""

import errno
from types import TracebackType
from typing import Final

import apsw

from flowactor.errors import (
    StorageCorrupt,
    StorageError,
    StorageFull,
    StoragePoisoned,
    StorageRefused,
)

KEEP: Final = (
    "keep the directory, which holds the writes that this node has acknowledged, "
    "and see docs/operating/troubleshooting.md, The disk"
)
"""The advice in errors about damaged files. Starting with an empty directory does not help: votes
would be lost.
"""

FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""Out of space: on the device, in this user's quota, or because of a limit on file sizes."""
_NO_SPACE: Final = (
    "{where}: no space left on the device, or in a quota; nothing acknowledged was lost. Free some"
    " space; a running node then continues by itself"
)
_CANNOT_OPEN: Final = (
    "{where} cannot be opened for writing ({error}): check that the directory exists and belongs to"
    " this user"
)
_READ_FAULTS: Final = frozenset(
    {
        apsw.SQLITE_IOERR_READ,
        apsw.SQLITE_IOERR_SHORT_READ,
        apsw.SQLITE_IOERR_CORRUPTFS,
        apsw.SQLITE_IOERR_DATA,
    }
)
"""Read errors: the file is damaged, but no write was interrupted."""
_GROWTH_FAULTS: Final = frozenset({apsw.SQLITE_IOERR_WRITE, apsw.SQLITE_IOERR_SHMSIZE})
"""Errors that may be caused by a lack of space. SQLite rolls back, so nothing is lost."""


def storage_error(
    error: BaseException, where: str, connection: apsw.Connection | None = None
) -> StorageError | None:
    """Return the ``StorageError`` for an error about the file ``where``, or None for any
    other error.

    SQLite reports a full device as such, but an exhausted quota as a failed write. The
    ``connection`` has the error number of the operating system, which tells them apart.

    A failed write or sync results in ``StoragePoisoned`` (rule *first_failed_sync_poisons*). The
    kernel may have dropped the data that it could not write, and a second sync would succeed
    without it.
    """
    match error:
        case apsw.FullError():
            return StorageFull(_NO_SPACE.format(where=where))
        case apsw.CorruptError() | apsw.NotADBError() | UnicodeDecodeError():
            return StorageCorrupt(f"{where} is damaged ({error}): {KEEP}")
        case apsw.IOError():
            code = getattr(error, "extendedresult", 0)
            if code in _READ_FAULTS:
                return StorageCorrupt(f"{where} cannot be read ({error}): {KEEP}")
            if code in _GROWTH_FAULTS and connection and connection.system_errno in FULL:
                return StorageFull(_NO_SPACE.format(where=where))
            return StoragePoisoned(
                f"{where}: a write or sync failed ({error}); this process acknowledges nothing"
                " more. Check the disk, then start the node again"
            )
        case apsw.BusyError() | apsw.LockedError():
            return StorageRefused(
                f"{where} is in use by another process: stop that one, or choose another directory"
            )
        case apsw.CantOpenError() | apsw.ReadOnlyError() | apsw.PermissionsError():
            return StorageError(_CANNOT_OPEN.format(where=where, error=error))
        case _:
            return None


def cannot_open(error: OSError, where: str) -> StorageError:
    """The error for a file that cannot be opened or created."""
    if error.errno in FULL:
        return StorageFull(_NO_SPACE.format(where=where))
    return StorageError(_CANNOT_OPEN.format(where=where, error=error.strerror))


class translated:  # noqa: N801  # reads as a phrase: ``with translated("log.db"):``
    """A context in which errors of SQLite about the file ``where`` are raised as ``StorageError``.
    Writers must pass their ``connection``.

    It is entered on every group commit. A class costs half as much as a generator.
    """

    def __init__(self, where: str, connection: apsw.Connection | None = None) -> None:
        self._where: Final = where
        self._connection: Final = connection

    def __enter__(self) -> None:
        pass

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is not None and (known := storage_error(error, self._where, self._connection)):
            raise known from error
