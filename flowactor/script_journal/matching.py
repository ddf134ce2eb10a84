"""Finds the call of an interrupted execution that a call repeats.

Suppose that a script finishes ``pay("ann")`` and is killed during ``pay("bob")``. In the next
execution, ``take`` returns the stored outcome for Ann, and the id of the interrupted run for Bob.

The command line and the input must be the same, and equal calls are matched in order. The context
may hold both a tenant and a request id that is new in each execution. So if only the context
differs, the match has a *concern*, and the user is asked. The exception is a name that has had the
same value in this execution and in an earlier one: it is not a fresh id, so its value counts.

Once a call of a job has failed, order is not enough, because the script may take another path when
that call succeeds. The next execution is then a retry, and uses ``take_in_retry``, which lets
``ScriptRetry`` decide. The journal identifies a call by (execution, number in that execution),
whereas ``ScriptRetry`` identifies it by its index in ``JournaledCalls._order``.

**What a change must preserve.**

- Every match goes through ``_taken``, so no stored outcome is handed out twice.
- A call gets an outcome that was stored with another command line only if the user has said so.
- ``_order`` never changes, because ``ScriptRetry`` refers to its positions. Positions differ
  between executions, so only ``_EarlierCall.begun`` may be written to the journal.

See ``tests/processes/test_script_jobs.py``.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Final, assert_never

from attrs import Factory, define, evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.context_envelope import (
    context_of,
    with_context,
    without_context,
)
from flowactor.identity import RunId, StepKey
from flowactor.limits import NANOSECONDS
from flowactor.machine.commands import Likeness
from flowactor.machine.events import EarlierCall, Outcome
from flowactor.machine.replies import RunStatus
from flowactor.script_journal.entries import (
    CallBegun,
    CallClaimed,
    CallDeclared,
    CallDelivered,
    CallDoubted,
    CallMatched,
    CallRetries,
    CallsPolling,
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
    OutcomesStored,
    OutcomesSuspected,
)
from flowactor.script_journal.failed_runs import FailedRun
from flowactor.script_journal.retries import (
    BY_ARGUMENTS,
    CallProgress,
    RetryAnswer,
    ScriptRetry,
    Stack,
)
from flowactor.workflow import Call, Signature
from flowactor.workflow.engine.retries.call_matching import AfterRepair, Doubt
from flowactor.workflow.starting.same_input import is_same_input

_COMPARED_MAX: Final = 1000
"""How many calls are decoded to find one with the same input, if none has the same bytes."""
_NO_POSITION: Final = -1
FRESH_HOURS: Final = 12
"""The age up to which an outcome is used without a question. A nightly job must not silently get
the outcomes of the night before.
"""


@define(eq=False)
class _EarlierCall:
    """A call in the journal.

    Attributes:
        command: a digest of the command line.
        arguments: the encoded input, without the context.
        workflow_id: empty if the script ended before it had chosen an id.
        finished: its outcome, even if that must not be reused.
        is_reusable: False if the outcome was discarded, for example to try a failed call again.
        is_polling: it was part of a polling loop, which may need fresh outcomes.
        stored_ns: when its outcome was stored, or last confirmed by the user.
        suspicion: set if the end of an execution has put its outcome in doubt.
        answers: for sets of names in the context, whether the user has said that they may differ.
        is_handling: the script made it while handling an error.
        begun: the execution that has run it, and its number there.
        made: the latest execution that has made or reused it, and its number there.
        is_repeated: a retry ran it because an earlier attempt had failed.
        is_chosen: the user has decided to reuse it.
        is_rerun: a decision or declaration made it run, although it may repeat finished work.
        origin: the failed run that it retries.
        may_be_undone: the script has reacted to an error with a later call.
        is_harmless: it has undone nothing, according to its step or the user.
        other_commands: the command lines that the user has declared to be other work.
    """

    execution: int
    command: bytes
    name: str
    arguments: bytes
    context: Mapping[str, str]
    workflow_id: str = ""
    finished: FinishedCall | None = None
    is_reusable: bool = True
    is_polling: bool = False
    begun: tuple[int, int] = (0, 0)
    is_handling: bool = False
    made: tuple[int, int] = (0, 0)
    is_repeated: bool = False
    is_chosen: bool = False
    is_rerun: bool = False
    stored_ns: int = 0
    suspicion: Concern | None = None
    answers: dict[frozenset[str], bool] = Factory(dict)
    origin: FailedRun | None = None
    may_be_undone: bool = False
    is_harmless: bool = False
    other_commands: set[bytes] = Factory(set)

    def add(self, entry: CallRetries | CallDeclared) -> None:
        """Apply an entry that follows the call's beginning."""
        if isinstance(entry, CallRetries):
            self.origin = FailedRun(entry.workflow_id, entry.run_id)
        else:
            self.is_harmless = True

    def concern(self, names: tuple[str, ...], now_ns: int) -> Concern | None:
        """Why to ask before a call whose context differs in ``names`` takes over this call."""
        if names and not any(x.issuperset(names) for x, reuses in self.answers.items() if reuses):
            return Concern.CONTEXT
        if self.may_be_undone and (self.outcome or self.failed_run or self.open_id):
            return Concern.CLEANUP
        if self.outcome is None and not self.has_failed:
            return None
        if now_ns - self.stored_ns > FRESH_HOURS * 3600 * NANOSECONDS:
            return Concern.AGE
        if self.has_failed:
            return None
        return self.suspicion or (Concern.POLLING if self.is_polling else None)

    @property
    def failed_run(self) -> FailedRun | None:
        """The run to retry: its own, or else the run whose retry it has not finished."""
        if self.finished is None:
            return self.origin
        run = FailedRun(self.finished.workflow_id, self.finished.ended.run_id)
        return run if self.has_failed else None

    @property
    def was_refused(self) -> bool:
        """True if it has failed with a non-retryable error, which is a definite answer."""
        if self.finished is None or self.finished.ended.status is not RunStatus.FAILED:
            return False
        failure = self.finished.ended.failure
        return failure is None or not failure.retryable

    @property
    def has_failed(self) -> bool:
        """True if it is tried again because of its error."""
        if self.is_reusable or self.finished is None:
            return False
        return self.finished.ended.status is not RunStatus.COMPLETED

    @property
    def last_execution(self) -> int:
        """The latest execution that has made or reused the call."""
        execution, _ = self.made
        return execution

    @property
    def sameness(self) -> tuple[object, ...]:
        """A key that is equal for calls with the same workflow, argument bytes and context."""
        return self.name, self.arguments, *sorted(self.context.items())

    @property
    def outcome(self) -> FinishedCall | None:
        """The stored outcome, if a later execution may reuse it."""
        return self.finished if self.is_reusable else None

    @property
    def open_id(self) -> str:
        """The workflow id of the call's interrupted run, or an empty string."""
        return "" if self.finished else self.workflow_id


@define
class _Marks:
    """What the journal says about the outcomes, by their runs. A mark may precede its outcome."""

    reusable: dict[RunId, bool] = Factory(dict)
    polling: dict[RunId, bool] = Factory(dict)
    stored_ns: dict[RunId, int] = Factory(dict)
    suspicions: dict[RunId, Concern | None] = Factory(dict)

    def add(self, entry: CallsReusable | CallsPolling | OutcomesStored | OutcomesSuspected) -> None:
        match entry:
            case CallsReusable():
                self.reusable |= dict.fromkeys(entry.run_ids, entry.are_reusable)
            case CallsPolling():
                self.polling |= dict.fromkeys(entry.run_ids, entry.are_polling)
            case OutcomesStored():
                self.stored_ns |= dict.fromkeys(entry.run_ids, entry.at_ns)
            case OutcomesSuspected():
                self.suspicions |= dict.fromkeys(entry.run_ids, entry.concern)
            case _:
                assert_never(entry)

    def apply(self, calls: Iterable[_EarlierCall]) -> None:
        for call in calls:
            if call.finished:
                run_id = call.finished.ended.run_id
                call.is_reusable = self.reusable.get(run_id, True)
                call.is_polling = self.polling.get(run_id, False)
                call.stored_ns = self.stored_ns[run_id]
                call.suspicion = self.suspicions.get(run_id)


@frozen(kw_only=True)
class CallMatch:
    """What the journal knows about a call.

    Attributes:
        finished: the outcome that the call gets.
        workflow_id: otherwise, the id of the interrupted run that it continues.
        failed: the run that it retries, unless it continues that retry.
        is_changed: the call that has failed with that run had other arguments.
        continued: the jobs whose last call this is.
        concern: set if the call must not take over the earlier call without a decision.
        earlier: in a retry, the execution and the number of the call that it has matched.
        is_chosen: the user has decided to reuse that call.
        question: set if the call must not run without a decision. ``earlier`` is then offered.
        is_rerun: it runs because of a decision or a declaration, perhaps for a finished call.
    """

    finished: FinishedCall | None = None
    workflow_id: str = ""
    failed: FailedRun | None = None
    is_changed: bool = False
    continued: tuple[int, ...] = ()
    concern: ConcernRaised | None = None
    earlier: tuple[int, int] | None = None
    is_chosen: bool = False
    question: str = ""
    is_rerun: bool = False

    @property
    def is_new(self) -> bool:
        """True if the call would start a new run."""
        return not (self.finished or self.workflow_id or self.failed)


def differing_names(one: Mapping[str, str], other: Mapping[str, str]) -> tuple[str, ...]:
    """The names that have different values in two contexts."""
    return tuple(sorted({name for name, _ in one.items() ^ other.items()}))


class JournaledCalls:
    """The calls of all unfinished jobs, as an execution with this command line sees them.

    Attributes:
        execution: the number of this execution.
        undelivered: the runs whose outcome the node would still hand out.
        continued: the jobs that this execution continues.
        doubted: the question of the previous execution, if it had one.
    """

    def __init__(
        self,
        entries: Iterable[Entry],
        command: bytes,
        choice: str = "",
        now_ns: int = 0,
    ) -> None:
        self.execution = 1
        self.doubted: CallDoubted | None = None
        self._retried: Final[set[int]] = set()  # the executions of a retry that made progress
        self.undelivered: Final[set[RunId]] = set()
        self.continued: Final[list[int]] = []
        self._command: Final = command
        self._now_ns: Final = now_ns
        # The job of each execution. A job has the number of the latest execution that continued
        # it. Finished jobs are left out. ``_replay`` fills this and the fields above.
        self._jobs: Final[dict[int, int]] = {}
        calls = [each for each in self._replay(entries) if each.execution in self._jobs]
        # The calls that this execution has not matched yet, as an ordered set.
        self._left: Final = dict.fromkeys(calls)
        # The last call of each job. An execution that repeats it continues that job.
        self._last: Final = {self._jobs[each.execution]: each for each in calls}
        self._used_jobs: Final[set[int]] = set()  # the jobs of the calls matched so far
        # All (name, value) pairs in the contexts of earlier calls with this command line.
        self._values: Final = {
            x for each in calls if each.command == command for x in each.context.items()
        }
        # Context names that have had the same value in this execution and in an earlier one.
        self._stable: Final[set[str]] = set()
        own = [each for each in calls if each.command == command]
        is_retry = any(each.has_failed or each.is_repeated for each in own)
        # Outside a retry, or if the user wants matching by arguments alone, these are [] and None.
        self._order: Final = self._in_order(own) if is_retry and choice != BY_ARGUMENTS else []
        self._retry: Final = self._as_retry() if self._order else None
        for position in self._retry.reactions() if self._retry else ():
            if not self._order[position].is_harmless:
                for each in self._order[:position]:
                    each.may_be_undone = True

    def _in_order(self, calls: list[_EarlierCall]) -> list[_EarlierCall]:
        """Return the calls in the order in which this execution is expected to make them.

        The calls of the latest retry come first, and then the calls that it has not reached. A
        failed call is left out if the script itself has tried it again at once.
        """

        def latest_retry_first(call: _EarlierCall) -> tuple[int, int]:
            execution, number = call.made
            if execution in self._retried:
                return -execution, number
            return 0, 0  # these sort last, and keep the order of the journal

        calls = sorted(calls, key=latest_retry_first)
        return [
            call
            for call, following in zip(calls, [*calls[1:], None], strict=True)
            if not (call.has_failed and following and following.sameness == call.sameness)
        ]

    def _as_retry(self) -> ScriptRetry:
        """Convert the journal's calls to the form that the retry rule for workflows expects."""
        counts = Counter(each.sameness for each in self._order)
        executions = {call.last_execution for call in self._order}
        latest_retry = max(executions & self._retried, default=0)  # 0: this is the first retry
        calls = []
        progress = []
        for position, call in enumerate(self._order):
            stored = call.outcome
            calls.append(
                EarlierCall(
                    number=position,
                    key=_step_key(call.name),
                    arguments=with_context(call.arguments, call.context),
                    outcome=Outcome(stored.ended.status, stored.ended.result) if stored else None,
                    run_id=call.open_id,
                    # Like cleanup, a poll is repeated without being taken for a failed call.
                    is_handling=call.is_handling or call.is_polling,
                    is_unique=counts[call.sameness] == 1,
                )
            )
            progress.append(
                CallProgress(
                    is_latest=latest_retry in (0, call.last_execution),
                    is_new=call.execution in self._retried,
                    is_repeated=call.is_repeated,
                    is_chosen=call.is_chosen,
                    is_rerun=call.is_rerun,
                )
            )
        return ScriptRetry(calls, progress)

    def take_in_retry(
        self,
        call: Call,
        signature: Signature,
        stack: Stack,
        choice: str,
        *,
        number: int,
        is_handling: bool,
        declared: AfterRepair | None,
    ) -> CallMatch | None:
        """Find the earlier call that this call repeats, or the question to ask the user.

        Returns None if this execution is not a retry. The caller then uses ``take``.

        Args:
            call: the call that the script is making.
            signature: the signature of its workflow, by which inputs are compared.
            stack: where the script makes it.
            choice: the user's decision about this call, such as ``"reuse"``, or an empty string.
            number: its number in this execution, from 1.
            is_handling: the script is handling an error.
            declared: the ``after_repair`` option, if the call runs a single step.
        """
        retry = self._retry
        if retry is None:
            return None
        given, context = without_context(call.arguments), context_of(call.arguments)
        self._note_stable_names(context)
        positions = self._unmatched_positions(call.name)
        same_context = [each for each in positions if each.context == context]
        equal = list(_with_input(same_context, given, signature))
        if not equal:
            equal = self._equal_despite_context(positions, given, context, signature)

        # ``ScriptRetry`` describes a new call with the same class as the earlier calls.
        new = EarlierCall(
            _NO_POSITION, _step_key(call.name), call.arguments, is_handling=is_handling
        )
        answer = RetryAnswer(choice, self._offered_position(number, positions))
        equal_positions = sorted(positions[each] for each in equal)
        verdict = retry.match(new, equal_positions, stack, answer, declared)
        if isinstance(verdict, Doubt):
            # The rival is the finished call that this call may repeat. Its ``number`` is a
            # position.
            offered = self._order[verdict.rival.number].begun if verdict.rival else None
            question = retry.question(new, signature.names, verdict)
            return CallMatch(question=question, earlier=offered)
        earlier, likeness = verdict
        if earlier is None:
            return CallMatch(is_rerun=retry.was_rerun)
        return self._take_matched(retry, earlier, likeness, context)

    def _note_stable_names(self, context: Mapping[str, str]) -> None:
        """Remember the names whose values an earlier execution had too: they are not fresh ids."""
        self._stable.update(name for name, _ in self._values.intersection(context.items()))

    def _unmatched_positions(self, name: str) -> dict[_EarlierCall, int]:
        """Return the unmatched calls of a workflow, each with its position in ``_order``."""
        return {
            call: position
            for position, call in enumerate(self._order)
            if call.name == name and call in self._left
        }

    def _equal_despite_context(
        self,
        calls: Iterable[_EarlierCall],
        given: bytes,
        context: Mapping[str, str],
        signature: Signature,
    ) -> list[_EarlierCall]:
        """Return the calls with the ``given`` input whose contexts differ in the fewest names,
        unless it is known that the difference matters.
        """
        candidates = [each for each in calls if self._may_be_meant(each, context)]
        equal = _with_input(candidates, given, signature)
        distances = {each: len(differing_names(each.context, context)) for each in equal}
        nearest = min(distances.values(), default=0)
        return [each for each, distance in distances.items() if distance == nearest]

    def _offered_position(self, number: int, positions: Mapping[_EarlierCall, int]) -> int | None:
        """If the previous execution asked about its call ``number``, return the position of the
        call that it offered for reuse, provided that it is among ``positions``.
        """
        if self.doubted is None or self.doubted.number != number:
            return None
        for call, position in positions.items():
            if call.begun == self.doubted.offered:
                return position
        return None

    def _take_matched(
        self,
        retry: ScriptRetry,
        earlier: EarlierCall,
        likeness: Likeness,
        context: Mapping[str, str],
    ) -> CallMatch:
        """Mark the call that ``retry`` has just matched, and return what the new call gets."""
        journaled = self._order[earlier.number]
        match = self._taken([journaled], context)
        # ``EQUAL`` takes over the earlier call's work, and ``CHOSEN`` does so by the user's
        # decision.
        if likeness is Likeness.CHANGED:
            # The new call runs in place of the earlier call, without its outcome or its run. But a
            # failed call may have had its effect, so the user chooses whether to retry its run.
            if match.failed and not journaled.was_refused:
                match = evolve(match, is_changed=True)
            else:
                match = evolve(match, finished=None, workflow_id="", failed=None, concern=None)
        return evolve(
            match,
            earlier=journaled.begun,
            is_chosen=likeness is Likeness.CHOSEN,
            is_rerun=retry.was_rerun,
        )

    def question_about_end(self) -> str:
        """Return a question if this retry has left out finished work, or an empty string."""
        return self._retry.question_about_end() if self._retry else ""

    def accept_end(self) -> None:
        """Let this execution finish the jobs that it has retried, although calls are left."""
        self.continued.extend({self._jobs[call.execution] for call in self._order})

    def take(self, call: Call, signature: Signature) -> CallMatch:
        """Find the earlier call that this one repeats. Each is found only once."""
        given, context = without_context(call.arguments), context_of(call.arguments)
        self._note_stable_names(context)
        same_command = [x for x in self._left if (x.name, x.command) == (call.name, self._command)]
        same_context = [each for each in same_command if each.context == context]
        matched = self._first(same_context, given, signature)
        if not matched:
            similar = self._equal_despite_context(same_command, given, context, signature)
            matched = self._first(similar, given, signature)
        return self._taken(matched, context) if matched else CallMatch()

    def made_elsewhere(self, call: Call, signature: Signature) -> ConcernRaised | None:
        """The question to ask if a job with another command line has made this call."""
        others = [
            each
            for each in self._left
            if each.name == call.name
            and (each.outcome or each.failed_run)
            and self._command not in (each.command, *each.other_commands)
        ]
        for each in _with_input(others, without_context(call.arguments), signature):
            return ConcernRaised(self._command, Concern.COMMAND, each.execution, ())
        return None

    def _taken(self, found: list[_EarlierCall], context: Mapping[str, str]) -> CallMatch:
        """Mark these calls as matched, and return the outcome to reuse or the run to continue.

        ``found`` is either one call with an outcome, or equal calls of which none has an outcome.
        """
        for each in found:
            del self._left[each]
            self._used_jobs.add(self._jobs[each.execution])
        continued = tuple(job for job, last in self._last.items() if last in found)
        self.continued.extend(continued)
        unfinished = (each for each in reversed(found) if each.open_id or each.failed_run)
        earlier = next(unfinished, found[0])
        names = differing_names(earlier.context, context)
        concern = earlier.concern(names, self._now_ns)
        return CallMatch(
            finished=earlier.outcome,
            workflow_id=earlier.open_id,
            failed=earlier.failed_run,
            continued=continued,
            concern=concern and ConcernRaised(self._command, concern, earlier.execution, names),
        )

    def has_advanced(self) -> None:
        """Note that a run of this execution has completed. Its new result may change the script's
        path, so the retry is no longer in step: order alone no longer identifies its calls.
        """
        if self._retry is not None:
            self._retry.is_in_step = False

    def foreign_ids(self, call: Call) -> frozenset[str]:
        """The ids of interrupted runs that belong to calls with another context."""
        context = context_of(call.arguments)
        return frozenset(x.open_id for x in self._left if x.open_id and x.context != context)

    @property
    def has_unused_outcomes(self) -> bool:
        """True if this execution has repeated some calls of a job, but not all."""
        return any(x.outcome and self._jobs[x.execution] in self._used_jobs for x in self._left)

    @property
    def has_left_a_job(self) -> bool:
        """True if this execution has repeated calls of a job, but has not reached its last call."""
        return not self._used_jobs.issubset(self.continued)

    @property
    def has_other_jobs(self) -> bool:
        """True if the end of this execution leaves a job unfinished."""
        return any(self._jobs[each.execution] not in self.continued for each in self._left)

    def _first(
        self, calls: list[_EarlierCall], given: bytes, signature: Signature
    ) -> list[_EarlierCall]:
        """The first call with this input that has an outcome, or else all calls with this input."""
        found = []
        for each in _with_input(calls, given, signature):
            if each.outcome:
                return [each]
            found.append(each)
        return found

    def _may_be_meant(self, earlier: _EarlierCall, context: Mapping[str, str]) -> bool:
        """True if the contexts differ, but neither the journal nor the user has said that the
        difference matters.
        """
        names = differing_names(earlier.context, context)
        is_refused = any(x.issubset(names) for x, reuses in earlier.answers.items() if not reuses)
        return bool(names) and self._stable.isdisjoint(names) and not is_refused

    def _replay(self, entries: Iterable[Entry]) -> list[_EarlierCall]:
        # Rebuild the earlier calls and their jobs from the entries of the journal.
        calls: list[_EarlierCall] = []
        numbered: dict[tuple[int, int], _EarlierCall] = {}  # by (execution, number)
        claims: dict[str, _EarlierCall] = {}  # the unfinished calls, by workflow id
        marks = _Marks()
        raised: ConcernRaised | None = None
        matches: list[CallMatched] = []
        for entry in entries:
            match entry:
                case CallBegun(execution, number):
                    calls.append(_call_from(entry))
                    numbered[execution, number] = calls[-1]
                    self._add_execution(execution)
                case CallMatched():
                    matches.append(entry)
                    self._add_execution(entry.execution)
                case CallDoubted():
                    self.doubted = entry
                    self._add_execution(entry.execution)
                case CallClaimed(execution, number, workflow_id):
                    claims[workflow_id] = numbered[execution, number]
                    claims[workflow_id].workflow_id = workflow_id
                case FinishedCall(_, _, workflow_id, ended):
                    claims.pop(workflow_id).finished = entry
                    self.undelivered.add(ended.run_id)
                case CallRetries() | CallDeclared():
                    numbered[entry.execution, entry.number].add(entry)
                case CleanupBegun(command):
                    for each in calls:
                        each.may_be_undone |= each.command == command
                case CallDelivered():
                    self.undelivered.discard(entry.run_id)
                case CallsReusable() | CallsPolling() | OutcomesStored() | OutcomesSuspected():
                    marks.add(entry)
                case ConcernRaised():
                    raised = entry
                case ConcernAnswered():
                    assert raised is not None, "an answer follows its question"
                    self._apply_answer(raised, entry, calls, marks)
                case ExecutionEnded():
                    pass
                case JobContinued(job, execution):
                    self._add_execution(execution)
                    self._jobs.update({x: execution for x in self._jobs if self._jobs[x] == job})
                case JobsFinished(jobs):
                    for execution in [x for x, job in self._jobs.items() if job in jobs]:
                        del self._jobs[execution]
                case _:
                    assert_never(entry)
        marks.apply(calls)
        if self.doubted and self.doubted.execution != self.execution - 1:
            self.doubted = None  # only the very next execution can answer a question
        replaced = self._follow_matches(matches, numbered) | _retried_calls(calls)
        return [each for each in calls if each not in replaced]

    def _apply_answer(
        self,
        raised: ConcernRaised,
        answer: ConcernAnswered,
        calls: list[_EarlierCall],
        marks: _Marks,
    ) -> None:
        """Apply an answer to the calls that the job in question has made so far."""
        executions = {x for x, job in self._jobs.items() if job == self._jobs.get(raised.earlier)}
        job = [each for each in calls if each.execution in executions]
        run_ids = [each.finished.ended.run_id for each in job if each.finished]
        if raised.concern is Concern.CONTEXT:
            for call in job:
                call.answers[frozenset(raised.names)] = answer.reuses
        elif raised.concern is Concern.POLLING:
            polls = [run_id for run_id in run_ids if marks.polling.get(run_id)]
            (marks.polling if answer.reuses else marks.reusable).update(dict.fromkeys(polls, False))
        elif raised.concern is Concern.COMMAND:
            for call in job:
                if answer.reuses:
                    call.command = raised.command
                else:
                    call.other_commands.add(raised.command)
        elif raised.concern is Concern.CLEANUP and answer.reuses:
            for call in (each for each in calls if each.command == raised.command):
                call.may_be_undone, call.is_harmless = False, True
        elif answer.reuses:
            marks.stored_ns |= dict.fromkeys(run_ids, answer.at_ns)
            marks.suspicions |= dict.fromkeys(run_ids)
        else:
            for execution in executions:
                del self._jobs[execution]

    def _follow_matches(
        self, matches: list[CallMatched], numbered: Mapping[tuple[int, int], _EarlierCall]
    ) -> set[_EarlierCall]:
        """Apply the matches of previous retries to the calls, and fill ``_retried``.

        Returns the calls that were run again, and so are superseded by a later entry.
        """
        # An execution has made progress if it has begun a call or applied a decision. An execution
        # that has only read stored outcomes does not change the expected order.
        progressed = {execution for execution, _ in numbered}
        progressed |= {each.execution for each in matches if each.is_chosen}
        self._retried.update(each.execution for each in matches if each.execution in progressed)
        replaced = set()
        for each in matches:
            earlier = numbered[each.earlier]
            made = each.execution, each.number
            # Only a call that runs has a ``CallBegun`` entry. A reused call has none.
            was_run_again = made in numbered
            if was_run_again:
                replaced.add(earlier)
                numbered[made].is_repeated = earlier.has_failed or earlier.is_repeated
            elif each.execution in progressed:
                earlier.made = made
            earlier.is_chosen |= each.is_chosen
        return replaced

    def _add_execution(self, number: int) -> None:
        self._jobs.setdefault(number, number)
        self.execution = max(self.execution, number + 1)


def _call_from(entry: CallBegun) -> _EarlierCall:
    place = entry.execution, entry.number
    return _EarlierCall(
        entry.execution,
        entry.command,
        entry.name,
        without_context(entry.arguments),
        context_of(entry.arguments),
        begun=place,
        made=place,
        is_handling=entry.is_handling,
        is_rerun=entry.is_rerun,
    )


def _retried_calls(calls: list[_EarlierCall]) -> set[_EarlierCall]:
    """The failed calls whose runs a later call has retried. That call takes their place."""
    origins = {each.origin for each in calls if each.origin}
    return {each for each in calls if each.has_failed and each.failed_run in origins}


def _step_key(name: str) -> StepKey:
    """Return (task path, name, occurrence) for a call. In a script, only the name varies."""
    return (), name, 0


def _with_input(
    calls: list[_EarlierCall], given: bytes, signature: Signature
) -> Iterator[_EarlierCall]:
    """Yield the calls that have the same input, first those with the same bytes."""
    yield from (each for each in calls if each.arguments == given)
    others = islice((each for each in calls if each.arguments != given), _COMPARED_MAX)
    yield from (each for each in others if is_same_input(signature, each.arguments, given))
