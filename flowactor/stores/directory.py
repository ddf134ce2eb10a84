"""A store in a directory. It does not use obstore, whose local store never syncs its files."""

import errno
import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from io import BufferedWriter
from pathlib import Path
from typing import Final

from flowactor._support.private_files import make_private_directory, open_private
from flowactor.errors import ConfigurationError, StorageFull, Unavailable
from flowactor.storage.faults import FULL
from flowactor.storage.plain_files import sync_data
from flowactor.stores.store import CHUNK_BYTES, StoredObject, checked_key, missing

_MISCONFIGURED: Final = frozenset(
    {errno.EACCES, errno.EPERM, errno.EROFS, errno.ENOTDIR, errno.EISDIR, errno.EEXIST}
    | {errno.ENOENT, errno.ENAMETOOLONG, errno.ELOOP}
)
_CREATE_TRIES: Final = 100
"""How many names ``put`` tries for its temporary file. Each interrupted ``put`` occupies one."""


class DirectoryStore:
    """``Store`` with one file for each object. The first ``put`` creates the directory.

    An object is written to ``KEY.partial-N``, synced and renamed. If the process is killed, that
    file remains. ``list`` shows it like any other object, so that it can be deleted.
    """

    blocks: Final = True  # its methods block, so they must not run in an event loop

    def __init__(self, path: Path) -> None:
        self._root: Final = path.absolute()
        self.where: Final = str(self._root)

    def put(self, key: str, data: bytes | Iterable[bytes]) -> None:
        """Create or replace an object, atomically and durably."""
        path = self._root / checked_key(key)
        with self._translated("write", key):
            file = _create_beside(path, self._root)
        try:
            # Iterate outside ``_translated``, so that the caller's own errors pass through.
            for chunk in [data] if isinstance(data, bytes) else data:
                with self._translated("write", key):
                    file.write(chunk)
            with self._translated("write", key):
                file.flush()
                sync_data(file.fileno())
                file.close()
                Path(file.name).replace(path)
                _sync_directory(path.parent)
        except BaseException:
            with suppress(OSError):
                file.close()
            with suppress(OSError):
                self._remove(Path(file.name))
            raise

    def get(self, key: str) -> Iterator[bytes]:
        """Yield an object in chunks. The iteration raises ``NotFound`` if it is missing."""
        path = self._root / checked_key(key)
        with self._translated("read", key):
            try:
                file = path.open("rb")
            except (FileNotFoundError, IsADirectoryError):
                raise missing(self, key) from None
            with file:
                while chunk := file.read(CHUNK_BYTES):
                    yield chunk

    def list(self, folder: str = "") -> list[StoredObject]:
        """Return all objects below a folder, at any depth, sorted by key."""
        top = self._root / (folder and checked_key(folder))
        with self._translated("list", folder):
            if folder and top.is_file():
                return []
            return sorted(self._below(top), key=lambda found: found.key)

    def delete(self, key: str) -> None:
        """Delete an object if it exists, and the folders that become empty."""
        with self._translated("delete", key), suppress(FileNotFoundError):
            self._remove(self._root / checked_key(key))

    def space(self) -> tuple[int, int]:
        """Return the free and the total bytes of the disk, or zeros if they are unknown."""
        try:
            usage = shutil.disk_usage(self._root)
        except OSError:
            return 0, 0
        return usage.free, usage.total

    def _below(self, folder: Path) -> Iterator[StoredObject]:
        with suppress(FileNotFoundError):  # it was never created, or has just been deleted
            for path in list(folder.iterdir()):
                if path.is_file():
                    with suppress(FileNotFoundError):
                        status = path.stat()
                        key = path.relative_to(self._root).as_posix()
                        yield StoredObject(key, status.st_size, status.st_mtime_ns)
                # A mounted volume has a lost+found that only root can read.
                elif path.is_dir() and not path.is_symlink() and path.name != "lost+found":
                    yield from self._below(path)

    def _remove(self, path: Path) -> None:
        """Delete a file durably, and then any folders below the root that it leaves empty."""
        path.unlink()
        _sync_directory(path.parent)
        with suppress(OSError):  # the folder is not empty
            while (path := path.parent) != self._root:
                path.rmdir()

    @contextmanager
    def _translated(self, action: str, key: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            what = f"cannot {action} {self._root / key} ({error.strerror})"
            if error.errno in FULL:
                raise StorageFull(f"{what}: free some space") from error
            if error.errno in _MISCONFIGURED:
                raise ConfigurationError(f"{what}: check the path and its permissions") from error
            raise Unavailable(f"{what}: check the disk") from error


def _create_beside(path: Path, root: Path) -> BufferedWriter:
    """Create a temporary file that no other writer uses."""
    for number in range(1, _CREATE_TRIES):
        _make_directory(path.parent, root)
        # A concurrent ``delete`` may have removed the folder again.
        with suppress(FileExistsError, FileNotFoundError):
            return open(f"{path}.partial-{number}", "xb", opener=open_private)
    # The last try passes its error on to the caller.
    return open(f"{path}.partial-{_CREATE_TRIES}", "xb", opener=open_private)


def _make_directory(path: Path, root: Path) -> None:
    """Create a directory and its parents durably."""
    if not path.is_dir():
        _make_directory(path.parent, root)
        make_private_directory(path, inherits=root in path.parents)
        _sync_directory(path.parent)


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in {errno.EINVAL, errno.ENOTSUP}:  # some network file systems lack it
            raise
    finally:
        os.close(descriptor)
