"""Records the calls of one execution of a script, and deletes the outcomes when its job ends.

For example, a script finishes calls A and B and is killed during C. Its next execution gets the
outcomes of A and B from the journal, and continues C. When it ends normally, the job's outcomes are
deleted, so a third execution starts over.

A new call passes through ``begin``, ``claimed``, ``finished`` and ``delivered``, in that order.
``JournaledCalls`` matches it with the calls of earlier executions. A ``Loop`` has the calls from
one call site and detects polling, which may need new outcomes. A ``Sealer`` encrypts and compresses
values.

After a failed call, the script may take another path, and it can be unclear whether a call repeats
finished work. A stored outcome may also be outdated (``concerns``). Such a doubt stops the script
with a question. The user answers with a *choice*, reuse or rerun, in ``FLOWACTOR_RETRY`` for the
next execution. While a question is open, the journal must not be deleted.

**What a change must preserve.**

- An outcome is in the journal before the node records its delivery. Otherwise a crash in between
  would repeat the run.
- ``close`` keeps the outcomes after an interruption, an uncaught exception, or a failed call
  followed by an exit code other than 0. It always keeps other jobs' outcomes.
- Entries with arguments or results pass through ``sealed``.
- Outcomes are discarded by appending ``CallsReusable(..., are_reusable=False)``. The next execution
  runs those calls again, or retries their failed runs. Until then, even a failure is reused.

See ``tests/processes/test_script_journal.py``.
"""

import atexit
import gc
import hashlib
import io
import logging
import os
import sys
import traceback
from contextlib import suppress
from functools import cache
from pathlib import Path
from threading import Lock
from typing import Final, NoReturn

from attrs import define, evolve

from flowactor.cluster.system_clock import SystemClock
from flowactor.codec import records
from flowactor.codec.sealing import Sealer
from flowactor.errors import DeterminismViolation, KeyMissing, StorageRefused
from flowactor.identity import RunId
from flowactor.machine.replies import RunStatus
from flowactor.machine.values.sealed_records import opened, sealed
from flowactor.script_journal.concerns import CAUTION, question_about, question_about_arguments
from flowactor.script_journal.entries import (
    CallBegun,
    CallClaimed,
    CallDeclared,
    CallDelivered,
    CallDoubted,
    CallMatched,
    CallRetries,
    CallsReusable,
    CleanupBegun,
    Concern,
    ConcernAnswered,
    ConcernRaised,
    Entry,
    ExecutionEnded,
    FinishedCall,
    JobContinued,
    JobsFinished,
    JournalFile,
    OutcomesStored,
    OutcomesSuspected,
)
from flowactor.script_journal.exit_code import record_exit_code, recorded_exit_code
from flowactor.script_journal.failed_runs import FailedRun, RecentFailure, is_discarded
from flowactor.script_journal.matching import CallMatch, JournaledCalls
from flowactor.script_journal.old_journals import missing_times, with_claims
from flowactor.script_journal.polling import Loop
from flowactor.script_journal.process import SignalWatch, main_script
from flowactor.script_journal.retries import VARIABLE, Stack, parse_variable
from flowactor.storage.file_locks import Locked
from flowactor.workflow import Call, Signature
from flowactor.workflow.engine.retries.call_matching import AfterRepair

_LOGGER: Final = logging.getLogger("flowactor")
_RESUMED: Final = (
    "an earlier execution of this script was interrupted, so fa.run returns the outcomes of the"
    " runs that had finished. To repeat them instead, delete {path}"
)
_END: Final = 0
"""Takes the place of a call's number in a question about the end of the script."""
_BUSY: Final = (
    "another execution of this script is using {path}. Without that file, this one could repeat"
    " finished work. Wait until the other one has ended, or give each its own directory with data="
)


@define
class JournaledCall:
    """A call of this execution.

    Attributes:
        match: what earlier executions have left for it.
        finished: its stored outcome, if it has one.
        foreign_ids: the ids that belong to other calls, whose runs were interrupted or have failed.
        is_handling: the script is handling an error.
        is_declared: it runs a step that declares ``after_repair``.
        is_recorded: its beginning is in the file.
    """

    call: Call
    sealer: Sealer
    number: int
    loop: Loop
    match: CallMatch
    finished: FinishedCall | None
    foreign_ids: frozenset[str]
    is_handling: bool
    is_declared: bool
    is_recorded: bool = False


class ScriptJournal:
    """The journal of this script in one data directory.

    Attributes:
        command: a digest of the command line.
        is_in_call: a call is in progress, or the latest call was interrupted.
        has_failed_call: a call has raised an error, or its run did not complete.
        is_answered: the choice in the environment answers a question in the journal.
    """

    def __init__(self, path: Path, arguments: list[str]) -> None:
        self.command: Final = hashlib.sha256(ascii(arguments).encode()).hexdigest()
        self.is_in_call = False
        self.has_failed_call = False
        self.is_answered = False
        self._path: Final = path
        self._exit_path: Final = path.with_suffix(".exit")
        self._clock: Final = SystemClock()
        self._process: Final = os.getpid()
        self._mutex: Final = Lock()
        # None until ``_open`` succeeds. Until then, ``_earlier`` is empty and nothing is recorded.
        self._file: JournalFile | None = None
        # True if another execution has locked the file.
        self._choice = parse_variable(os.environ.get(VARIABLE, ""))
        self._question = ""  # empty until this execution asks a question, and never cleared
        # ``command`` in the encoded form that the journal's entries have.
        self._command: Final = records.encode_plain(self.command)
        self._earlier = JournaledCalls((), self._command)
        self._loops: Final[dict[tuple[object, ...], Loop]] = {}  # by workflow name and stack
        self._failed: Final[set[RunId]] = set()  # the runs, new or reused, that did not complete
        # Set, and sealed, once this execution has made a call after an error.
        self._caution: ConcernRaised | None = None
        self._failures: Final[list[RecentFailure]] = []  # the calls not tried again so far
        # The runs of earlier executions whose stored outcomes were matched with calls.
        self._taken: Final[list[RunId]] = []
        self._warnings: Final[set[str]] = set()
        self._calls = 0  # how many calls have begun, which is also the number of the latest call
        self._reused = 0  # how many calls got a stored outcome
        self._completed: Final[list[RunId]] = []  # the runs, new or reused, that have completed

    def begin(
        self,
        call: Call,
        signature: Signature,
        sealer: Sealer,
        *,
        reuses: bool,
        declared: AfterRepair | None = None,
    ) -> JournaledCall:
        """Number a call, match it with the earlier calls, and append the resulting entries to the
        journal. A stored outcome is used up by this, so call it only once for each call.

        ``reuses`` is False for ``if_running="replace"``, which discards a stored outcome.
        ``declared`` is the ``after_repair`` option, if the call runs a single step.

        Raises:
            KeyMissing: the journal is encrypted with a key that the key file lacks.
            DeterminismViolation: this call, or an earlier one, needs a decision.
            StorageRefused: another execution of the script is using the journal.
        """
        with self._mutex:
            if self._path.exists():
                self._open(sealer)
            self._calls += 1
            # The file and line of each frame, reversed so that the outermost comes first.
            stack = tuple((x.f_code.co_filename, line) for x, line in traceback.walk_stack(None))[
                ::-1
            ]
            is_handling = sys.exception() is not None
            match = self._match(
                call, signature, sealer, stack, declared, reuses=reuses, is_handling=is_handling
            )
            failure = self._take_failure(call, signature)
            if reuses and match.is_new:
                match = self._new_match(match, call, signature, sealer, failure)
            if not reuses or _starts_over(match):
                match = evolve(match, failed=None)
            if is_handling and not (declared or failure or (reuses and match.finished)):
                self._note_cleanup(sealer)
            elif self._failed:
                self._caution = sealed(self._about_cleanup, sealer)
            loop, entries = self._calling_loop(call, signature, stack)
            # Only a retry after a failure records which earlier call it has matched.
            if match.earlier:
                execution = self._earlier.execution
                entries.append(CallMatched(execution, self._calls, match.earlier, match.is_chosen))
            finished = match.finished if reuses else None
            failed_ids = (each.run.workflow_id for each in self._failures)
            foreign_ids = self._earlier.foreign_ids(call).union(failed_ids)
            begun = JournaledCall(
                call,
                sealer,
                self._calls,
                loop,
                match,
                finished,
                foreign_ids,
                is_handling,
                is_declared=declared is not None,
            )
            # Reaching the last call of an interrupted job makes this execution its successor.
            entries += (JobContinued(job, self._earlier.execution) for job in match.continued)
            if match.finished:
                self._taken.append(match.finished.ended.run_id)
                if not reuses:
                    entries.append(CallsReusable((self._taken[-1],), are_reusable=False))
            if finished:
                self._reused += 1
                loop.reused(finished.ended.run_id)
                self._count(call, finished)
            else:
                entries += self._beginning(begun)
            self._append(*entries)
            if finished:
                self._warn(_RESUMED)
            return begun

    def begin_with_id(self, sealer: Sealer, declared: AfterRepair | None) -> None:
        """Note a call that has its own id. It is not stored, but it may undo the stored calls."""
        with self._mutex:
            if self._question:
                raise DeterminismViolation(self._question)
            if sys.exception() is not None and declared is None:
                self._note_cleanup(sealer)

    def _match(
        self,
        call: Call,
        signature: Signature,
        sealer: Sealer,
        stack: Stack,
        declared: AfterRepair | None,
        *,
        reuses: bool,
        is_handling: bool,
    ) -> CallMatch:
        """Match the latest call with the journal, or raise a question for the user."""
        if self._question:
            # The script has caught the error about a doubt, so all its later calls raise it too.
            raise DeterminismViolation(self._question)
        earlier = self._earlier
        if not reuses:
            choice = "rerun"
        elif earlier.doubted and earlier.doubted.number == self._calls:
            # The choice answers only the call that the previous execution has asked about.
            choice = self._choice
        else:
            choice = ""
        match = earlier.take_in_retry(
            call,
            signature,
            stack,
            choice,
            number=self._calls,
            is_handling=is_handling,
            declared=declared,
        )
        if match is None:
            # No call has failed, or the user has turned the checks off. So equal calls are simply
            # matched in order.
            match = earlier.take(call, signature)
        if match.is_changed and choice.startswith("rerun"):
            match = evolve(match, workflow_id="", failed=None, concern=None)
        if match.question:
            doubted = CallDoubted(earlier.execution, self._calls, match.earlier or ())
            self._stop(match.question, doubted)
        if match.is_changed and not choice:
            doubted = CallDoubted(earlier.execution, self._calls, offered=())
            self._stop(question_about_arguments(call.name), doubted)
        if match.concern and reuses and not _starts_over(match):
            self._stop(question_about(call.name, match.concern), sealed(match.concern, sealer))
        return match

    def _take_failure(self, call: Call, signature: Signature) -> RecentFailure | None:
        """The failed call of this execution that the script is trying again, if any."""
        for index, failure in enumerate(self._failures):
            if failure.is_repeated_by(call, signature):
                return self._failures.pop(index)
        return None

    def _new_match(
        self,
        match: CallMatch,
        call: Call,
        signature: Signature,
        sealer: Sealer,
        failure: RecentFailure | None,
    ) -> CallMatch:
        """Decide about a call that no earlier execution with this command line has made."""
        if failure is None:
            concern = self._earlier.made_elsewhere(call, signature)
        elif failure.may_be_undone:
            concern = self._about_cleanup
        else:
            return evolve(match, failed=failure.run)
        if concern:
            self._stop(question_about(call.name, concern), sealed(concern, sealer))
        return match

    @property
    def _about_cleanup(self) -> ConcernRaised:
        return ConcernRaised(self._command, Concern.CLEANUP, self._earlier.execution, ())

    def _note_cleanup(self, sealer: Sealer) -> None:
        """Record that the call that begins now may undo the calls so far."""
        for failure in self._failures:
            failure.may_be_undone = True
        self._caution = sealed(self._about_cleanup, sealer)
        self._append(sealed(CleanupBegun(self._command), sealer))

    def _stop(self, question: str, entry: CallDoubted | ConcernRaised) -> NoReturn:
        """Raise a question about the latest call. It is logged too, in case the script hides it."""
        self._ask(question, entry)
        _LOGGER.error("%s", self._question)
        raise DeterminismViolation(self._question)

    def _ask(self, question: str, entry: CallDoubted | ConcernRaised) -> None:
        """Record a question for the next execution, which also tries the failed runs again."""
        entries: list[Entry] = [CallsReusable(tuple(sorted(self._failed)), are_reusable=False)]
        if isinstance(entry, CallDoubted) and self._caution:
            # A separate question about cleanup would come first, and use up the answer.
            question += f"\n{CAUTION}"
            entries.append(self._caution)
        self._question = f"{question}\nTo start over instead, delete {self._path}"
        self._append(*entries, entry)

    def claimed(self, begun: JournaledCall, workflow_id: str) -> None:
        """Record the workflow id of a call, before its run is started."""
        with self._mutex:
            self._open(begun.sealer)
            entries = self._beginning(begun)
            if begun.is_recorded:
                claim = CallClaimed(self._earlier.execution, begun.number, workflow_id)
                self._append(*entries, claim)

    def finished(self, begun: JournaledCall, call: FinishedCall) -> None:
        """Record the outcome of a call. Call ``delivered`` once the node knows about it."""
        with self._mutex:
            self._count(begun.call, call)
            if call.ended.status is RunStatus.COMPLETED:
                self._earlier.has_advanced()
            if begun.is_recorded:
                stored = OutcomesStored((call.ended.run_id,), self._clock.now_ns())
                self._append(
                    stored, sealed(call, begun.sealer), *begun.loop.finished(call.ended.run_id)
                )
                self._earlier.undelivered.add(call.ended.run_id)

    def is_delivered(self, call: FinishedCall) -> bool:
        """False if the script was killed between ``finished`` and ``delivered``."""
        return call.ended.run_id not in self._earlier.undelivered

    def delivered(self, run_id: RunId) -> None:
        """Record that the node will not hand out this run's outcome again."""
        with self._mutex:
            if run_id in self._earlier.undelivered:
                self._earlier.undelivered.remove(run_id)
                self._append(CallDelivered(run_id))

    def close(self) -> None:
        """Delete the outcomes of this job at Python's exit, unless the script was cut short.

        If that depends on the exit code, which is not known yet, the next execution decides.

        Raises:
            DeterminismViolation: the script has left out finished work, which needs a decision.
        """
        # A forked child inherits the exit handler, but must leave its parent's journal alone.
        if self._file is None or os.getpid() != self._process or self._question:
            return
        # Python stores an uncaught exception here before it calls the exit handlers.
        error = getattr(sys, "last_exc", None) or getattr(sys, "last_value", None)
        if self.is_in_call or isinstance(error, KeyboardInterrupt) or _signals().is_stopping():
            return
        earlier = self._earlier
        has_outcomes = bool(self._completed) or self.has_failed_call or earlier.has_unused_outcomes
        # If the outcomes stay, the next execution retries only the failed runs.
        discard_failed = CallsReusable(tuple(sorted(self._failed)), are_reusable=False)
        if error and has_outcomes:
            self._append(discard_failed)
            has_only_read = self._calls == self._reused and not self.has_failed_call
            if has_only_read and not earlier.has_unused_outcomes:
                self._append(OutcomesSuspected(tuple(self._taken), Concern.NO_PROGRESS))
            return
        if not error:
            self._check_end()
        ended = ExecutionEnded(
            self._file.earlier_bytes,
            earlier.has_other_jobs,
            tuple(self._taken),
            tuple(earlier.continued),
            tuple(self._completed),
            self.has_failed_call,
        )
        if has_outcomes and (self.has_failed_call or earlier.has_left_a_job):
            record_exit_code(self._exit_path)
            self._append(discard_failed, ended)
        elif ended.has_other_jobs:
            _finish_job(self._file, ended)
        else:
            self._file.delete()
            self._exit_path.unlink(missing_ok=True)

    def _check_end(self) -> None:
        """Raise a question if the script has left out finished work, unless the user has accepted
        it.
        """
        question = self._earlier.question_about_end()
        if not question:
            return
        doubted = self._earlier.doubted
        if not (doubted and doubted.number == _END and self._choice.startswith("reuse")):
            self._ask(question, CallDoubted(self._earlier.execution, _END, offered=()))
            raise DeterminismViolation(self._question)
        self._earlier.accept_end()

    def _calling_loop(
        self, call: Call, signature: Signature, stack: Stack
    ) -> tuple[Loop, list[Entry]]:
        """The loop at the current call site. A call that is new at its call site is
        progress, so the other loops are not polling.
        """
        loop = self._loops.setdefault((call.name, *stack), Loop())
        entries = loop.begin(call, signature, self._failed)
        # ``period`` is the distance to the previous equal call at this call site, or 0 without one.
        if not loop.period:
            others = (each for each in self._loops.values() if each is not loop)
            entries += (entry for each in others for entry in each.restart())
        return loop, entries

    def _beginning(self, begun: JournaledCall) -> list[Entry]:
        """Return the call's first entries if they are due, and mark the call as recorded.

        The file can only be created once the node has created its directory. So if ``begin`` had no
        file yet, ``claimed`` tries again.
        """
        if self._file is None or begun.is_recorded:
            return []
        begun.is_recorded = True
        call = begun.call
        entry = CallBegun(
            self._earlier.execution,
            begun.number,
            self._command,
            call.name,
            call.arguments,
            begun.is_handling,
            begun.match.is_rerun,
        )
        entries: list[Entry] = [sealed(entry, begun.sealer)]
        if begun.match.failed:
            entries.append(CallRetries(entry.execution, entry.number, *begun.match.failed))
        if begun.is_declared:
            entries.append(CallDeclared(entry.execution, entry.number))
        return entries

    def _count(self, call: Call, finished: FinishedCall) -> None:
        ended = finished.ended
        if ended.status is RunStatus.COMPLETED:
            self._completed.append(ended.run_id)
        else:
            self.has_failed_call = True
            self._failed.add(ended.run_id)
            self._failures.append(
                RecentFailure(call, FailedRun(finished.workflow_id, ended.run_id))
            )

    def _warn(self, template: str) -> None:
        message = template.format(path=self._path)
        if message not in self._warnings:
            self._warnings.add(message)
            _LOGGER.warning("%s", message)

    def _open(self, sealer: Sealer) -> None:
        """Lock and read the file. Raises ``StorageRefused`` if another execution is using it."""
        if self._file is not None:
            return
        try:
            file = JournalFile(self._path)
        except Locked as error:
            raise StorageRefused(_BUSY.format(path=self._path)) from error
        try:
            self._earlier = JournaledCalls(
                with_claims(self._settled_entries(file, sealer), self._command),
                self._command,
                self._choice,
                self._clock.now_ns(),
            )
        except KeyMissing:
            file.close()
            if sealer.keys is not None:  # without keys, the node explains what is missing
                raise
        else:
            self._file = file
            self.is_answered |= self._earlier.doubted is not None

    def _settled_entries(self, file: JournalFile, sealer: Sealer) -> list[Entry]:
        """Act on the end of the last execution or the answer to its question, and read the file."""
        modified_ns = self._path.stat().st_mtime_ns
        entries = [opened(each, sealer) for each in file.read()]
        last = entries[-1] if entries else None
        added = missing_times(entries, modified_ns)
        if isinstance(last, ExecutionEnded):
            code = recorded_exit_code(self._exit_path)
            if code == 0:
                _finish_job(file, last)
            elif code is None or not last.has_failed_call:
                added.append(OutcomesSuspected(last.outcomes, Concern.UNKNOWN_END))
        if self._choice.startswith(("reuse", "rerun")):
            now_ns = self._clock.now_ns()
            match entries[-2:]:
                case [*_, ConcernRaised(self._command)]:
                    added.append(ConcernAnswered(self._choice.startswith("reuse"), now_ns))
                    self._choice, self.is_answered = "", True  # it answers no other question
                case [ConcernRaised(self._command), CallDoubted()]:
                    added.append(ConcernAnswered(reuses=True, at_ns=now_ns))
                case _:
                    pass
        if added:
            file.append(*added)
        elif not isinstance(last, ExecutionEnded):
            return entries
        return [opened(each, sealer) for each in file.read()]

    def _append(self, *entries: Entry) -> None:
        if self._file is not None and entries:
            self._file.append(*entries)


def _starts_over(match: CallMatch) -> bool:
    """True if the user has discarded the failed run of a call, or its retry."""
    if match.failed is None:
        return False
    return is_discarded(match.failed.workflow_id) or is_discarded(match.workflow_id)


def _finish_job(file: JournalFile, ended: ExecutionEnded) -> None:
    """Remove the outcomes of an execution's job. Other interrupted jobs still need theirs."""
    if ended.has_other_jobs:
        file.truncate(ended.earlier_bytes)
        file.append(CallsReusable(ended.taken, are_reusable=False), JobsFinished(ended.continued))
    else:
        file.truncate(0)


_BUFFERED_FILES: Final = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)


class _ExitHandler:
    """Closes a journal at Python's exit, and makes the script fail if that raises a question.

    Python ignores the exceptions of exit handlers, so only ``os._exit`` can still change the exit
    code. It is called when Python releases this object, after all other handlers have run.
    """

    def __init__(self, journal: ScriptJournal) -> None:
        self._journal: Final = journal
        self._has_question = False

    def __call__(self) -> None:
        try:
            self._journal.close()
        except DeterminismViolation as question:
            self._has_question = True
            traceback.print_exception(question, limit=0)

    def __del__(self) -> None:
        if self._has_question:
            try:
                _flush_files()
            finally:
                os._exit(1)


def _flush_files() -> None:
    """Flush all open files, including the standard streams, as a normal exit would."""
    # ``isinstance`` would evaluate lazy objects.
    files = [each for each in gc.get_objects() if issubclass(type(each), _BUFFERED_FILES)]
    for file in (*files, sys.stderr, sys.stdout):
        with suppress(OSError, ValueError):  # it is closed, or its disk is full
            file.flush()


_JOURNALS: Final[dict[Path, ScriptJournal]] = {}
_JOURNALS_MUTEX: Final = Lock()
# Returns the process's one ``SignalWatch``, which knows whether a signal is stopping the script.
_signals: Final = cache(SignalWatch)


def journal_in(directory: Path, module: str) -> ScriptJournal | None:
    """The journal of this process in a data directory, for a call that is about to begin. None if
    the process is not a script. ``module`` defines the call's workflow.
    """
    with _JOURNALS_MUTEX:  # so that no other call has started a node before the first check
        script = main_script(module)
        if script is None:
            return None
        _signals().start()
        name = hashlib.sha256(os.fsencode(os.path.relpath(script, directory))).hexdigest()[:16]
        path = directory.resolve() / f"script-{name}.journal"
        if path not in _JOURNALS:
            _JOURNALS[path] = ScriptJournal(path, sys.argv[1:])
            atexit.register(_ExitHandler(_JOURNALS[path]))
        return _JOURNALS[path]
