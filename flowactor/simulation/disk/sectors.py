"""Models the content of a file, so that a power cut can revert the sectors that were not synced.

For example, a write of 600 bytes at offset 0 changes ``content`` immediately, and saves the old
bytes of sectors 0 and 1. ``sync`` discards the saved bytes. If ``cut_power`` comes first, it
decides for each of the two sectors whether to put the old bytes back.

A change must preserve these rules (see ``tests/simulation/disk/test_device.py``):

- Modify ``content`` only in place, because the open files of ``vfs`` keep a reference to it.
- Read ``_dirty`` through ``_sorted``, which first adds the latest writes.
- If a sector is in both ``_dirty`` and ``_forsaken``, the device holds the bytes in ``_forsaken``.
"""

from random import Random
from typing import Final

from attrs import define, field

SECTOR_BYTES: Final = 512
"""Size that a device writes atomically."""


@define(eq=False)
class SectorFile:
    """A file that remembers, for each sector not yet durable, what the device holds.

    Each write stores the content it replaces as one piece. Most pieces are dropped by the next
    sync; they are only split into sectors when needed.

    Attributes:
        content: the content that processes read.
        durable_bytes: the size that is certainly durable.
    """

    content: bytearray = field(factory=bytearray)
    durable_bytes: int = 0
    _replaced: list[tuple[int, int, bytearray]] = field(factory=list)
    """(first sector, sector after the last, previous content) of unsynced writes, oldest first."""
    _dirty: dict[int, bytes] = field(factory=dict)
    """Sector -> content on the device, for the pieces split so far."""
    _forsaken: dict[int, bytes] = field(factory=dict)
    """Sectors whose sync failed. The kernel considers them clean, so no later sync writes them
    unless they are written again first.
    """

    def copy(self) -> "SectorFile":
        """An independent copy."""
        return SectorFile(
            self.content[:],
            self.durable_bytes,
            self._replaced.copy(),
            self._dirty.copy(),
            self._forsaken.copy(),
        )

    def write(self, data: bytes | memoryview, offset: int) -> None:
        """Overwrite or append data. A gap before it is filled with zeros."""
        content = self.content
        end = offset + len(data)
        if offset > len(content):
            content.extend(bytes(offset - len(content)))
        first = offset // SECTOR_BYTES
        stop = -(-end // SECTOR_BYTES)
        self._replaced.append((first, stop, content[first * SECTOR_BYTES : stop * SECTOR_BYTES]))
        content[offset:end] = data

    def truncate(self, size: int) -> None:
        """Truncate the file, or extend it with zeros. Durable at once, because the file system
        journals sizes.
        """
        content = self.content
        if size > len(content):
            content.extend(bytes(size - len(content)))
        del content[size:]
        self.durable_bytes = size
        last_sector, bytes_in_last = divmod(size, SECTOR_BYTES)
        for unsynced in (self._sorted(), self._forsaken):
            for sector in [sector for sector in unsynced if sector * SECTOR_BYTES >= size]:
                del unsynced[sector]
            if last_sector in unsynced:
                unsynced[last_sector] = unsynced[last_sector][:bytes_in_last].ljust(
                    SECTOR_BYTES, b"\0"
                )

    def sync(self) -> None:
        """Make all writes durable, except those lost in an earlier failed sync."""
        if self._forsaken:
            for sector in self._sorted():
                self._forsaken.pop(sector, None)
        self._replaced.clear()
        self._dirty.clear()
        self.durable_bytes = len(self.content)

    def fail_sync(self) -> None:
        """Fail a sync: the kernel drops the pending writes and does not retry them."""
        # If an earlier sync of a sector failed too, the device still has the older content.
        self._forsaken = self._sorted() | self._forsaken
        self._dirty = {}

    def is_durable(self, offset: int) -> bool:
        """True if the byte would certainly survive a power cut."""
        sector = offset // SECTOR_BYTES
        return sector not in self._sorted() and sector not in self._forsaken

    def cut_power(self, rng: Random) -> int:
        """Randomly revert sectors that are not durable. Returns how many were lost.

        A file that has grown either ends after its last surviving sector or keeps its new size.
        """
        survival_odds = rng.choice((0.0, 0.5, 0.99, 1.0))
        lost = 0
        surviving_size = self.durable_bytes
        for sector, old_content in (self._sorted() | self._forsaken).items():
            start = sector * SECTOR_BYTES
            stop = min(start + SECTOR_BYTES, len(self.content))
            if rng.random() < survival_odds:
                surviving_size = max(surviving_size, stop)
            else:
                self.content[start:stop] = old_content[: stop - start]
                lost += 1
        if rng.random() < 0.5:
            del self.content[surviving_size:]
        self._dirty.clear()
        self._forsaken.clear()
        self.durable_bytes = len(self.content)
        return lost

    def _sorted(self) -> dict[int, bytes]:
        """Split the pieces in ``_replaced`` into sectors, add them to ``_dirty``, and return it.

        If a sector was written several times, its oldest saved content is what the device holds.
        """
        dirty = self._dirty
        for first, stop, before in self._replaced:
            for sector in range(first, stop):
                start = (sector - first) * SECTOR_BYTES
                # Padded to a whole sector, even if the file ended earlier.
                old_sector = before[start : start + SECTOR_BYTES].ljust(SECTOR_BYTES, b"\0")
                dirty.setdefault(sector, bytes(old_sector))
        self._replaced.clear()
        return dirty
