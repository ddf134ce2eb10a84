"""A SQLite VFS on a simulated device, without any real file system.

It has no shared memory, so each file has a single connection, with ``locking_mode = EXCLUSIVE``.
"""

# ruff: noqa: N802  # SQLite's method names

from itertools import count
from random import Random
from typing import Any, Final

import apsw

from flowactor.ports import Clock
from flowactor.simulation.disk.device import Device, DeviceFull, SyncFailed
from flowactor.simulation.disk.sectors import SectorFile

SECTOR_BYTES_SAID: Final = 4096
"""The sector size that SQLite assumes on real disks. The simulated sectors are smaller."""
CHARACTERISTICS: Final = apsw.SQLITE_IOCAP_POWERSAFE_OVERWRITE | apsw.SQLITE_IOCAP_SUBPAGE_READ
"""As in SQLite's own VFS: a write never damages neighbouring bytes, even in a power cut."""
JULIAN_EPOCH_MS: Final = 210_866_760_000_000
"""1970-01-01 in milliseconds of Julian days."""
DAY_MS: Final = 86_400_000
MILLISECOND_NS: Final = 1_000_000


class _OpenFile:
    """An open file with the methods that apsw expects. Not a subclass of ``apsw.VFSFile``, which
    would call back into C.
    """

    __slots__ = ("_content", "_device", "_file", "_locks", "level")

    def __init__(
        self, device: Device, file: SectorFile, locks: "dict[SectorFile, _OpenFile]"
    ) -> None:
        self._device = device
        self._file = file
        # This alias stays valid because ``SectorFile`` only modifies its content in place.
        self._content = file.content
        self._locks = locks
        self.level = apsw.SQLITE_LOCK_NONE

    def xRead(self, amount: int, offset: int) -> bytes:
        return bytes(self._content[offset : offset + amount])

    def xWrite(self, data: bytes, offset: int) -> None:
        try:
            self._device.write(self._file, data, offset)
        except DeviceFull:
            raise apsw.exception_for(apsw.SQLITE_FULL) from None

    def xTruncate(self, size: int) -> None:
        self._device.truncate(self._file, size)

    def xSync(self, _flags: int) -> None:
        try:
            self._device.sync(self._file)
        except SyncFailed:
            raise apsw.exception_for(apsw.SQLITE_IOERR_FSYNC) from None

    def xFileSize(self) -> int:
        return len(self._content)

    def xLock(self, level: int) -> None:
        if self._locks.setdefault(self._file, self) is not self:
            raise apsw.exception_for(apsw.SQLITE_BUSY)
        self.level = level

    def xUnlock(self, level: int) -> None:
        self.level = level
        if level == apsw.SQLITE_LOCK_NONE and self._locks.get(self._file) is self:
            del self._locks[self._file]

    def xCheckReservedLock(self) -> bool:
        # A journal is hot if its writer is gone. A reader's lock does not count.
        holder = self._locks.get(self._file)
        return holder is not None and holder.level >= apsw.SQLITE_LOCK_RESERVED

    def xFileControl(self, _operation: int, _pointer: int) -> bool:
        return False

    def xSectorSize(self) -> int:
        return SECTOR_BYTES_SAID

    def xDeviceCharacteristics(self) -> int:
        return CHARACTERISTICS

    def xClose(self) -> None:
        self.xUnlock(apsw.SQLITE_LOCK_NONE)


class SimulatedVFS(apsw.VFS):
    """Registered as ``vfs_name`` until ``unregister`` is called or the object is deleted.

    Args:
        device: holds the files.
        clock: the clock that SQLite reads.
    """

    def __init__(self, device: Device, clock: Clock) -> None:
        self._device: Final = device
        self._clock: Final = clock
        # The handle that holds the lock of each file. Even a read lock has only one holder here.
        self._locks: Final[dict[SectorFile, _OpenFile]] = {}
        taken = apsw.vfs_names()
        names = (f"simulated-{number}" for number in count(1))
        self.vfs_name: Final = next(name for name in names if name not in taken)
        super().__init__(self.vfs_name, None)

    def xOpen(self, name: str | apsw.URIFilename | None, flags: list[int]) -> Any:
        # SQLite's temporary files have no name.
        if name is None:
            return _OpenFile(self._device, SectorFile(), self._locks)
        path = name.filename() if isinstance(name, apsw.URIFilename) else name
        if path not in self._device.files and not flags[0] & apsw.SQLITE_OPEN_CREATE:
            raise apsw.exception_for(apsw.SQLITE_CANTOPEN)
        # apsw passes [requested flags, granted flags], and reads the second item afterwards.
        flags[1] = flags[0]
        return _OpenFile(self._device, self._device.open(path), self._locks)

    def xDelete(self, name: str, _sync_directory: bool) -> None:
        if name not in self._device.files:
            raise apsw.exception_for(apsw.SQLITE_IOERR_DELETE_NOENT)
        self._device.delete(name)

    def xAccess(self, name: str, _flags: int) -> bool:
        # As on real disks, an empty file counts as missing.
        return name in self._device.files and bool(self._device.files[name].content)

    def xFullPathname(self, name: str) -> str:
        return name

    def xSleep(self, microseconds: int) -> int:
        return microseconds

    def xCurrentTimeInt64(self) -> int:
        return JULIAN_EPOCH_MS + self._clock.now_ns() // MILLISECOND_NS

    def xCurrentTime(self) -> float:
        return self.xCurrentTimeInt64() / DAY_MS

    def xGetLastError(self) -> tuple[int, str]:
        return 0, ""


class _SeededRandomness(apsw.VFS):
    """Temporarily the default VFS, because SQLite only asks that one for randomness."""

    def __init__(self, seed: int) -> None:
        self._random: Final = Random(seed)
        super().__init__("simulated-chance", None, makedefault=True)

    def xRandomness(self, size: int) -> bytes:
        return self._random.randbytes(size)


def seed_sqlite(seed: int) -> None:
    """Seed SQLite's random generator, which provides the salts of a WAL.

    There is one generator per process, shared by all VFSes and simulations. So it is seeded each
    time a simulated process opens a file.
    """
    rng = _SeededRandomness(seed)
    try:
        # Asking for no bytes resets the generator. The next request seeds it from the default VFS.
        apsw.randomness(0)
        apsw.randomness(1)
    finally:
        rng.unregister()
