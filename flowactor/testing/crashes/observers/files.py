"""Observes the files that a step creates, writes, renames and removes, with an audit hook.

Writing a file has two crash points: right after it is opened, when it may be empty, and after it
has been written. Single writes raise no audit event, so the second point is reached at the
attempt's next effect or at its end. When an attempt dies, its open files are redirected to the null
device, so that their buffers are lost as in a real crash.

For comparing executions of a test (*trials*), a file is treated like a database *table* with one
row for each line. ``report-17.csv`` becomes the table ``the file report-*.csv``.
"""

import os
import re
import sys
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from itertools import islice
from pathlib import Path
from typing import Any, Final
from weakref import WeakKeyDictionary, ref

from flowactor.simulation.real_steps import states
from flowactor.testing.crashes.effects import (
    ON_BEGIN,
    Effect,
    ObservedAttempt,
    Store,
    begins_step,
    callers,
    current_attempt,
)
from flowactor.testing.crashes.patching import replace
from flowactor.testing.crashes.sources import is_users_file

_PREFIX: Final = "the file "
_TEXT_BYTES_MAX: Final = 1 << 20
_EVENTS: Final = ("open", "os.", "tempfile.", "fcntl.")
_VERBS: Final = {
    "os.remove": "removing",
    "os.mkdir": "creating",
    "os.rmdir": "removing",
    "os.truncate": "truncating",
}
_IGNORED_MODULES: Final = (
    "importlib.",
    "logging.",
    "flowactor.blobs.",
    "flowactor.stores.",
    "_pytest.",
)
"""Modules whose files are not effects of the step that happens to call them."""
_CREATIONS: Final = {
    "os.rename": "renaming a file to",
    "os.link": "linking a file to",
    "os.symlink": "linking a file to",
}
_EFFECT: Final = re.compile(r"(opening|writing|removing|creating|truncating|\w+ a file to) (.*)")
_TEMPORARY: Final[dict[Path, ObservedAttempt]] = {}
"""The files and directories that ``tempfile`` has created, and the attempts that asked for them."""
_CREATED: Final[set[Path]] = set()
"""The directories that steps have created. They are part of the names of their files."""
_OPEN: Final[WeakKeyDictionary[Any, Path]] = WeakKeyDictionary()
"""The files that the user's code has opened for writing outside of steps."""


def is_file(table: str) -> bool:
    """True if this table has the contents of files."""
    return table.startswith(_PREFIX)


def is_leftover(table: str, expected: Mapping[str, Any]) -> bool:
    """True for a file with a generated name that a step normally renames or removes."""
    return is_file(table) and "*" in table and expected.get(table) == []


def removals(effects: Sequence[str]) -> Counter[str]:
    """The tables of the files that these effects remove, but have not made."""
    found = [each.groups() for each in map(_EFFECT.fullmatch, effects) if each]
    made = {name for verb, name in found if verb != "removing"}
    return Counter(_PREFIX + name for _, name in found if name not in made)


def without_name(effect: str) -> str:
    """Describe an effect without the name of its file, which may be generated."""
    return f"{effect.split(maxsplit=1)[0]} a file" if _EFFECT.fullmatch(effect) else effect


class GeneratedFiles:
    """Learns from trials without faults which names of files, and which lines, are generated."""

    def __init__(self) -> None:
        self._steady_names: set[str] | None = None
        self._steady_lines: Final[dict[str, frozenset[str]]] = {}

    def learn_names(self, one: states.State, other: states.State) -> None:
        """From now on, the files that only one trial has are known by their suffix."""
        if any(is_file(table) for table in one.keys() ^ other.keys()):
            common = one.keys() & other.keys()
            self._steady_names = common & (self._steady_names or common)

    def learn_lines(self, one: states.State, other: states.State) -> None:
        """From now on, the lines that only one trial has are merely counted."""
        generated, _ = states.varying_columns(one, other)
        for table in (table for table, _ in generated if is_file(table)):
            self._steady_lines[table] = states.row_texts(one, table) & states.row_texts(
                other, table
            )

    def name_of(self, table: str) -> str:
        """The name that a table has in a masked state."""
        if self._steady_names is None or table in self._steady_names or not is_file(table):
            return table
        return f"{_PREFIX}*{Path(table).suffix}"

    def masked(self, state: states.State) -> states.State:
        """The state without generated names and lines."""
        state = states.merged(state, self.name_of)
        for table, lines in self._steady_lines.items():
            state = states.only_rows(state, table, lines)
        return state


def _name_of(path: Path) -> str:
    """A name for the file that is the same in every trial: numbers and ids become ``*``, and only
    directories that a step has created are included.
    """
    folder = f"{_name_of(path.parent)}/" if path.parent in _CREATED else ""
    if path in _TEMPORARY:
        return f"{folder}*{path.suffix}"
    return folder + re.sub(r"[0-9a-f]{8}[0-9a-f-]*|\d+", "*", path.name)


def _read(path: Path) -> dict[str, list[dict[str, Any]]]:
    """Read a file as a table. A binary or very large file has a single row with its size, because
    archives and images often contain timestamps.
    """
    rows: list[dict[str, Any]] = []
    makers = (_TEMPORARY[each] for each in (path, *path.parents) if each in _TEMPORARY)
    if path.is_file() and not any(maker.is_dead for maker in makers):  # litter does no harm
        size = path.stat().st_size
        text = path.read_text("utf-8", "replace") if 0 < size <= _TEXT_BYTES_MAX else "\0"
        is_text = "\0" not in text and "\ufffd" not in text
        lines = states.without_frames(text).splitlines()
        rows = [{"line": line} for line in lines] if is_text else [{"bytes": size}]
    return {_PREFIX + _name_of(path): rows}


def _effect(verb: str, given: Any) -> Effect | None:
    if isinstance(given, int) or _is_in_ignored_module():
        return None
    path = Path(os.fsdecode(given)).absolute()
    if str(path).startswith(("/dev/null", "/dev/std", "/dev/tty", "/proc/")):
        return None
    return Effect(f"{verb} {_name_of(path)}", store=_store(path))


def _store(path: Path) -> Store:
    return Store(path, partial(_read, path))


def _is_in_ignored_module() -> bool:
    for frame in callers():
        module = f"{frame.f_globals.get('__name__')}."
        if begins_step(frame):
            break
        if module.startswith(_IGNORED_MODULES) or frame.f_code.co_name == "_get_default_tempdir":
            return True
    return False


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if not event.startswith(_EVENTS) or (attempt := current_attempt()) is None:
        return
    if event in ("fcntl.flock", "fcntl.lockf", "fcntl.fcntl"):
        with suppress(OSError):
            attempt.after_death.append(partial(_unlock, args[0], os.fstat(args[0])))
    elif event in ("tempfile.mkstemp", "tempfile.mkdtemp"):
        _TEMPORARY[Path(os.fsdecode(args[0])).absolute()] = attempt
    elif event == "open" and args[2] & (os.O_WRONLY | os.O_RDWR):
        is_folder = not isinstance(args[0], int) and Path(os.fsdecode(args[0])).is_dir()
        if not is_folder and (effect := _effect("opening", args[0])):
            attempt.happens(effect)
            attempt.lasts_until_next(Effect(effect.what.replace("opening", "writing", 1)))
    elif event in _CREATIONS:
        if effect := _effect(_CREATIONS[event], args[1]):
            attempt.happens(effect)
            source, target = (Path(os.fsdecode(each)).absolute() for each in args[:2])
            for path in source.rglob("*") if source.is_dir() else ():
                attempt.recorder.watch(attempt, _store(target / path.relative_to(source)))
    elif event in _VERBS and (effect := _effect(_VERBS[event], args[0])):
        is_in_other_folder = event != "os.truncate" and args[-1] != -1  # as in shutil.rmtree
        # Creating a directory that exists, or removing a path that does not, changes nothing.
        is_idle = not is_in_other_folder and os.path.lexists(args[0]) == (event == "os.mkdir")
        if not is_idle:
            attempt.happens(Effect(effect.what) if is_in_other_folder else effect)
            if event == "os.mkdir":
                _CREATED.add(Path(os.fsdecode(args[0])).absolute())


def _unlock(descriptor: int, status: os.stat_result) -> None:
    """Release a file lock, as the system does for a dead process, unless the descriptor has since
    been reused for another file.
    """
    if os.path.samestat(status, os.fstat(descriptor)):
        fcntl = import_module("fcntl")
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        fcntl.lockf(descriptor, fcntl.LOCK_UN)


def _silence(reference: Callable[[], Any]) -> None:
    """Discard the data that a dead process has not flushed, or would write later."""
    if (file := reference()) is not None and not file.closed:
        nowhere = os.open(os.devnull, os.O_RDWR)
        os.dup2(nowhere, file.fileno(), inheritable=False)
        os.close(nowhere)


def _opening(original: Callable[..., Any]) -> Callable[..., Any]:
    def observed(*args: Any, **kwargs: Any) -> Any:
        file = original(*args, **kwargs)
        attempt = current_attempt()
        if attempt is not None and file.writable() and _effect("opening", file.name):
            attempt.on_death.append(partial(_silence, ref(file)))
            if attempt.is_dead:
                attempt.die()
        elif attempt is None and file.writable() and _is_users_own(file):
            _OPEN[file] = Path(os.fsdecode(file.name)).absolute()
        return file

    return observed


def _is_users_own(file: Any) -> bool:
    """True for a regular file that the user's code is opening by its name."""
    own = (__name__, "pathlib")
    frames = (x for x in callers() if not str(x.f_globals.get("__name__")).startswith(own))
    is_users = any(is_users_file(frame.f_code.co_filename) for frame in islice(frames, 1))
    return is_users and file.seekable() and not isinstance(file.name, int)


def _watch_open_files(attempt: ObservedAttempt) -> None:
    """Writes to a file that is already open are not crash points, but its contents are compared."""

    def measure() -> dict[Path, tuple[int, int]]:
        found = {}
        for file, path in list(_OPEN.items()):
            with suppress(OSError, ValueError):  # it is closed
                file.flush()
                found[path] = (status := os.fstat(file.fileno())).st_size, status.st_mtime_ns
        return found

    def compare(before: dict[Path, tuple[int, int]]) -> None:
        for path, _ in measure().items() - before.items():
            attempt.recorder.watch(attempt, _store(path))

    attempt.at_end.append(partial(compare, measure()))


def install() -> None:
    """Register the patches."""
    sys.addaudithook(_audit)
    ON_BEGIN.append(_watch_open_files)
    replace("builtins:open", _opening)
    replace("io:open", _opening)
