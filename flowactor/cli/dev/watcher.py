"""Detects changes to the source files that an app has imported.

The node's process records each file just before Python reads it (``ImportRecorder``), and the
supervisor polls those files (``Watcher``). So an edit during startup is not missed, imported code
is watched wherever it lives, and saving an unrelated file does not restart the node.
"""

import sys
import sysconfig
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Final

import trio

POLL_SECONDS: Final = 0.2
MISSING: Final = "missing"
"""The stamp of a file that does not exist."""

_INSTALL_FOLDERS: Final = frozenset({"site-packages", "dist-packages"})
_STANDARD_LIBRARY: Final = Path(sysconfig.get_path("stdlib"))
_OWN_PACKAGE: Final = Path(__file__).parents[2]


def stamp_of(path: Path) -> str:
    """A string that changes whenever the file is written, replaced, created or deleted."""
    try:
        status = path.stat()
    except OSError:
        return MISSING
    return f"{status.st_mtime_ns} {status.st_size} {status.st_ino}"


def is_user_code(path: Path) -> bool:
    """False for the standard library, installed packages and flowactor itself."""
    return _INSTALL_FOLDERS.isdisjoint(path.parts) and not (
        path.is_relative_to(_STANDARD_LIBRARY) or path.is_relative_to(_OWN_PACKAGE)
    )


class ImportRecorder:
    """An entry for ``sys.meta_path`` that calls ``record`` with the path and stamp of user code.

    For a module that cannot be found, it records the paths at which creating it would help.
    """

    def __init__(self, record: Callable[[Path, str], None]) -> None:
        self._record: Final = record

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Ask the finders that follow this one, and record what they find."""
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, target)):
                if spec.has_location and spec.origin:
                    self._add(Path(spec.origin))
                return spec
        stem = name.rpartition(".")[2]
        for folder in sys.path if path is None else path:
            self._add(Path(folder, f"{stem}.py"))
            self._add(Path(folder, stem, "__init__.py"))
        return None

    def _add(self, path: Path) -> None:
        if is_user_code(path := path.absolute()):
            self._record(path, stamp_of(path))


class Watcher:
    """Polls a growing set of files."""

    def __init__(self) -> None:
        self._stamps: Final[dict[Path, str]] = {}

    @property
    def is_empty(self) -> bool:
        """True if there is no file to watch."""
        return not self._stamps

    def add(self, path: Path, stamp: str) -> None:
        """Watch a file that had this stamp when it was read."""
        # Keep the first stamp, so that an edit between two reads still counts as a change.
        self._stamps.setdefault(path, stamp)

    async def wait_for_changes(self) -> list[Path]:
        """Return the files that changed, once a whole poll interval has passed without a change.

        Editors, formatters and version control write in several steps, which count as one change.
        """
        changed: set[Path] = set()
        while True:
            await trio.sleep(POLL_SECONDS)
            current = {path: stamp_of(path) for path in self._stamps}
            latest = {path for path, stamp in current.items() if stamp != self._stamps[path]}
            if changed and not latest:
                return sorted(changed)
            changed |= latest
            self._stamps.update(current)
