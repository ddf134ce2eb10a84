"""The names of the files in a data directory, and the deletion of files that are not needed.

When a snapshot replaces a group's state, the new state is another file; no file is renamed. The
current file is the one of the group's generation, which ``log.db`` changes in the same transaction
as the log. So log and state never disagree, and files of other generations can be deleted.

Renaming a new file over the old one would be simpler. But a VFS cannot rename, so the simulated
disk could not run the same code.
"""

import re
from collections.abc import Mapping
from typing import Final

from flowactor.identity import GroupId
from flowactor.ports import Disk

LOG_FILE: Final = "log.db"
_BESIDE: Final = ("-journal", "-wal", "-shm")
# The next two patterns capture the group and the generation. A state's name omits generation 0.
_STATE: Final = re.compile(r"state-(\d+)(?:-(\d+))?\.db(?:-journal|-wal|-shm)?")
_INCOMING: Final = re.compile(r"incoming-(\d+)-(\d+)")
_COPY: Final = re.compile(r"copy-\d+-\d+-\d+\.db(?:-journal|-wal|-shm)?")


def state_file(group: GroupId, generation: int = 0) -> str:
    """The state of a group. Generation 0 is the one that began with an empty log."""
    return f"state-{group}-{generation}.db" if generation else f"state-{group}.db"


def copy_file(group: GroupId, generation: int, number: int) -> str:
    """A copy of the state of this generation, to send to another node. It is useless after a
    restart.
    """
    return f"copy-{group}-{generation}-{number}.db"


def receipt_file(group: GroupId, generation: int) -> str:
    """The file that lists the chunks received so far for the state of this generation."""
    return f"incoming-{group}-{generation}"


def is_file_of_group(name: str) -> bool:
    """True for a state, a copy or a receipt."""
    return any(pattern.fullmatch(name) for pattern in (_STATE, _INCOMING, _COPY))


def remove_database(disk: Disk, name: str) -> None:
    """Delete a closed SQLite file with its journal, WAL and shared memory."""
    disk.remove(name)
    for suffix in _BESIDE:
        disk.remove(name + suffix)


def remove_leftovers(disk: Disk, generations: Mapping[GroupId, int]) -> list[str]:
    """Delete copies, replaced states, and useless parts of transfers. Call it at the start.

    The state of a group's current generation stays. The state of the next generation stays if it
    has a receipt, because its transfer can be resumed. Of groups that are not in ``generations``,
    only copies are deleted: a state without its log is evidence of damage. So is a later state
    beside a log whose own state is missing.

    Args:
        disk: the data directory.
        generations: ``LogStore.generations``.

    Returns: the names of the deleted files.
    """
    names = disk.names()
    leftovers = [name for name in names if _is_leftover(name, names, generations)]
    for name in leftovers:
        disk.remove(name)
    return leftovers


def _is_leftover(name: str, names: list[str], generations: Mapping[GroupId, int]) -> bool:
    """Apply the rules of ``remove_leftovers`` to one file. ``names`` lists the whole directory."""
    state = _STATE.fullmatch(name)
    match = state or _INCOMING.fullmatch(name)
    if match is None:
        return _COPY.fullmatch(name) is not None
    group = GroupId(int(match[1]))
    generation = int(match[2] or 0)
    current = generations.get(group)
    if current is None:
        return False  # the log does not know the group, so keep the evidence
    if state and generation == current:
        return False  # it is in use
    if state and generation > current and state_file(group, current) not in names:
        return False  # the current state is missing, so keep the evidence
    # A partly received state is useless without its receipt.
    is_resumable = generation == current + 1 and receipt_file(group, generation) in names
    return not is_resumable
