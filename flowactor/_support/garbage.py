"""Collects cyclic garbage when a process has grown. ``cli.garbage`` explains the need for it."""

import ctypes
import gc
import mmap
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from attrs import frozen

_GROWTH_FACTOR: Final = 1.5


@frozen
class _Size:
    """The size of the process, in two measures. Each is 0 where it is not available.

    Attributes:
        resident_bytes: includes large buffers, but also memory that is free and fragmented.
        blocks: the number of allocations of Python objects, which fragmentation does not affect.
    """

    resident_bytes: int
    blocks: int

    def has_outgrown(self, earlier: "_Size") -> bool:
        return (
            self.resident_bytes > earlier.resident_bytes * _GROWTH_FACTOR
            or self.blocks > earlier.blocks * _GROWTH_FACTOR
        )

    def at_most(self, other: "_Size") -> "_Size":
        return _Size(min(self.resident_bytes, other.resident_bytes), min(self.blocks, other.blocks))


class GrowthCollector:
    """Remembers the smallest size of this process since its last full collection."""

    def __init__(self) -> None:
        self._smallest = _measure()

    def collect_if_grown(self) -> None:
        """Run a full collection if the process has grown by half."""
        size = _measure()
        if size.has_outgrown(self._smallest) and gc.isenabled():
            gc.collect()
            _return_free_memory()
            self._smallest = _measure()
        else:
            self._smallest = self._smallest.at_most(size)


def _measure() -> _Size:
    pages = 0
    with suppress(OSError):  # only Linux has this file
        pages = int(Path("/proc/self/statm").read_bytes().split()[1])
    return _Size(pages * mmap.PAGESIZE, sys.getallocatedblocks())


def _return_free_memory() -> None:
    """The GNU C library keeps freed memory. It would look live, and raise the next limit."""
    with suppress(AttributeError, OSError):  # another C library
        ctypes.CDLL(None).malloc_trim(0)
