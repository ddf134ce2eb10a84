"""Decides when a node's disk counts as low or full, and words the warning for operators."""

from typing import Final

from flowactor._support.disk_reserve import reserve_of
from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.limits import (
    DISK_WARNING_BYTES_MAX,
    DISK_WARNING_PERCENT,
)

FREE_SPACE: Final = (
    "Delete finished runs, for example with `flowactor delete --where status=completed`, or enlarge"
    " the disk. To prevent this, set a retention period with fa.App(retention=...)."
)


@record(2104)
@frozen
class DiskSpace:
    """The space on a node's disk. A disk of unknown size has zeros, and is never low or full."""

    free_bytes: int
    total_bytes: int

    @property
    def reserve_bytes(self) -> int:
        """The space that is kept free for deleting runs."""
        return reserve_of(self.total_bytes)

    @property
    def is_full(self) -> bool:
        """True if only the reserve is left."""
        return self.free_bytes < self.reserve_bytes

    @property
    def is_low(self) -> bool:
        """True if an operator should be warned."""
        margin = min(self.total_bytes * DISK_WARNING_PERCENT // 100, DISK_WARNING_BYTES_MAX)
        return self.free_bytes < self.reserve_bytes + margin


def full_disks(nodes: str) -> str:
    """Say what the full disks of these nodes mean for their group."""
    return f"the disk is nearly full on {nodes}, so runs wait and new work is refused"
