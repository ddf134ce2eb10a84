"""Writes the files of keys, certificates and tokens atomically, and watches them for changes."""

import os
from pathlib import Path

from flowactor.errors import ConfigurationError

FileState = tuple[int, ...]


def file_state(path: Path) -> FileState:
    """Return a value that changes when the file is written or replaced, or () if it is missing."""
    try:
        stat = path.stat()
    except OSError:
        return ()
    return (stat.st_ctime_ns, stat.st_mtime_ns, stat.st_size, stat.st_ino)


def write_file(path: Path, data: bytes, *, is_secret: bool = False) -> None:
    """Replace a file atomically. With ``is_secret``, only its owner can read it, even while it is
    being written.

    Raises:
        ConfigurationError: it cannot be written.
    """
    temporary = path.with_name(f".{path.name}.flowactor-new")
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    mode = 0o600 if is_secret else 0o644
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        temporary.unlink(missing_ok=True)
        with os.fdopen(os.open(temporary, flags, mode), "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(path)
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be written: {error.strerror}") from error
