"""Observes the files that a step creates, writes, renames and removes, with an audit hook.

Writing a file has two crash points: right after it is opened, when it may be empty, and after it
has been written. Single writes raise no audit event, so the second point is reached at the
attempt's next effect or at its end. When an attempt dies, its open files are redirected to the null
device, so that their buffers are lost as in a real crash.

For comparing trials, a file is treated like a database table with one row for each line.
``report-17.csv`` becomes the table ``the file report-*.csv``.

``attempt.happens(effect)`` reports a crash point. It raises ``Crash`` only if the attempt was
already dead, so the operation at the crash point still takes place.

A change must preserve these rules (the cases are in ``tests/ext/crashes/apps/files.py``):

- Every description of an effect must match ``_EFFECT``, so add a new verb there too.
- ``trial`` has its own copies of ``_PREFIX`` and of the verbs "opening" and "writing".
- Verbs and table names appear in the users' known findings, which stop matching if they change.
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

from flowactor._support.weak_registry import items_of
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
# Splits the description of an effect of this module into its verb and the name of the file.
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
    """Count, by table, the removals of files that these effects do not touch in any other way."""
    verbs_and_names = [each.groups() for each in map(_EFFECT.fullmatch, effects) if each]
    written_names = {name for verb, name in verbs_and_names if verb != "removing"}
    return Counter(_PREFIX + name for _, name in verbs_and_names if name not in written_names)


def without_name(effect: str) -> str:
    """Describe an effect without the name of its file, which may be generated."""
    return f"{effect.split(maxsplit=1)[0]} a file" if _EFFECT.fullmatch(effect) else effect


class GeneratedFiles:
    """Learns from trials without faults which names of files, and which lines, are generated."""

    def __init__(self) -> None:
        # The tables whose names are the same in all trials. None until a file's name has differed.
        self._steady_names: set[str] | None = None
        # For each file that has generated lines, the lines that the compared trials have in common.
        self._steady_lines: Final[dict[str, frozenset[str]]] = {}

    def learn_names(self, one: states.State, other: states.State) -> None:
        """From now on, the files that only one trial has are known by their suffix."""
        if any(is_file(table) for table in one.keys() ^ other.keys()):
            common = one.keys() & other.keys()
            self._steady_names = common & (self._steady_names or common)

    def learn_lines(self, one: states.State, other: states.State) -> None:
        """From now on, the lines that only one trial has are merely counted."""
        # These are the (table, column) pairs whose values differ and look like ids.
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
    # The temporary files that a crashed attempt leaves behind do no harm, so they get no rows.
    creators = (_TEMPORARY[each] for each in (path, *path.parents) if each in _TEMPORARY)
    if path.is_file() and not any(creator.is_dead for creator in creators):
        size = path.stat().st_size
        # The null character makes an empty or very large file count as binary.
        text = path.read_text("utf-8", "replace") if 0 < size <= _TEXT_BYTES_MAX else "\0"
        is_text = "\0" not in text and "\ufffd" not in text
        # Of a traceback in the file, only the message is compared.
        lines = states.without_frames(text).splitlines()
        rows = [{"line": line} for line in lines] if is_text else [{"bytes": size}]
    return {_PREFIX + _name_of(path): rows}


def _effect(verb: str, given: Any) -> Effect | None:
    """Describe an operation on the path ``given``. Return None for a file descriptor, a file such
    as ``/dev/null``, or an operation of an ignored module.
    """
    if isinstance(given, int) or _is_in_ignored_module():
        return None
    path = Path(os.fsdecode(given)).absolute()
    if str(path).startswith(("/dev/null", "/dev/std", "/dev/tty", "/proc/")):
        return None
    return Effect(f"{verb} {_name_of(path)}", store=_store(path))


def _store(path: Path) -> Store:
    return Store(path, partial(_read, path))


def _is_in_ignored_module() -> bool:
    """Return True if the step got here through one of ``_IGNORED_MODULES``, or through the test
    with which ``tempfile`` finds a writable directory.
    """
    for frame in callers():
        module = f"{frame.f_globals.get('__name__')}."
        if begins_step(frame):
            break
        if module.startswith(_IGNORED_MODULES) or frame.f_code.co_name == "_get_default_tempdir":
            return True
    return False


def _audit(event: str, args: tuple[Any, ...]) -> None:
    """Handle an audit event. Python raises it just before it performs the operation."""
    if not event.startswith(_EVENTS) or (attempt := current_attempt()) is None:
        return
    if event in ("fcntl.flock", "fcntl.lockf", "fcntl.fcntl"):
        descriptor = args[0]
        with suppress(OSError):
            attempt.after_death.append(partial(_unlock, descriptor, os.fstat(descriptor)))
    elif event in ("tempfile.mkstemp", "tempfile.mkdtemp"):
        _TEMPORARY[Path(os.fsdecode(args[0])).absolute()] = attempt
    elif event == "open":
        _before_open(attempt, file=args[0], flags=args[2])
    elif event in _CREATIONS:
        _before_rename_or_link(attempt, event, source=args[0], target=args[1])
    elif event in _VERBS:
        _before_path_change(attempt, event, args)


def _before_open(attempt: ObservedAttempt, file: Any, flags: int) -> None:
    """Report both crash points if a file, given by path or descriptor, is opened for writing."""
    if not flags & (os.O_WRONLY | os.O_RDWR):
        return
    # ``tempfile`` opens a directory to create a file without a name.
    is_folder = not isinstance(file, int) and Path(os.fsdecode(file)).is_dir()
    if not is_folder and (effect := _effect("opening", file)):
        attempt.happens(effect)
        # This effect needs no store, because the first has already registered the file.
        attempt.lasts_until_next(Effect(effect.what.replace("opening", "writing", 1)))


def _before_rename_or_link(attempt: ObservedAttempt, event: str, source: Any, target: Any) -> None:
    """Report the new name. For a directory, also have its files compared under their new paths."""
    effect = _effect(_CREATIONS[event], target)
    if effect is None:
        return
    attempt.happens(effect)
    old_path = Path(os.fsdecode(source)).absolute()
    new_path = Path(os.fsdecode(target)).absolute()
    if old_path.is_dir():
        for path in old_path.rglob("*"):
            attempt.recorder.watch(attempt, _store(new_path / path.relative_to(old_path)))


def _before_path_change(attempt: ObservedAttempt, event: str, args: tuple[Any, ...]) -> None:
    """Report that a path is removed or truncated, or that a directory is created."""
    path = args[0]
    effect = _effect(_VERBS[event], path)
    if effect is None:
        return
    is_mkdir = event == "os.mkdir"
    # The other events end with ``dir_fd``, which is -1 unless the path is relative to an open
    # directory, as in ``shutil.rmtree``.
    has_dir_fd = event != "os.truncate" and args[-1] != -1
    if has_dir_fd:
        attempt.happens(Effect(effect.what))  # the full path is unknown, so nothing is compared
    else:
        exists = os.path.lexists(path)
        changes_nothing = exists if is_mkdir else not exists
        if changes_nothing:
            return
        attempt.happens(effect)
    if is_mkdir:
        _CREATED.add(Path(os.fsdecode(path)).absolute())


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
    """Wrap ``open`` to get hold of the file object, which the audit event does not provide."""

    def observed(*args: Any, **kwargs: Any) -> Any:
        file = original(*args, **kwargs)
        attempt = current_attempt()
        # ``_effect`` only tests whether the file is observed. The audit hook has reported it.
        if attempt is not None and file.writable() and _effect("opening", file.name):
            attempt.on_death.append(partial(_silence, ref(file)))
            if attempt.is_dead:
                # Opening was the crash point. Run ``on_death`` again, to silence this file too.
                attempt.die()
        elif attempt is None and file.writable() and _is_users_own(file):
            _OPEN[file] = Path(os.fsdecode(file.name)).absolute()
        return file

    return observed


def _is_users_own(file: Any) -> bool:
    """True for a regular file that the user's code is opening by its name."""
    skipped_modules = (__name__, "pathlib")
    frames = (
        x for x in callers() if not str(x.f_globals.get("__name__")).startswith(skipped_modules)
    )
    is_users = any(is_users_file(frame.f_code.co_filename) for frame in islice(frames, 1))
    return is_users and file.seekable() and not isinstance(file.name, int)


def _watch_open_files(attempt: ObservedAttempt) -> None:
    """Writes to a file that is already open are not crash points, but its contents are compared."""

    def measure() -> dict[Path, tuple[int, int]]:
        sizes_and_times = {}
        for file, path in items_of(_OPEN):
            with suppress(OSError, ValueError):  # it is closed
                file.flush()
                status = os.fstat(file.fileno())
                sizes_and_times[path] = status.st_size, status.st_mtime_ns
        return sizes_and_times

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
