"""The block device of a machine: named files, and everything that can go wrong with them.

To crash in the middle of a transaction, ``after_crash`` lets the dying process finish its work, but
copies the device after a random number of operations. The next process gets that copy
(``_struck``).
"""

from collections.abc import Callable
from hashlib import blake2b
from random import Random
from typing import Final

from attrs import define, evolve

from flowactor.simulation.disk.damage import WAL_FILE, guarded_bit
from flowactor.simulation.disk.sectors import SECTOR_BYTES, SectorFile
from flowactor.simulation.disk.speed import DiskSpeed

STRIKE_DOUBLINGS: Final = (4, 4, 10)
"""A crash interrupts work in progress after fewer than 2 ** n device operations; n is drawn up to
one of these values, log-uniformly. So it mostly hits a group commit, and sometimes a checkpoint.
"""


class DeviceFull(OSError):
    """No space for a file to grow."""


class SyncFailed(OSError):
    """A sync failed. The data may or may not be durable."""


@define
class Statistics:
    """Statistics of a device over all processes of its machine.

    Attributes:
        writes, syncs: operations of living processes.
        syncs_failed: syncs that reported an error.
        power_cuts: number of power cuts.
        sectors_lost: sectors whose last write was lost in a power cut.
        damaged: number of flipped bits and misdirected sectors.
    """

    writes: int = 0
    syncs: int = 0
    syncs_failed: int = 0
    power_cuts: int = 0
    sectors_lost: int = 0
    damaged: int = 0


class Device:
    """The disk content that one process finds and changes. ``after_crash`` returns the device for
    the next.

    Sectors of 512 bytes are written completely or not at all. If a sector was written several times
    since its last sync, a power cut leaves either its latest or its synced content. File names and
    truncations are journalled by the file system, so they are durable at once.

    Args:
        random: decides latencies and what a power cut destroys.

    Attributes:
        files: files by name.
        full: no file may grow; existing data can be overwritten.
        failing_syncs: how many of the next syncs fail; negative means all.
        pace: speed of the disk.
        statistics: see ``Statistics``.
        in_use: True while a process has the device open.
        memory: mapped files by name. They survive a killed process, but no power cut.
        watcher: called with a file's name and the data of each write. A copy has none.
    """

    def __init__(self, random: Random) -> None:
        self.files: Final[dict[str, SectorFile]] = {}
        self.full = False
        self.failing_syncs = 0
        self.pace = DiskSpeed(random)
        self.statistics = Statistics()
        self.in_use = False
        self.memory: Final[dict[str, bytearray]] = {}
        self.watcher: Callable[[str, bytes], None] | None = None
        self._random = random
        # The argument of a ``misdirect_next_write`` that has not taken effect yet.
        self._misdirected_fraction: float | None = None
        # Only used during ``after_crash``: a countdown (0 is off), and the copy made at its end.
        self._operations_until_strike = 0
        self._struck: Device | None = None

    # -- used by processes ------------------------------------------------------------------------

    def open(self, name: str) -> SectorFile:
        """Return the file of this name; creates it if necessary. It stays usable after its
        deletion.
        """
        file = self.files.get(name)
        if file is None:
            file = self.files[name] = SectorFile()
            self._operated()
        return file

    def write(self, file: SectorFile, data: bytes | memoryview, offset: int) -> None:
        """Write data. It becomes durable with the next ``sync``, or earlier.

        Raises:
            DeviceFull: the file would have to grow.
        """
        if self.full and offset + len(data) > len(file.content):
            raise DeviceFull
        if self.watcher is not None:
            names = (name for name, each in self.files.items() if each is file)
            self.watcher(next(names, "a deleted file"), bytes(data))
        # A write of this size covers at least one whole sector, however it is aligned.
        if self._misdirected_fraction is not None and len(data) >= 2 * SECTOR_BYTES:
            self._misdirect(file, data, offset, self._misdirected_fraction)
        else:
            file.write(data, offset)
        self.statistics.writes += 1
        self._operated()

    def truncate(self, file: SectorFile, size: int) -> None:
        """Truncate the file, or extend it with zeros."""
        file.truncate(size)
        self._operated()

    def sync(self, file: SectorFile) -> None:
        """Make all data written to the file durable.

        Raises:
            SyncFailed: the data may be lost. No later sync repairs that.
        """
        self.statistics.syncs += 1
        if self.failing_syncs:
            if self.failing_syncs > 0:
                self.failing_syncs -= 1
            self.statistics.syncs_failed += 1
            file.fail_sync()
            raise SyncFailed
        file.sync()
        self._operated()

    def delete(self, name: str) -> None:
        """Delete an existing file."""
        del self.files[name]
        self._operated()

    # -- crashes and faults -----------------------------------------------------------------------

    def after_crash(self, *, power_cut: bool, dying: Callable[[], None] | None = None) -> "Device":
        """The device as the machine's next process finds it. Faults and statistics are carried
        over.

        The old device stays with the dying process. Its operations keep working, but have no effect
        on the new device.

        Args:
            power_cut: each sector not yet synced may be lost. Otherwise everything written
                survives.
            dying: performs the work in progress. The crash interrupts it at a random operation.
        """
        # Draw how many more operations reach the disk. See ``STRIKE_DOUBLINGS``.
        doublings = self._random.random() * self._random.choice(STRIKE_DOUBLINGS)
        operations = int(2**doublings) - 1
        if dying is not None and operations:
            self._operations_until_strike = operations
            dying()
            self._operations_until_strike = 0
        # If the work has ended before the strike, all of its operations are kept.
        survivor = self._struck or self.copy(self._random)
        self._struck = None
        # Let the dead process unwind without these faults, and keep ``seed`` on the old device from
        # drawing from the survivor's generator.
        self.full = False
        self.failing_syncs = 0
        self._misdirected_fraction = None
        random = self._random
        self._random = Random(0)
        if power_cut:
            survivor.statistics.power_cuts += 1
            survivor.memory.clear()
            for file in survivor.files.values():
                survivor.statistics.sectors_lost += file.cut_power(random)
        return survivor

    def flip_bit(self, fraction: float) -> tuple[str, int] | None:
        """Flip one bit of the synced log. ``fraction`` (0 to 1) selects it.

        Returns the file name and the offset of the byte. Returns None and changes nothing if no
        engine could detect the damage there; see ``damage``.
        """
        found = guarded_bit(self.files, fraction)
        if found is not None:
            name, offset, bit = found
            self.files[name].content[offset] ^= 1 << bit
            self.statistics.damaged += 1
            return name, offset
        return None

    def misdirect_next_write(self, fraction: float) -> None:
        """Let one sector of the next page written to the log's WAL land on another sector, which
        ``fraction`` selects as in ``flip_bit``. The sector's proper place keeps its old content.
        """
        self._misdirected_fraction = fraction

    def seed(self) -> int:
        """64 random bits from the machine's generator."""
        return self._random.getrandbits(64)

    # -- copies and digests -----------------------------------------------------------------------

    def copy(self, random: Random) -> "Device":
        """Return a copy that no process uses, and that draws from ``random``.

        It shares ``pace`` with this device, so that a stall or a slowdown outlasts a crash.
        """
        copy = Device(random)
        copy.files.update((name, file.copy()) for name, file in self.files.items())
        copy.memory.update((name, memory[:]) for name, memory in self.memory.items())
        copy.full, copy.failing_syncs, copy.pace = self.full, self.failing_syncs, self.pace
        copy.statistics = evolve(self.statistics)
        copy._misdirected_fraction = self._misdirected_fraction
        return copy

    def digest(self) -> str:
        """Hash of all file names and contents, as 32 hexadecimal digits."""
        digest = blake2b(digest_size=16)
        for name, file in sorted(self.files.items()):
            digest.update(b"%s\0%d\0" % (name.encode(), len(file.content)))
            digest.update(file.content)
        return digest.hexdigest()

    # -- internals --------------------------------------------------------------------------------

    def _operated(self) -> None:
        """Count one operation, and copy the device if the crash strikes now."""
        if self._operations_until_strike:
            self._operations_until_strike -= 1
            if not self._operations_until_strike:
                self._struck = self.copy(self._random)

    def _misdirect(
        self, file: SectorFile, data: bytes | memoryview, offset: int, fraction: float
    ) -> None:
        """Write ``data``, but put one of its sectors in the wrong place.

        If this is not the log's WAL, or the damage would be undetectable, the write is normal and
        the fault stays pending.
        """
        target = guarded_bit(self.files, fraction)
        if target is None or file is not self.files.get(WAL_FILE):
            file.write(data, offset)
            return
        # The first whole sector of this write is the one that goes astray.
        start = -(-offset // SECTOR_BYTES) * SECTOR_BYTES
        old_sector = bytes(file.content[start : start + SECTOR_BYTES]).ljust(SECTOR_BYTES, b"\0")
        sector = data[start - offset :][:SECTOR_BYTES]
        file.write(data, offset)
        file.write(old_sector, start)
        # The last whole sector up to the chosen byte; bytes after it must not be damaged.
        name, chosen_offset, _ = target
        wrong_offset = (max(chosen_offset + 1, SECTOR_BYTES) // SECTOR_BYTES - 1) * SECTOR_BYTES
        self.files[name].write(sector, wrong_offset)
        self._misdirected_fraction = None
        self.statistics.damaged += 1
