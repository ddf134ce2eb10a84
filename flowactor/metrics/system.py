"""The operating system's figures about the process and the disk of a node."""

import os
import resource
import shutil
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from flowactor.protocol.disk_space import DiskSpace

_PROC: Final = Path("/proc/self")


def process_readings() -> Iterator[tuple[str, float]]:
    """Names and values, as all exporters for Prometheus call them. Where there is no ``/proc``,
    some are missing.
    """
    used = resource.getrusage(resource.RUSAGE_SELF)
    yield "process_cpu_seconds_total", used.ru_utime + used.ru_stime
    yield "process_max_fds", resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    with suppress(OSError):
        pages = int((_PROC / "statm").read_text().split()[1])
        yield "process_resident_memory_bytes", pages * resource.getpagesize()
        yield "process_open_fds", sum(1 for _ in (_PROC / "fd").iterdir())
        yield "process_start_time_seconds", _started_at()


@cache
def _started_at() -> float:
    # Field 22 is the start time in clock ticks since boot. Counting begins at field 3, after the
    # command name, which is in parentheses and may contain spaces.
    ticks = int((_PROC / "stat").read_text().rpartition(")")[2].split()[19])
    age = time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
    return round(time.time() - age, 2)


def disk_readings(directory: Path) -> Iterator[tuple[str, float]]:
    """The size of a data directory, and of its disk."""
    with suppress(OSError):
        disk = shutil.disk_usage(directory)
        yield "flowactor_disk_size_bytes", disk.total
        yield "flowactor_disk_free_bytes", disk.free
        yield "flowactor_disk_low", int(DiskSpace(disk.free, disk.total).is_low)
        with os.scandir(directory) as entries:
            yield "flowactor_data_bytes", sum(map(_size, entries))


def _size(entry: "os.DirEntry[str]") -> int:
    with suppress(OSError):  # it was deleted just then
        return entry.stat().st_blocks * 512
    return 0
