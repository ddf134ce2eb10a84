"""Remembers the outcomes of a script's ``fa.run`` calls until the script has ended.

If the script is cut short, its next execution gets these outcomes instead of repeating the runs.
The journal is a file beside the node's data. So it can be cleared when Python exits, and read
without starting a node, which would resume the interrupted run only to interrupt it again.
"""

import atexit
import hashlib
import logging
import multiprocessing
import os
import sys
import sysconfig
import traceback
import zlib
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from itertools import islice
from pathlib import Path
from threading import Lock
from typing import Final

from attrs import Factory, define, frozen

from flowactor.codec import records
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.payloads.marks import Payload
from flowactor.codec.record_layouts import record
from flowactor.codec.sealing import Sealer
from flowactor.errors import KeyMissing
from flowactor.identity import RunId
from flowactor.machine.replies import RunStatus
from flowactor.machine.sealed_records import opened, sealed
from flowactor.protocol.requests import Ended
from flowactor.storage.file_locks import FileLock, Locked
from flowactor.workflow import Call, Signature
from flowactor.workflow.starting.same_input import is_same_input

_LOGGER: Final = logging.getLogger("flowactor")
_REPEATS_MAX: Final = 10
"""A call that a loop repeats more often is a poll, whatever the loop does next."""
_COMPARED_MAX: Final = 1000
"""How many calls are decoded to find one with the same input, if none has the same bytes."""
_HEADER_BYTES: Final = 8
"""Each record begins with its size and its checksum."""
_LISTENING: Final = "0A"
"""The state of a listening socket in ``/proc/net/tcp``."""


@record(1552)
@frozen
class FinishedCall:
    """A call of a workflow type, and the outcome of its run."""

    name: str
    arguments: Payload
    workflow_id: str
    ended: Ended


@record(1553)
@frozen
class CallDelivered:
    """The node knows that the outcome of this run has reached its caller."""

    run_id: RunId


@record(1554)
@frozen
class CallsReusable:
    """Says whether the next execution gets the outcomes of these runs. By default it does."""

    run_ids: tuple[RunId, ...]
    are_reusable: bool


_Entry = FinishedCall | CallDelivered | CallsReusable


@define
class _Place:
    """The calls that this execution has made from one place in the code.

    Attributes:
        runs: the runs of each input, by a digest of the input.
        latest: the latest call, and ``current`` its entry in ``runs``.
        polled: the entries of ``runs`` that were repeated since the last new input.
    """

    runs: dict[bytes, list[RunId]] = Factory(dict)
    latest: Call | None = None
    current: list[RunId] = Factory(list)
    polled: dict[int, list[RunId]] = Factory(dict)


class ScriptJournal:
    """The journal of this script in one data directory.

    Attributes:
        is_in_call: a call is in progress, or the latest call was interrupted.
    """

    def __init__(self, path: Path) -> None:
        self.is_in_call = False
        self._path: Final = path
        self._process: Final = os.getpid()
        self._mutex: Final = Lock()
        self._lock: FileLock | None = None
        self._is_foreign = False
        self._earlier: list[FinishedCall] = []
        self._undelivered: Final[set[RunId]] = set()
        self._failed: Final[set[RunId]] = set()
        self._places: Final[dict[tuple[object, ...], _Place]] = {}
        self._calls = self._reused = 0

    def begin(
        self, call: Call, signature: Signature, sealer: Sealer, *, reuses: bool
    ) -> tuple[FinishedCall | None, list[RunId]]:
        """Note a call. Returns the same call of an earlier execution, if it has finished, and the
        list to pass to ``finished``. Without ``reuses``, that earlier call is dropped instead.

        Raises:
            KeyMissing: the journal is encrypted with a key that the key file lacks.
        """
        with self._mutex:
            if self._path.exists():
                self._open(sealer)
            self._calls += 1
            runs, found = self._enter_place(call, signature), self._take(call, signature)
            if found is None:
                return None, runs
            if not reuses:
                self._append(CallsReusable((found.ended.run_id,), are_reusable=False))
                return None, runs
            if not self._reused:
                _LOGGER.warning(
                    "the previous execution of this script was interrupted, so fa.run returns the"
                    " outcomes of the runs that had finished. To repeat them instead, delete %s",
                    self._path,
                )
            self._reused += 1
            self._add(runs, found.ended)
            return found, runs

    def finished(self, call: FinishedCall, runs: list[RunId], sealer: Sealer) -> None:
        """Record the outcome of a call. Call ``delivered`` once the node knows about it."""
        with self._mutex:
            self._open(sealer)
            if len(runs) <= _REPEATS_MAX:
                self._add(runs, call.ended, sealed(call, sealer))
                self._undelivered.add(call.ended.run_id)

    def is_delivered(self, call: FinishedCall) -> bool:
        """False if the script was killed between ``finished`` and ``delivered``."""
        return call.ended.run_id not in self._undelivered

    def delivered(self, run_id: RunId) -> None:
        """Record that the node will not hand out this run's outcome again."""
        with self._mutex:
            if run_id in self._undelivered:
                self._undelivered.remove(run_id)
                self._append(CallDelivered(run_id))

    def close(self) -> None:
        """Clear the journal at Python's exit, unless the script was cut short.

        An uncaught exception cuts it short, too. But the stored outcomes may be its cause, so the
        journal is kept only if the script has got further with their help.
        """
        if self._lock is None or os.getpid() != self._process:
            return
        error = getattr(sys, "last_exc", None) or getattr(sys, "last_value", None)
        if self.is_in_call or isinstance(error, KeyboardInterrupt):
            return
        with suppress(FileNotFoundError):  # the script has deleted its data
            if error and (self._earlier or self._calls > max(self._reused, 1)):
                self._append(CallsReusable(tuple(sorted(self._failed)), are_reusable=False))
            else:
                self._path.unlink()
                _sync_directory(self._path.parent)

    # -- calls ------------------------------------------------------------------------------------

    def _enter_place(self, call: Call, signature: Signature) -> list[RunId]:
        """Return the runs that the calling code has had with this input.

        A loop that repeats a call is polling, and must see new outcomes after a restart. If it then
        moves on to a new input, it was only a list with duplicates.
        """
        stack = traceback.walk_stack(None)
        lines = tuple((frame.f_code.co_filename, line) for frame, line in stack)
        place = self._places.setdefault((call.name, *lines), _Place())
        if not (place.latest and is_same_input(signature, place.latest.arguments, call.arguments)):
            digest = hashlib.sha256(without_context(call.arguments)).digest()
            place.current = place.runs.setdefault(digest, [])
        place.latest, runs = call, place.current
        if not runs:
            short = [run for x in place.polled.values() if len(x) <= _REPEATS_MAX for run in x]
            place.polled.clear()
            self._mark(short, are_reusable=True)
        elif runs[-1] in self._failed:  # the script retries it, and the next outcome is what counts
            self._failed.remove(runs[-1])
            self._mark([runs.pop()], are_reusable=False)
        elif id(runs) not in place.polled:
            place.polled[id(runs)] = runs
            self._mark(runs, are_reusable=False)
        return runs

    def _take(self, call: Call, signature: Signature) -> FinishedCall | None:
        given = without_context(call.arguments)
        candidates = [each for each in self._earlier if each.name == call.name]
        found = next((each for each in candidates if each.arguments == given), None)
        for each in () if found else islice(candidates, _COMPARED_MAX):
            if is_same_input(signature, each.arguments, given):
                found = each
                break
        self._earlier = [each for each in self._earlier if each is not found]
        return found

    def _add(self, runs: list[RunId], ended: Ended, *entries: _Entry) -> None:
        if runs:
            entries = (CallsReusable((ended.run_id,), are_reusable=False), *entries)
        self._append(*entries)
        runs.append(ended.run_id)
        if ended.status is not RunStatus.COMPLETED:
            self._failed.add(ended.run_id)

    def _mark(self, runs: list[RunId], *, are_reusable: bool) -> None:
        if runs:
            self._append(CallsReusable(tuple(runs), are_reusable))

    # -- the file ---------------------------------------------------------------------------------

    def _open(self, sealer: Sealer) -> None:
        """Lock and read the file. If another execution is still using it, this one has none."""
        if self._lock is not None or self._is_foreign:
            return
        try:
            lock = FileLock(self._path)
        except Locked:
            self._is_foreign = True
            return
        try:
            self._load(sealer)
        except KeyMissing:
            lock.close()
            if sealer.keys is not None:  # without keys, the node explains what is missing
                raise
        else:
            self._lock = lock

    def _load(self, sealer: Sealer) -> None:
        calls: list[FinishedCall] = []
        reusable: dict[RunId, bool] = {}
        size = 0
        for data in _frames(self._path.read_bytes()):
            size += _HEADER_BYTES + len(data)
            match entry := records.decode(data):
                case FinishedCall():
                    calls.append(entry)
                    self._undelivered.add(entry.ended.run_id)
                case CallDelivered():
                    self._undelivered.discard(entry.run_id)
                case _:
                    reusable |= dict.fromkeys(entry.run_ids, entry.are_reusable)
        self._earlier = [opened(x, sealer) for x in calls if reusable.get(x.ended.run_id, True)]
        os.truncate(self._path, size)  # a crash may have torn the last record
        _sync_directory(self._path.parent)

    def _append(self, *entries: _Entry) -> None:
        if self._lock is None or not entries:
            return
        with suppress(FileNotFoundError), self._path.open("ab") as file:  # the data may be deleted
            for data in map(records.encode, entries):
                file.write(len(data).to_bytes(4) + zlib.crc32(data).to_bytes(4) + data)
            file.flush()
            os.fsync(file.fileno())


def _frames(content: bytes) -> Iterator[bytes]:
    """Yield the records up to the first that is incomplete."""
    at = 0
    while size := int.from_bytes(content[at : at + 4]):
        data = content[at + _HEADER_BYTES : at + _HEADER_BYTES + size]
        if len(data) < size or zlib.crc32(data).to_bytes(4) != content[at + 4 : at + _HEADER_BYTES]:
            return
        yield data
        at += _HEADER_BYTES + size


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


_JOURNALS: Final[dict[Path, ScriptJournal]] = {}
_JOURNALS_MUTEX: Final = Lock()


def journal_in(directory: Path) -> ScriptJournal | None:
    """The journal of this process in a data directory. None if the process is not a script."""
    if hasattr(sys, "ps1") or sys.flags.interactive or multiprocessing.parent_process():
        return None
    with _JOURNALS_MUTEX:  # so that no other call has started a node before the first check
        script, process = _script()
        if script is None or process != os.getpid():
            return None
        name = hashlib.sha256(os.fsencode(os.path.relpath(script, directory))).hexdigest()[:16]
        path = directory.resolve() / f"script-{name}.journal"
        if path not in _JOURNALS:
            _JOURNALS[path] = ScriptJournal(path)
            atexit.register(_JOURNALS[path].close)
        return _JOURNALS[path]


@cache
def _script() -> tuple[Path | None, int]:
    """The program's main file if it is a script, and the process that executes it.

    Only a script makes the same calls again when it is restarted. A server, a test runner or
    another installed command would hand old outcomes to new requests.
    """
    file = getattr(sys.modules.get("__main__"), "__file__", None)
    path = Path(file).resolve() if file else None
    tools = [Path(sysconfig.get_path(name)).resolve() for name in ("scripts", "stdlib")]
    is_script = (
        path is not None
        and path.is_file()
        and not any(map(path.is_relative_to, tools))
        and not {"site-packages", "dist-packages"} & set(path.parts)
        and "pytest" not in sys.modules
        and not _is_listening()
    )
    return path if is_script else None, os.getpid()


def _is_listening() -> bool:
    """True if this process has a TCP port open for connections."""
    sockets = set()
    for table in ("tcp", "tcp6"):
        with suppress(OSError):
            rows = map(str.split, Path("/proc/self/net", table).read_text().splitlines()[1:])
            sockets |= {f"socket:[{row[9]}]" for row in rows if row[3] == _LISTENING}
    for descriptor in Path("/proc/self/fd").iterdir() if sockets else ():
        with suppress(OSError):  # it has been closed
            if str(descriptor.readlink()) in sockets:
                return True
    return False
