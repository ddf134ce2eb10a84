"""Finds how many CPUs this process may use. In a container that is often far fewer than the machine
has.
"""

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath


def usable_cpus(root: Path = Path("/")) -> int:
    """Return the lower of the CPU affinity and the CPU quota of the cgroup, rounded up.

    Args:
        root: the directory that contains ``proc`` and the mounted cgroups.
    """
    affinity = getattr(os, "sched_getaffinity", None)  # macOS has none
    cpus = len(affinity(0)) if affinity else os.cpu_count() or 1
    with suppress(OSError, ValueError):  # there are no cgroups
        for directory in _cgroups(root):
            cpus = min(cpus, _quota(directory) or cpus)
    return cpus


def throttling_statistics(root: Path = Path("/")) -> list[Path]:
    """The ``cpu.stat`` files of the cgroups that limit this process. Most processes have none."""
    with suppress(OSError, ValueError):  # there are no cgroups
        return [directory / "cpu.stat" for directory in _cgroups(root) if _quota(directory)]
    return []


def _cgroups(root: Path) -> Iterator[Path]:
    """Yield the directories of this process's cgroups and their ancestors, whose quotas all apply.

    A cgroup v1 hierarchy lists its controllers. The v2 hierarchy lists none.
    """
    paths: dict[str, PurePosixPath] = {}
    for line in (root / "proc/self/cgroup").read_text().splitlines():
        # For example, "4:cpu,cpuacct:/docker/abc" in v1, or "0::/docker/abc" in v2.
        _, controllers, path = line.split(":", 2)
        if not controllers or "cpu" in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    for line in (root / "proc/self/mountinfo").read_text(errors="replace").splitlines():
        # For example, "35 24 0:30 /docker/abc /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu".
        mount, _, source = line.partition(" - ")
        kind = source.partition(" ")[0]
        options = source.rpartition(" ")[2].split(",")
        if kind in paths and (kind == "cgroup2" or "cpu" in options):
            mounted_cgroup, mount_point = mount.split()[3:5]
            # A container often sees only its own cgroup, mounted at the top.
            is_inside = paths[kind].is_relative_to(mounted_cgroup)
            relative = paths[kind].relative_to(mounted_cgroup) if is_inside else PurePosixPath()
            for each in (relative, *relative.parents):
                yield root / mount_point.lstrip("/") / each


def _quota(directory: Path) -> int | None:
    """Return the quota of one cgroup in CPUs, or None if it has none."""
    for names in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
        with suppress(OSError, ValueError):  # the other version, or "max"
            text = " ".join((directory / name).read_text() for name in names)
            quota, period = map(int, text.split())
            if quota > 0 and period > 0:
                return math.ceil(quota / period)
    return None
