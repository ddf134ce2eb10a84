"""The free space that a node needs to delete runs from a full disk. Backups must not use it."""

from flowactor.errors import StorageFull
from flowactor.limits import DISK_RESERVE_BYTES_MAX, DISK_RESERVE_PERCENT


def reserve_of(total_bytes: int) -> int:
    """Return the reserve of a disk of this size, in bytes."""
    return min(total_bytes * DISK_RESERVE_PERCENT // 100, DISK_RESERVE_BYTES_MAX)


def check_reserve(where: str, space: tuple[int, int], needed_bytes: int) -> None:
    """Raise ``StorageFull`` unless a backup can write so much more, and leave the reserve free.
    ``space`` has the free and the total bytes of the disk, or zeros if they are unknown.
    """
    free_bytes, total_bytes = space
    reserve_bytes = reserve_of(total_bytes)
    if total_bytes and free_bytes - needed_bytes < reserve_bytes:
        raise StorageFull(
            f"the backup needs another {needed_bytes / 2**20:,.1f} MiB in {where}, but that disk"
            f" has only {free_bytes >> 20:,} MiB left, and {reserve_bytes >> 20:,} MiB must stay"
            " free: free some space, or enlarge the disk"
        )
