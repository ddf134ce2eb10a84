"""Checks and removes the subdirectories in which the further processes of ``--cores`` keep data.

Operators move these directories by hand, and may put them in the wrong place. So a start checks
them all before it changes any, and a process deletes only its own files, one by one, once its
identity says that the cluster has removed it.

The first process uses the data directory itself, and the further ones use ``core-2``, ``core-3``
and so on.
"""

import os
import re
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from flowactor.cluster.attempts import flight_recorder
from flowactor.cluster.bootstrap import NodeIdentity, check_usable, stored_identity
from flowactor.cluster.stored_group import open_group
from flowactor.errors import ConfigurationError, Refused
from flowactor.placement.quorum_safety import quorum_at_risk
from flowactor.placement.state import MANAGEMENT_GROUP
from flowactor.storage import IDENTITY_FILE, VERSIONS_FILE, DirectoryDisk, read_identity
from flowactor.storage.directory import ENCRYPTED_FILE, LOCK_FILE, PEER_KEYS_FILE
from flowactor.storage.file_names import LOG_FILE, is_file_of_group
from flowactor.storage.identity_file import JOINING_FILE

LOST_DATA: Final = (
    "{} has lost its data, and some runs have too few other replicas. Put the directory back, or"
    " start the other machines. If the data is gone for good, restore a backup, or run `flowactor"
    " restore --partial` on the data directory, which gives up those runs"
)
SHARED_FOLDER: Final = "shared"
"""The subdirectory through which the processes of a shared node find each other."""
_OWN_FILES: Final = (
    *(flight_recorder.FILE, VERSIONS_FILE, ENCRYPTED_FILE, PEER_KEYS_FILE, f"{PEER_KEYS_FILE}.new"),
    *(JOINING_FILE, f"{LOG_FILE}-wal", f"{LOG_FILE}-journal", LOG_FILE, IDENTITY_FILE),
)
"""These are deleted in this order, after the files of the groups, so that an interrupted deletion
can be continued.
"""


def core_directory(data: Path, index: int) -> Path:
    """Return the directory of a further process. Its name counts the processes from 1."""
    return data / f"core-{index + 1}"


def core_directories(data: Path) -> dict[int, Path]:
    """Return the directories of further processes that are in use, by index and in order."""
    by_index = {}
    for path in data.glob("core-*"):
        match = re.fullmatch(r"core-([2-9]|[1-9]\d+)", path.name)  # a number from 2 on
        if match and is_used(path):
            by_index[int(match[1]) - 1] = path
    return dict(sorted(by_index.items()))


def is_used(data: Path) -> bool:
    """True if a directory has files of a node, or may have them because it cannot be read."""
    return data.is_dir() and (not os.access(data, os.R_OK) or bool(_own_files(data)))


def _own_files(data: Path) -> list[str]:
    """Return the names of the node's files in a directory, in the order of their deletion."""
    names = [path.name for path in data.iterdir() if path.is_file()]
    return [*filter(is_file_of_group, names), *(name for name in _OWN_FILES if name in names)]


def foreign_files(data: Path) -> list[str]:
    """Return the sorted names of the files and folders that no node has put into a new data
    directory. Hidden files, such as ``.gitkeep``, and the file system's own do not count.
    """
    own = {*_own_files(data), LOCK_FILE, f"{IDENTITY_FILE}-journal", SHARED_FOLDER, "lost+found"}
    names = sorted(path.name for path in data.iterdir())
    return [name for name in names if name not in own and not re.fullmatch(r"\..*|core-\d+", name)]


def is_member(data: Path) -> bool:
    """True if the process of a directory has joined its cluster, and has not left it since.

    Raises:
        StorageError: the directory is in use, or cannot be read.
    """
    identity = _identity(data)
    return identity is not None and identity.node in identity.addresses


def _identity(data: Path) -> NodeIdentity | None:
    if not is_used(data):
        return None
    with closing(DirectoryDisk(data)) as disk:
        stored = read_identity(disk)
    return None if stored is None else stored_identity(stored, str(data))


def discard_if_removed(data: Path) -> None:
    """Delete the files of a further process that is no longer a member. Other files stay."""
    if (identity := _identity(data)) and identity.node not in identity.addresses:
        with closing(DirectoryDisk(data)) as disk:
            for name in (*_own_files(data), LOCK_FILE):
                disk.remove(name)
        with suppress(OSError):
            data.rmdir()


def check_directories(data: Path) -> None:
    """Check that the directories of a machine's processes belong together. Changes nothing.

    Raises:
        ConfigurationError: one of them is in the wrong place.
        Refused: the machine was removed, or it is the only one and lacks some of its data.
        StorageError: one of them is in use, or cannot be read.
    """
    for nested in data.glob(f"core-*/*/{IDENTITY_FILE}"):
        if not is_used(outer := nested.parent.parent):
            raise ConfigurationError(
                f"{nested.parent} is one level too deep: move its files to {outer}"
            )
    further = core_directories(data)
    first = _identity(data)
    if first is None:
        if further:
            raise ConfigurationError(
                f"{data} has the data of further processes, but not of the first one: restore"
                " the whole directory, or start with an empty one"
            )
        return
    present = set()
    for index, path in {0: data, **further}.items():
        identity = _identity(path)
        if identity is None or (index and identity.node not in identity.addresses):
            continue  # this process has not joined yet, or has been removed
        with closing(DirectoryDisk(path)) as disk:
            if stored := read_identity(disk):
                check_usable(stored, identity, disk.describe())
        if identity.cores:
            # Its own records must agree on which node is the first, and on its own index.
            indexes = identity.cores.get(first.node), identity.cores.get(identity.node)
            is_where_expected = indexes == (0, index)
        else:
            # No indexes are stored yet. All we know is that a founder must be a first process.
            is_where_expected = index == 0 or not identity.founders
        if identity.cluster != first.cluster or not is_where_expected:
            raise ConfigurationError(
                f"{path} has the data of node {identity.node} of cluster {identity.cluster},"
                f" which is not process {index + 1} of this machine: move it to where it belongs"
            )
        present.add(identity.node)
    # On sets, ``<`` tests for a proper subset.
    lacks_a_member = present < first.addresses.keys()
    # Only a machine that is the whole cluster is sure to know the latest topology.
    is_whole_cluster = first.addresses.keys() <= first.cores.keys()
    if lacks_a_member and is_whole_cluster:
        with closing(DirectoryDisk(data)) as disk, open_group(disk, MANAGEMENT_GROUP) as group:
            topology = group.machine.topology
        for node in topology.processes_of(first.node):
            if node.id not in present and quorum_at_risk(topology, node.id):
                raise Refused(LOST_DATA.format(core_directory(data, node.core).absolute()))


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
