"""Creates the files and directories that hold users' data, with no rights for other users.

A new file gets the rights that its directory gives to the directory's group. In a directory that
flowactor has created, those are none. An operator who prepares a directory for a group, such as for
a backup agent, thereby shares everything in it. Existing files and directories never change.

A directory is *prepared for a group* if it has the setgid bit, or gives no rights to others. Its
group's rights then take precedence over the umask. Any other directory, such as a home directory or
``/tmp``, may be open by accident, so the umask can still narrow the rights of new files in it.
"""

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

_READ_AND_WRITE: Final = 0o660
_ALL_RIGHTS: Final = 0o770


def open_private(path: Path | str, flags: int) -> int:
    """Like ``os.open`` with ``O_CREAT``. It also works as the ``opener`` of ``open``."""
    parent = Path(path).parent.stat()
    mode = _inherited(parent) & _READ_AND_WRITE
    try:
        descriptor = os.open(path, flags | os.O_CREAT | os.O_EXCL, mode)
    except FileExistsError:
        return os.open(path, flags | os.O_CREAT, mode)
    _give_to_group(descriptor, mode, parent)
    return descriptor


def create_private(path: Path) -> None:
    """Create an empty file. An existing file is not opened, because closing it again would release
    this process's POSIX locks on it.
    """
    with suppress(FileExistsError):
        os.close(open_private(path, os.O_WRONLY | os.O_EXCL))


def make_private_directory(path: Path, *, inherits: bool = False) -> None:
    """Create a directory and its parents, if they are missing.

    A new directory gets the rights of its parent's group only if the parent is prepared for a
    group, or if ``inherits`` says that the parent is a part of the same store.
    """
    if path.is_dir():
        return
    make_private_directory(path.parent, inherits=inherits)
    parent = path.parent.stat()
    mode = _inherited(parent) if inherits or _is_prepared(parent) else stat.S_IRWXU
    try:
        path.mkdir(mode)
    except FileExistsError:
        if not path.is_dir():
            raise
    else:
        _give_to_group(path, mode, parent)


def _inherited(parent: os.stat_result) -> int:
    return (stat.S_IRWXU | parent.st_mode) & _ALL_RIGHTS


def _is_prepared(directory: os.stat_result) -> bool:
    return bool(directory.st_mode & stat.S_ISGID) or not directory.st_mode & stat.S_IRWXO


def _give_to_group(created: Path | int, mode: int, parent: os.stat_result) -> None:
    """Make sure that the group rights in ``mode`` go to the parent's group, and to no other."""
    if not mode & stat.S_IRWXG:
        return
    with suppress(OSError):  # some file systems have no owners and modes
        status = os.stat(created)  # noqa: PTH116  # it may be a descriptor
        wanted = stat.S_IMODE(status.st_mode) | (mode if _is_prepared(parent) else 0)
        if status.st_gid != parent.st_gid:
            try:
                os.chown(created, -1, parent.st_gid)
            except OSError:  # this user is not a member of that group
                wanted &= ~stat.S_IRWXG
        if wanted != stat.S_IMODE(status.st_mode):
            os.chmod(created, wanted)  # noqa: PTH101  # as above
