"""Temporary directories for copies of a backup, which contain the values of a whole cluster.

A process that is killed cannot delete its copy. So each copy is locked while it is in use, and
whoever makes the next one deletes the copies that are no longer locked.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import Final

from flowactor.storage.file_locks import FileLock, Locked

_PREFIX: Final = "flowactor-copy-"
_LOCK: Final = "in-use"
_DATA: Final = "data"


@contextmanager
def temporary_copy() -> Iterator[Path]:
    """Yield an empty directory in ``TMPDIR`` that only this user can read, and then delete it."""
    _delete_abandoned_copies()
    with TemporaryDirectory(prefix=_PREFIX) as folder, closing(FileLock(Path(folder, _LOCK))):
        # Created under the lock, so that no other process takes a new copy for an abandoned one.
        data = Path(folder, _DATA)
        data.mkdir(mode=0o700)
        yield data


def delete_copy(data: Path) -> None:
    """Delete a directory of ``temporary_copy`` now. Symbolic links are not followed."""
    shutil.rmtree(data.parent, ignore_errors=True)


def _delete_abandoned_copies() -> None:
    for folder in Path(gettempdir()).glob(f"{_PREFIX}*"):
        with suppress(Locked, OSError):  # it is in use, or another process has just deleted it
            if folder.lstat().st_uid == os.geteuid() and (folder / _DATA).exists():
                with closing(FileLock(folder / _LOCK)):
                    delete_copy(folder / _DATA)
