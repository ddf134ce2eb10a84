"""The data directory of a simulated process."""

from typing import Final

import apsw

from flowactor.errors import StorageRefused
from flowactor.ports import Clock, File, Worker
from flowactor.simulation.disk.device import Device
from flowactor.simulation.disk.vfs import SimulatedVFS, seed_sqlite
from flowactor.simulation.disk.worker import SimulatedWorker
from flowactor.simulation.event_queue import EventQueue
from flowactor.storage.faults import translated
from flowactor.storage.plain_files import VfsFile

STATEMENTS_CACHED: Final = 256
"""Same as ``DirectoryDisk``."""

_SIZE_BYTES: Final = 2**40


class SimulatedDisk:
    """``ports.Disk`` on a simulated device, for a single process.

    Args:
        device: the machine's device; in use until ``close`` or ``crash``.
        event_queue: schedules the work of its workers.
        clock: the clock that SQLite reads.
        where: name of the directory in error messages.

    Raises:
        StorageRefused: the device is in use.
    """

    def __init__(self, device: Device, event_queue: EventQueue, clock: Clock, where: str) -> None:
        if device.in_use:
            raise StorageRefused(
                f"the data directory {where} is in use by another node process:"
                " stop that one first, or choose another directory"
            )
        device.in_use = True
        self._device: Final = device
        self._event_queue: Final = event_queue
        self._where: Final = where
        self._vfs: Final = SimulatedVFS(device, clock)
        self._workers: Final[list[SimulatedWorker]] = []

    def connect(self, name: str, *, readonly: bool = False) -> apsw.Connection:
        """See ``ports.Disk``."""
        flags = apsw.SQLITE_OPEN_READONLY
        if not readonly:
            flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE
        seed_sqlite(self._device.seed())
        with translated(f"{self._where}/{name}"):
            return apsw.Connection(name, flags, self._vfs.vfs_name, STATEMENTS_CACHED)

    def open(self, name: str) -> File:
        """See ``ports.Disk``."""
        return VfsFile(self._vfs.vfs_name, name, f"{self._where}/{name}")

    def map(self, name: str, size_bytes: int) -> memoryview:
        """See ``ports.Disk``."""
        memory = self._device.memory.setdefault(name, bytearray(size_bytes))
        return memoryview(memory)

    def exists(self, name: str) -> bool:
        """True if the device has a file of this name."""
        return name in self._device.files

    def names(self) -> list[str]:
        """See ``ports.Disk``."""
        return sorted(self._device.files)

    def remove(self, name: str) -> None:
        """See ``ports.Disk``."""
        if name in self._device.files:
            self._device.delete(name)

    def space(self) -> tuple[int, int]:
        """See ``ports.Disk``. A device is either full or has plenty of space."""
        return (0 if self._device.full else _SIZE_BYTES), _SIZE_BYTES

    def exclusive(self) -> bool:
        """Always True: the VFS has no shared memory."""
        return True

    def worker(self, name: str) -> Worker:
        """A worker in virtual time. Workers share the disk's speed, but run independently."""
        worker = SimulatedWorker(name, self._event_queue, self._device.pace)
        self._workers.append(worker)
        return worker

    def describe(self) -> str:
        """Name of the directory in error messages."""
        return self._where

    def close(self) -> None:
        """Release the device for the next process. Closing twice is allowed."""
        self._device.in_use = False
        self._vfs.unregister()

    def crash(self, *, power_cut: bool) -> Device:
        """Kill the process and return the device that the next one finds.

        Work in progress is interrupted at a random operation. The dying process can still use its
        disk, but without any effect on the new device. Its workers do nothing more until they are
        closed.

        Args:
            power_cut: data not yet synced may be lost; after a mere kill all of it survives.
        """
        survivor = self._device.after_crash(power_cut=power_cut, dying=self._run_under_way)
        for worker in self._workers:
            worker.die()
        return survivor

    def _run_under_way(self) -> None:
        """Run the jobs that are in progress, so that the device can interrupt their writes."""
        for worker in self._workers:
            worker.run_under_way()
