"""Finds the call of an interrupted execution that a call repeats.

An *execution* is one invocation of a script, and a *job* is an interrupted execution together with
those that continue it. Suppose that a script finishes ``pay("ann")`` and is killed during
``pay("bob")``. In the next execution, ``take`` returns the stored outcome for Ann, and the id of
the interrupted run for Bob. A call's *context* is the names and values set with ``fa.context``.

The command line and the input must be the same, and equal calls are matched in order. The context
may hold both a tenant and a request id that is new in each execution. So a call gets an outcome
from another context, and reports the difference, unless the journal shows that the difference
matters. It shows that in two ways:

- A name has had the same value in this execution and in an earlier one, so it is not a fresh id.
- Only their contexts told the calls of a workflow apart, and this call has none of their values.

Once a call of a job has failed, order is not enough, and ``retries`` decides.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Final, assert_never

from attrs import define, evolve, frozen

from flowactor.codec.payloads.context_envelope import (
    NO_CONTEXT,
    context_of,
    with_context,
    without_context,
)
from flowactor.identity import RunId
from flowactor.machine.commands import Likeness
from flowactor.machine.events import CallRole, EarlierCall, Outcome
from flowactor.machine.replies import RunStatus
from flowactor.script_journal.entries import (
    CallBegun,
    CallClaimed,
    CallDelivered,
    CallDoubted,
    CallMatched,
    CallsPolling,
    CallsReusable,
    Entry,
    FinishedCall,
    JobContinued,
    JobsFinished,
)
from flowactor.script_journal.retries import (
    BY_ARGUMENTS,
    CallProgress,
    RetryAnswer,
    ScriptRetry,
    Stack,
)
from flowactor.workflow import Call, Signature
from flowactor.workflow.engine.call_matching import AfterRepair, Doubt
from flowactor.workflow.starting.same_input import is_same_input

_COMPARED_MAX: Final = 1000
"""How many calls are decoded to find one with the same input, if none has the same bytes."""


@define(eq=False)
class _EarlierCall:
    """A call in the journal.

    Attributes:
        command: None in an older journal, which has no command lines and no contexts.
        finished: its outcome, even if that must not be reused.
        begun: the execution that has run it, and its number there.
        made: the latest execution that has made or reused it, and its number there.
        is_repeated, is_chosen, is_rerun: see ``CallProgress``.
    """

    execution: int
    command: bytes | None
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

    @property
    def has_failed(self) -> bool:
        """True if it is tried again because of its error."""
        ended = None if self.is_reusable or not self.finished else self.finished.ended
        return ended is not None and ended.status is not RunStatus.COMPLETED

    @property
    def sameness(self) -> tuple[object, ...]:
        return self.name, self.arguments, *sorted(self.context.items())

    @property
    def outcome(self) -> FinishedCall | None:
        return self.finished if self.is_reusable and not self.is_polling else None

    @property
    def open_id(self) -> str:
        return "" if self.finished else self.workflow_id


@frozen(kw_only=True)
class CallMatch:
    """What the journal knows about a call.

    Attributes:
        finished: the outcome that the call gets.
        workflow_id: otherwise, the id of the interrupted run that it continues.
        continued: the jobs whose last call this is.
        other_values: the names in the context that had other values for ``finished``.
        is_polling: the call had finished, but looked like polling.
        is_done_elsewhere: it had finished only with another command line or context.
        earlier, is_chosen: see ``CallMatched``.
        question: set if the call must not run without a decision. ``earlier`` is then offered.
        is_rerun: see ``CallBegun``.
        is_outdated: ``finished`` belongs to a closing call that nobody has decided about.
    """

    finished: FinishedCall | None = None
    workflow_id: str = ""
    continued: tuple[int, ...] = ()
    other_values: tuple[str, ...] = ()
    is_polling: bool = False
    is_done_elsewhere: bool = False
    earlier: tuple[int, int] | None = None
    is_chosen: bool = False
    question: str = ""
    is_rerun: bool = False
    is_outdated: bool = False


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
        self, entries: Iterable[Entry], command: bytes, choice: str = "", *, is_strict: bool = False
    ) -> None:
        self._is_strict: Final = is_strict
        self.execution = 1
        self.doubted: CallDoubted | None = None
        self._retried: Final[set[int]] = set()  # the executions of a retry that made progress
        self.undelivered: Final[set[RunId]] = set()
        self.continued: Final[list[int]] = []
        self._command: Final = command
        self._jobs: Final[dict[int, int]] = {}  # by execution; finished jobs are left out
        calls = [each for each in self._replay(entries) if each.execution in self._jobs]
        self._all: Final = calls
        # The calls that this execution has not matched yet, as an ordered set.
        self._left: Final = dict.fromkeys(calls)
        # The last call of each job. An execution that repeats it continues that job.
        self._last: Final = {self._jobs[each.execution]: each for each in calls}
        self._used_jobs: Final[set[int]] = set()
        self._values: Final = {
            x for each in calls if self._is_own(each) for x in each.context.items()
        }
        # Context names that have had the same value in this execution and in an earlier one.
        self._stable: Final[set[str]] = set()
        self._fresh: Final[set[str]] = set()  # names that are known to be new in each execution
        # By execution and workflow: the context names that alone told its calls apart.
        self._telling: Final[dict[tuple[int, str], set[str]]] = {}
        own = [each for each in calls if each.command == command]
        is_retry = any(each.has_failed or each.is_repeated for each in own)
        self._order: Final = self._in_order(own) if is_retry and choice != BY_ARGUMENTS else []
        self._retry: Final = self._as_retry() if self._order else None

    def _in_order(self, calls: list[_EarlierCall]) -> list[_EarlierCall]:
        """The calls of the latest retry come first, and then those that it has not reached. A
        failed call is left out if the script itself has tried it again at once.
        """
        calls = sorted(
            calls, key=lambda x: (-x.made[0], x.made[1]) if x.made[0] in self._retried else (0, 0)
        )
        return [
            call
            for call, after in zip(calls, [*calls[1:], None], strict=True)
            if not (call.has_failed and after and after.sameness == call.sameness)
        ]

    def _as_retry(self) -> ScriptRetry:
        """Convert the journal's calls to the form that the retry rule for workflows expects."""
        counts = Counter(each.sameness for each in self._order)
        latest = max((x.made[0] for x in self._order if x.made[0] in self._retried), default=0)
        calls = [
            EarlierCall(
                number,
                ((), each.name, 0),
                with_context(each.arguments, each.context),
                Outcome(each.outcome.ended.status, each.outcome.ended.result)
                if each.outcome
                else None,
                run_id=each.open_id,
                is_handling=each.is_handling or each.is_polling,
                is_unique=counts[each.sameness] == 1,
            )
            for number, each in enumerate(self._order)
        ]
        progress = [
            CallProgress(
                latest in (0, x.made[0]),
                x.execution in self._retried,
                x.is_repeated,
                x.is_chosen,
                x.is_rerun,
            )
            for x in self._order
        ]
        return ScriptRetry(calls, progress, is_strict=self._is_strict)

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
        """Like ``take``, for the call with this number. None unless an unfinished job failed."""
        if self._retry is None:
            return None
        given, context = without_context(call.arguments), context_of(call.arguments)
        self._stable.update(name for name, _ in self._values.intersection(context.items()))
        numbers = {
            x: at for at, x in enumerate(self._order) if x.name == call.name and x in self._left
        }
        equal = list(_with_input([x for x in numbers if x.context == context], given, signature))
        if not equal:
            expected = self._retry.expected
            similar = [
                x
                for x in numbers
                if self._may_be_meant(x, context, signature)
                if (expected and numbers[x] == expected.number)
                or self._fresh.issuperset(differing_names(x.context, context))
            ]
            equal = list(_with_input(similar, given, signature))
            self._fresh.update(name for x in equal for name in differing_names(x.context, context))
        new = EarlierCall(-1, ((), call.name, 0), call.arguments, is_handling=is_handling)
        offered = self.doubted and self.doubted.number == number and self.doubted.offered
        answer = RetryAnswer(
            choice, next((at for x, at in numbers.items() if x.begun == offered), None)
        )
        verdict = self._retry.match(new, sorted(numbers[x] for x in equal), stack, answer, declared)
        if isinstance(verdict, Doubt):
            rival = self._order[verdict.rival.number].begun if verdict.rival else None
            return CallMatch(
                question=self._retry.question(new, signature.names, verdict), earlier=rival
            )
        earlier, likeness = verdict
        if earlier is None:
            return CallMatch(is_rerun=self._retry.was_rerun)
        found = self._order[earlier.number]
        match = self._taken([found], context)
        if likeness is Likeness.CHANGED:
            match = evolve(match, finished=None, workflow_id="", other_values=())
        is_unasked = likeness is Likeness.EQUAL and not (declared or self._retry.is_in_step)
        return evolve(
            match,
            earlier=found.begun,
            is_chosen=likeness is Likeness.CHOSEN,
            is_rerun=self._retry.was_rerun,
            is_outdated=is_unasked and earlier.role is CallRole.CLOSING,
        )

    def question_about_end(self) -> str:
        """See ``ScriptRetry.question_about_end``."""
        return self._retry.question_about_end() if self._retry else ""

    def accept_end(self) -> None:
        """Let this execution finish the jobs that it has retried, although calls are left."""
        self.continued.extend({self._jobs[call.execution] for call in self._order})

    def take(self, call: Call, signature: Signature) -> CallMatch:
        """Find the earlier call that this one repeats. Each is found only once."""
        given, context = without_context(call.arguments), context_of(call.arguments)
        self._stable.update(name for name, _ in self._values.intersection(context.items()))
        named = [each for each in self._left if each.name == call.name]
        own = [each for each in named if self._is_own(each)]
        equal = [each for each in own if each.command is None or each.context == context]
        found = self._first(equal, given, signature)
        if not found:
            similar = [each for each in own if self._may_be_meant(each, context, signature)]
            found = self._first(similar, given, signature)
        if not found:
            done = _with_input([each for each in named if each.outcome], given, signature)
            return CallMatch(is_done_elsewhere=any(done))
        return self._taken(found, context)

    def _taken(self, found: list[_EarlierCall], context: Mapping[str, str]) -> CallMatch:
        """Mark these calls as matched, and return the outcome to reuse or the run to continue."""
        for each in found:
            del self._left[each]
            self._used_jobs.add(self._jobs[each.execution])
        continued = tuple(job for job, last in self._last.items() if last in found)
        self.continued.extend(continued)
        if finished := found[0].outcome:
            names = differing_names(found[0].context, context) if found[0].command else ()
            return CallMatch(finished=finished, continued=continued, other_values=names)
        return CallMatch(
            workflow_id=next((each.open_id for each in reversed(found) if each.open_id), ""),
            continued=continued,
            is_polling=any(each.is_polling for each in found),
        )

    def has_advanced(self) -> None:
        """Note that a run of this execution has completed."""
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
    def has_other_jobs(self) -> bool:
        """True if the end of this execution leaves a job unfinished."""
        return any(self._jobs[each.execution] not in self.continued for each in self._left)

    def _is_own(self, call: _EarlierCall) -> bool:
        return call.command in (None, self._command)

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

    def _may_be_meant(
        self, earlier: _EarlierCall, context: Mapping[str, str], signature: Signature
    ) -> bool:
        """True unless the journal shows that the differences between two contexts matter."""
        names = differing_names(earlier.context, context)
        if not names or earlier.command is None or self._stable.intersection(names):
            return False
        key = earlier.execution, earlier.name
        if key not in self._telling:
            calls = [each for each in self._all if (each.execution, each.name) == key]
            is_alike = all(is_same_input(signature, x.arguments, earlier.arguments) for x in calls)
            varying = {x for each in calls for x in differing_names(each.context, earlier.context)}
            self._telling[key] = varying if is_alike else set()
        return not (self._telling[key] and self._telling[key].issubset(names))

    def _replay(self, entries: Iterable[Entry]) -> list[_EarlierCall]:
        # Rebuild the earlier calls and their jobs from the entries of the journal.
        calls: list[_EarlierCall] = []
        numbered: dict[tuple[int, int], _EarlierCall] = {}
        claims: dict[str, _EarlierCall] = {}
        runs: dict[RunId, _EarlierCall] = {}
        reusable: dict[RunId, bool] = {}  # older journals have a run's mark before its outcome
        polling: dict[RunId, bool] = {}
        matches: list[CallMatched] = []
        for entry in entries:
            match entry:
                case CallBegun(execution, number, command, name, arguments):
                    given, context = without_context(arguments), context_of(arguments)
                    calls.append(_EarlierCall(execution, command, name, given, context))
                    numbered[execution, number] = begun = calls[-1]
                    begun.begun = begun.made = execution, number
                    begun.is_handling = entry.is_handling
                    begun.is_rerun = entry.is_rerun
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
                case FinishedCall(name, arguments, workflow_id, ended):
                    if workflow_id not in claims:
                        calls.append(_EarlierCall(0, None, name, arguments, NO_CONTEXT))
                        self._add_execution(0)
                    runs[ended.run_id] = claims.pop(workflow_id, calls[-1])
                    runs[ended.run_id].finished = entry
                    self.undelivered.add(ended.run_id)
                case CallDelivered():
                    self.undelivered.discard(entry.run_id)
                case CallsReusable():
                    reusable |= dict.fromkeys(entry.run_ids, entry.are_reusable)
                case CallsPolling():
                    polling |= dict.fromkeys(entry.run_ids, entry.are_polling)
                case JobContinued(job, execution):
                    self._add_execution(execution)
                    self._jobs.update({x: execution for x in self._jobs if self._jobs[x] == job})
                case JobsFinished(jobs):
                    for execution in [x for x, job in self._jobs.items() if job in jobs]:
                        del self._jobs[execution]
                case _:
                    assert_never(entry)
        for run_id, call in runs.items():
            call.is_reusable = reusable.get(run_id, True)
            call.is_polling = polling.get(run_id, False)
        if self.doubted and self.doubted.execution != self.execution - 1:
            self.doubted = None
        replaced = self._follow_matches(matches, numbered)
        return [each for each in calls if each not in replaced]

    def _follow_matches(
        self, matches: list[CallMatched], numbered: Mapping[tuple[int, int], _EarlierCall]
    ) -> set[_EarlierCall]:
        """Returns the calls that were run again, and so have a later entry."""
        has_run = {execution for execution, _ in numbered}
        has_run |= {each.execution for each in matches if each.is_chosen}
        self._retried.update(each.execution for each in matches if each.execution in has_run)
        replaced = set()
        for each in matches:
            earlier, made = numbered[each.earlier], (each.execution, each.number)
            if made in numbered:
                replaced.add(earlier)
                numbered[made].is_repeated = earlier.has_failed or earlier.is_repeated
            elif each.execution in has_run:
                earlier.made = made
            earlier.is_chosen |= each.is_chosen
        return replaced

    def _add_execution(self, number: int) -> None:
        self._jobs.setdefault(number, number)
        self.execution = max(self.execution, number + 1)


def _with_input(
    calls: list[_EarlierCall], given: bytes, signature: Signature
) -> Iterator[_EarlierCall]:
    """Yield the calls that have the same input, first those with the same bytes."""
    yield from (each for each in calls if each.arguments == given)
    others = islice((each for each in calls if each.arguments != given), _COMPARED_MAX)
    yield from (each for each in others if is_same_input(signature, each.arguments, given))
