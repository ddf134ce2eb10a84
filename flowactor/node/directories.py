"""The subdirectories in which the further processes of ``--cores`` keep their data."""

import re
import shutil
from contextlib import closing
from pathlib import Path

from flowactor.cluster.bootstrap import stored_identity
from flowactor.errors import ConfigurationError
from flowactor.storage import DirectoryDisk, is_joining, read_identity


def core_directory(data: Path, index: int) -> Path:
    """Return the directory of a further process. Its name counts the processes from 1."""
    return data / f"core-{index + 1}"


def core_directories(data: Path) -> dict[int, Path]:
    """Return the directories of further processes that exist, by index and in order."""
    named = ((re.fullmatch(r"core-([2-9]|[1-9]\d+)", x.name), x) for x in data.glob("core-*"))
    return dict(sorted((int(name[1]) - 1, path) for name, path in named if name and path.is_dir()))


def is_member(data: Path) -> bool:
    """True if the process of a directory has joined its cluster, and has not left it since.

    Raises:
        StorageError: the directory is in use, or cannot be read.
    """
    with closing(DirectoryDisk(data)) as disk:
        stored = read_identity(disk)
    return stored is not None and stored.node in stored_identity(stored, str(data)).addresses


def discard_if_unused(data: Path) -> None:
    """Delete the directory of a further process, unless the cluster may count on it."""
    discarded = data.with_suffix(".left")
    shutil.rmtree(discarded, ignore_errors=True)
    if data.exists() and not is_member(data):
        with closing(DirectoryDisk(data)) as disk:
            if read_identity(disk) is not None or not is_joining(disk):
                shutil.rmtree(data.rename(discarded))  # a crash must not leave half a directory


def refuse_several_cores(data: Path) -> None:
    """Check that one process can serve all data of a directory.

    Raises:
        ConfigurationError: it was last used with ``--cores``.
    """
    if further := core_directories(data):
        raise ConfigurationError(
            f"{data} has the data of {len(further) + 1} processes, and only `flowactor node` can"
            " run them. To merge their data, run it with --cores 1 until the subdirectories core-*"
            " are gone"
        )
