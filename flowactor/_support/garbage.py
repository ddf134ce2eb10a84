"""Collects cyclic garbage when a process has grown, and returns free memory to the system.
``cli.garbage`` explains the need for it.
"""

import ctypes
import gc
import mmap
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from attrs import frozen

_GROWTH_FACTOR: Final = 1.5
_BLOCKS_PER_REVIEW: Final = 500_000
"""With more objects than this, a process waits proportionally longer for a repeated collection."""
_BACKOFF_MAX: Final = 64
"""The largest factor by which the wait for a repeated collection grows."""
_M_ARENA_MAX: Final = -8
"""The parameter of ``mallopt``, from ``malloc.h``."""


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
        self._initial: Final = _measure()
        self._smallest = self._initial
        self._reviews = 0  # since the last full collection
        self._backoff = 1

    def collect_if_grown(self) -> None:
        """Run a full collection if the process has grown by half."""
        size = _measure()
        if size.has_outgrown(self._smallest) and gc.isenabled():
            self._collect()
            self._backoff = 1
        else:
            self._smallest = self._smallest.at_most(size)

    def review(self) -> None:
        """Let a process that has grown shrink again. Call this every few seconds.

        What was in use at the last collection may be free or garbage by now, and a process that has
        become idle never grows enough for another one. But the memory may also stay in use, so the
        collections become rarer, above all if there are many objects to scan.
        """
        size = _measure()
        if not size.has_outgrown(self._initial):
            return
        self._reviews += 1
        is_due = self._reviews >= self._backoff * max(1, size.blocks / _BLOCKS_PER_REVIEW)
        if is_due and gc.isenabled():
            self._collect()
            self._backoff = min(2 * self._backoff, _BACKOFF_MAX)
        else:
            _return_free_memory()

    def _collect(self) -> None:
        gc.collect()
        _return_free_memory()
        self._smallest = _measure()
        self._reviews = 0


def share_one_arena() -> None:
    """Make the threads that start from now on allocate from the main arena of the GNU C library.

    By default, each thread gets an arena, which keeps up to 64 MiB of free memory at its end, where
    even ``malloc_trim`` does not release it. Python's threads mostly allocate while they hold the
    GIL, so they gain little from separate arenas. An operator's own setting is left alone.
    """
    if "MALLOC_ARENA_MAX" in os.environ or "arena_max" in os.environ.get("GLIBC_TUNABLES", ""):
        return
    with suppress(AttributeError, OSError):  # another C library
        library = ctypes.CDLL(None)
        library.gnu_get_libc_version()  # others may have a ``mallopt`` with other parameters
        library.mallopt(_M_ARENA_MAX, 1)


def _measure() -> _Size:
    pages = 0
    with suppress(OSError):  # only Linux has this file
        pages = int(Path("/proc/self/statm").read_bytes().split()[1])
    return _Size(pages * mmap.PAGESIZE, sys.getallocatedblocks())


def _return_free_memory() -> None:
    """The GNU C library keeps freed memory. It would look live, and raise the next limit."""
    with suppress(AttributeError, OSError):  # another C library
        ctypes.CDLL(None).malloc_trim(0)
