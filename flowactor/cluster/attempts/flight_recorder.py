"""Notes which user code is executing, so that the next process can tell what caused a crash. The
notes are in a memory-mapped file of fixed-size entries, each identified by its offset.

If the process dies, the next one finds these notes. It reports the runs that may have caused the
death to their groups, which count the reports and park a run that keeps killing processes.

The notes need no sync: the kernel keeps them when a process dies. They cost a few bytes per call.

Threads cannot be told apart, so after two crashes the suspects take turns (``crash_isolation``). A
run's trial has *passed* once the next suspect no longer waits for it.

Each suspect gets points (``machine.owners.ownership``), and is parked at 12 points without a
recorded activation (``Advance``) in between:

- Workflow code or an async step that was *running* gets 4, or 2 if a thread's trial was in
  progress. Because of the GIL, rarely more than one runs. Worker threads without a trial get 1.
- Otherwise, code in worker threads gets 4, because one of them probably killed the process. A
  thread whose trial was in progress gets only 2 beside threads without a trial. A thread whose
  trial had passed gets 2, or nothing if another thread's trial was in progress.
- Otherwise, async steps that were *waiting* get 1. The process was probably killed from outside.

A crash during the steps of several suspects never parks any of them (``suspects_among``).
``tests/cluster/attempts/test_flight_recorder.py`` checks the blame.

Until the report is applied, the node does not replay suspected workflow code. A run that is parked
this way is never replayed, even for a query.

**Why.** A step that crashes in C or exhausts memory is retried on the next node, so one run could
keep a whole cluster down. Equal blame for all active code would park every long step after three
external kills. A parent process could not tell which run was responsible, and a process for all
user code would be too slow.

**Costs.** The notes add a little CPU time to each step, and a 256 KiB file. A step in a thread
survives only 2 external kills in a row, and a waiting async step 11. More than three processes may
die if a run fails over before the crashed node has reported. Unsuspected work continues during a
trial, so two new runs that each crash the process during the same trial can park an innocent run.

**Reconsider if** Python runs without the GIL.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from struct import Struct
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.cluster.attempts.crash_isolation import IsolationTrial, Trials
from flowactor.errors import StorageError
from flowactor.identity import GroupId, RunId
from flowactor.limits import SUSPICION_MAX
from flowactor.machine.operations import Suspect
from flowactor.ports import Disk

FILE: Final = "at-work"
_ENTRY: Final = Struct("<BBB?I40s80s")
"""The layout of an entry. Bytes 0 to 3 are the ``Work``, the state of the trial, the retrial (see
``crash_isolation``) and ``Suspect.is_shared``. The group, the run id and the step's name follow.
"""
_TRIAL_OFFSET: Final = 1
_RETRIAL_OFFSET: Final = 2
_IS_SHARED_OFFSET: Final = 3
_RUN_ID_OFFSET: Final = 8
_NOT_ASCII: Final = 0xFF
"""A run id that begins with this byte makes its entry invalid."""
_ENTRIES: Final = 2048
"""Twice the number of step bodies that run at once by default. Further ones are not noted."""
_SCRATCH: Final = 0
"""The first entry is written when there is no free one, and never read."""

_NO_CODE: Final = 0
_SUSPECT: Final = 16
"""A first byte of this value plus a weight marks a suspect that has not been reported yet."""

NOT, HARDLY, PERHAPS, PROBABLY = 0, 1, 2, 4
"""The likelihood that a run killed a process, as ``Suspect.weight``. ``SUSPICION_MAX`` is three
times the last.
"""
assert 3 * PROBABLY == SUSPICION_MAX


class Work:
    """The activity of a piece of user code, as stored in its entry."""

    WAITING: Final = 1
    """An async body waits. Only tasks or threads that it left in the background could kill the
    process now.
    """
    BLOCKING: Final = 2
    """Code of the step runs in a worker thread, perhaps beside others."""
    RUNNING: Final = 3
    """Workflow code or an async body runs. Its event loop runs nothing else at this moment."""


@frozen
class Note:
    """One piece of user code that was at work when a process died.

    Attributes:
        step: the name of the step, or empty for workflow code.
        work: see ``Work``.
        trial: the state of the run's isolation trial. It is ``NONE`` without a trial, and
            ``PASSED`` once the next suspect no longer waits for it.
        retrial: the highest retrial number when the trial began. ``suspects_among`` raises it.
    """

    group: GroupId
    run_id: RunId
    step: str
    work: int
    trial: int = IsolationTrial.NONE
    retrial: int = 0


def pack(
    group: GroupId,
    run_id: RunId,
    step: str,
    work: int,
    trial: int = IsolationTrial.NONE,
    retrial: int = 0,
) -> bytes:
    """Encode the fields of a ``Note`` as an entry. ``is_shared`` stays 0 until a verdict."""
    return _ENTRY.pack(work, trial, retrial, 0, group, run_id.encode(), step.encode())


def blame(notes: Sequence[Note]) -> list[int]:
    """Return how strongly each note is suspected: ``NOT``, ``HARDLY``, ``PERHAPS`` or ``PROBABLY``.

    - If code was running, it is the culprit: threads share a lock, so seldom more than one runs.
      But a worker thread may have interrupted it, above all one on trial. Other threads are
      ``HARDLY`` suspected. Any suspicion makes a plain step wait until the next process has
      replayed its runs, so that another crash tells threads and workflow code apart.
    - Otherwise it is in one of the worker threads. Of these, a run on trial is suspected instead of
      those that passed theirs. Beside runs that need no trial, either may be the culprit.
    - If no thread was at work, something killed the process from outside, or a body left a task or
      thread in the background.
    """
    activities = {note.work for note in notes}
    thread_trials = {note.trial for note in notes if note.work == Work.BLOCKING}
    if Work.RUNNING in activities:
        verdicts = []
        for note in notes:
            if note.work == Work.RUNNING:
                verdicts.append(
                    PERHAPS if IsolationTrial.IN_PROGRESS in thread_trials else PROBABLY
                )
            elif note.work == Work.BLOCKING and note.trial == IsolationTrial.NONE:
                verdicts.append(HARDLY)
            else:
                verdicts.append(NOT)
        return verdicts
    if Work.BLOCKING not in activities:
        return [HARDLY for _ in notes]
    weight_by_trial = {
        IsolationTrial.NONE: PROBABLY,
        IsolationTrial.IN_PROGRESS: PERHAPS if IsolationTrial.NONE in thread_trials else PROBABLY,
        IsolationTrial.PASSED: NOT if IsolationTrial.IN_PROGRESS in thread_trials else PERHAPS,
    }
    return [weight_by_trial[note.trial] if note.work == Work.BLOCKING else NOT for note in notes]


def suspects_among(notes: Sequence[Note]) -> list[Suspect]:
    """Return what to report about each note. There is nothing to report if the weight is 0.

    A step on trial shares the blame with the other runs on trial. Any other step shares it with all
    runs that were executing. Workflow code cannot take turns, so it never shares the blame.
    """
    active = [note for note in notes if note.work != Work.WAITING] or notes
    executing = {note.run_id for note in active}
    on_trial = {note.run_id for note in active if note.trial != IsolationTrial.NONE}
    retrial = 1 + max((note.retrial for note in active), default=0)
    suspects = []
    for note, weight in zip(notes, blame(notes), strict=True):
        rivals = executing if note.trial == IsolationTrial.NONE else on_trial
        is_shared = bool(note.step) and len(rivals) > 1
        if is_shared and note.run_id in on_trial and _joined_last(note, active):
            # The retrial number lets this run go first next time. It is reported only with a
            # weight.
            suspects.append(Suspect(note.run_id, note.step, weight or HARDLY, is_shared, retrial))
        else:
            suspects.append(Suspect(note.run_id, note.step, weight, is_shared))
    return suspects


def _joined_last(note: Note, active: Sequence[Note]) -> bool:
    """True if this step may be the last one whose trial began. If no trial is in progress, their
    order is unknown, so that is true for all of them.
    """
    return note.trial == IsolationTrial.IN_PROGRESS or all(
        x.trial != IsolationTrial.IN_PROGRESS for x in active
    )


class FlightRecorder:
    """The notes of one node.

    Any thread may add and remove entries. The thread of a step body changes the first byte of its
    own entry.

    Args:
        memory: what the previous process of this node left, or zeros. Without it nothing is kept.
    """

    def __init__(self, memory: memoryview | None = None) -> None:
        self.memory: Final = memory or memoryview(bytearray(_ENTRY.size))
        self.trials: Final = Trials(self._passed, self._is_code_running)
        # The offsets of the unused entries.
        self._free: Final[list[int]] = []
        # The unreported suspects of earlier processes, by the offset of the entry that each
        # occupies.
        self._suspects: Final[dict[int, tuple[GroupId, Suspect]]] = {}
        self._is_open = True
        self._read()

    def begin(self, packed: bytes) -> int:
        """Note that user code starts. Return the entry."""
        try:
            entry = self._free.pop() if self._is_open else _SCRATCH
        except IndexError:  # all are in use
            entry = _SCRATCH
        self.memory[entry : entry + _ENTRY.size] = packed
        return entry

    def end(self, entry: int) -> None:
        """Note that the user code has ended, and free its entry."""
        self.memory[entry] = _NO_CODE
        if entry != _SCRATCH:
            self._free.append(entry)

    def close(self) -> None:
        """Erase the notes about running code, because this process is ending without a crash.
        Unreported suspects stay in the file.
        """
        self._is_open = False
        used = set(range(_ENTRY.size, len(self.memory), _ENTRY.size)) - {*self._free}
        for entry in used - self._suspects.keys():
            self.memory[entry] = _NO_CODE
            # An async body writes the first byte again whenever it resumes.
            self.memory[entry + _RUN_ID_OFFSET] = _NOT_ASCII

    def suspects(self, group: GroupId) -> tuple[Suspect, ...]:
        """The suspected runs of a group that were not reported yet. Each appears once."""
        if not self._suspects:
            return ()
        in_group = [suspect for its_group, suspect in self._suspects.values() if its_group == group]
        # A run can have several entries. The heaviest comes last, so it replaces the others.
        in_group.sort(key=lambda suspect: suspect.weight)
        by_run = {suspect.run_id: suspect for suspect in in_group}
        return tuple(by_run[run_id] for run_id in sorted(by_run))

    def reported(self, group: GroupId) -> None:
        """The group has counted its suspects."""
        for entry in [
            entry for entry, (its_group, _) in self._suspects.items() if its_group == group
        ]:
            del self._suspects[entry]
            self.end(entry)

    def _is_code_running(self) -> bool:
        """True if the first byte of any entry except the scratch entry says ``RUNNING``."""
        return Work.RUNNING in self.memory[_ENTRY.size :: _ENTRY.size].tobytes()

    def _passed(self, entries: Iterable[int]) -> None:
        for entry in entries:
            self.memory[entry + _TRIAL_OFFSET] = IsolationTrial.PASSED

    def _read(self) -> None:
        """Turn the entries that the previous process has left into suspects, and free the others.
        Each verdict is written back, so that it survives if this process also dies before reporting
        it.
        """
        notes: dict[int, Note] = {}
        for entry in range(_ENTRY.size, len(self.memory) - _ENTRY.size + 1, _ENTRY.size):
            note = self._note(entry) if self.memory[entry] else None
            if note is None:
                self.memory[entry] = _NO_CODE
                self._free.append(entry)
            elif note.work > _SUSPECT:
                weight = note.work - _SUSPECT
                is_shared = bool(self.memory[entry + _IS_SHARED_OFFSET])
                suspect = Suspect(note.run_id, note.step, weight, is_shared, note.retrial)
                self._suspects[entry] = note.group, suspect
            else:
                notes[entry] = note
        for entry, suspect in zip(notes, suspects_among([*notes.values()]), strict=True):
            if suspect.weight:
                details = bytes((suspect.retrial, suspect.is_shared))
                self.memory[entry + _RETRIAL_OFFSET : entry + _IS_SHARED_OFFSET + 1] = details
                # Written last, because this byte makes the entry a verdict.
                self.memory[entry] = _SUSPECT + suspect.weight
                self._suspects[entry] = notes[entry].group, suspect
            else:
                self.end(entry)

    def _note(self, entry: int) -> Note | None:
        """None if the entry was not written completely, or by another version."""
        work, trial, retrial, _, group, run_id, step = _ENTRY.unpack_from(self.memory, entry)
        known = work <= Work.RUNNING or work - _SUSPECT in (HARDLY, PERHAPS, PROBABLY)
        if not known or trial > IsolationTrial.PASSED:
            return None
        try:
            run = RunId(run_id.rstrip(b"\0").decode("ascii"))
        except UnicodeDecodeError:
            return None
        name = step.rstrip(b"\0").decode(errors="ignore")  # it may have been cut
        return Note(GroupId(group), run, name, work, trial, retrial)


@contextmanager
def open_recorder(disk: Disk) -> Iterator[FlightRecorder]:
    """The recorder of a data directory, until the block is left. If the directory cannot be mapped,
    nothing is kept.
    """
    try:
        recorder = FlightRecorder(disk.map(FILE, _ENTRIES * _ENTRY.size))
    except StorageError:
        recorder = FlightRecorder()
    try:
        yield recorder
    finally:
        recorder.close()
