"""Finds the call of an interrupted execution that a call repeats.

The command line and the input must be the same, and equal calls are matched in order. The context
may hold both a tenant and a request id that is new in each execution. So a call gets an outcome
from another context, and reports the difference, unless the journal shows that the difference
matters. It shows that in two ways:

- A name has had the same value in this execution and in an earlier one, so it is not a fresh id.
- Only their contexts told the calls of a workflow apart, and this call has none of their values.
"""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Final, assert_never

from attrs import define, frozen

from flowactor.codec.payloads.context_envelope import NO_CONTEXT, context_of, without_context
from flowactor.identity import RunId
from flowactor.script_journal.entries import (
    CallBegun,
    CallClaimed,
    CallDelivered,
    CallsPolling,
    CallsReusable,
    Entry,
    FinishedCall,
    JobContinued,
    JobsFinished,
)
from flowactor.workflow import Call, Signature
from flowactor.workflow.starting.same_input import is_same_input

_COMPARED_MAX: Final = 1000
"""How many calls are decoded to find one with the same input, if none has the same bytes."""


@define(eq=False)
class _EarlierCall:
    """A call in the journal.

    Attributes:
        command: None in an older journal, which has no command lines and no contexts.
        finished: its outcome, even if that must not be reused.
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

    @property
    def outcome(self) -> FinishedCall | None:
        return self.finished if self.is_reusable and not self.is_polling else None

    @property
    def open_id(self) -> str:
        return "" if self.finished else self.workflow_id


@frozen(kw_only=True)
class Match:
    """What the journal knows about a call.

    Attributes:
        finished: the outcome that the call gets.
        workflow_id: otherwise, the id of the interrupted run that it continues.
        continued: the jobs whose last call this is.
        other_values: the names in the context that had other values for ``finished``.
        is_polling: the call had finished, but looked like polling.
        is_done_elsewhere: it had finished only with another command line or context.
    """

    finished: FinishedCall | None = None
    workflow_id: str = ""
    continued: tuple[int, ...] = ()
    other_values: tuple[str, ...] = ()
    is_polling: bool = False
    is_done_elsewhere: bool = False


def differing_names(one: Mapping[str, str], other: Mapping[str, str]) -> tuple[str, ...]:
    """The names that have different values in two contexts."""
    return tuple(sorted({name for name, _ in one.items() ^ other.items()}))


class EarlierCalls:
    """The calls of all unfinished jobs, as an execution with this command line sees them.

    Attributes:
        execution: the number of this execution.
        undelivered: the runs whose outcome the node would still hand out.
        continued: the jobs that this execution continues.
    """

    def __init__(self, entries: Iterable[Entry], command: bytes) -> None:
        self.execution = 1
        self.undelivered: Final[set[RunId]] = set()
        self.continued: Final[list[int]] = []
        self._command: Final = command
        self._jobs: Final[dict[int, int]] = {}  # by execution; finished jobs are left out
        calls = [each for each in self._replay(entries) if each.execution in self._jobs]
        self._all: Final = calls
        self._left: Final = dict.fromkeys(calls)
        self._last: Final = {self._jobs[each.execution]: each for each in calls}
        self._used_jobs: Final[set[int]] = set()
        self._values: Final = {
            x for each in calls if self._is_own(each) for x in each.context.items()
        }
        self._stable: Final[set[str]] = set()
        self._telling: Final[dict[tuple[int, str], set[str]]] = {}

    def take(self, call: Call, signature: Signature) -> Match:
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
            return Match(is_done_elsewhere=any(done))
        for each in found:
            del self._left[each]
            self._used_jobs.add(self._jobs[each.execution])
        continued = tuple(job for job, last in self._last.items() if last in found)
        self.continued.extend(continued)
        if finished := found[0].outcome:
            names = differing_names(found[0].context, context) if found[0].command else ()
            return Match(finished=finished, continued=continued, other_values=names)
        return Match(
            workflow_id=next((each.open_id for each in reversed(found) if each.open_id), ""),
            continued=continued,
            is_polling=any(each.is_polling for each in found),
        )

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
        calls: list[_EarlierCall] = []
        numbered: dict[tuple[int, int], _EarlierCall] = {}
        claims: dict[str, _EarlierCall] = {}
        runs: dict[RunId, _EarlierCall] = {}
        reusable: dict[RunId, bool] = {}  # older journals have a run's mark before its outcome
        polling: dict[RunId, bool] = {}
        for entry in entries:
            match entry:
                case CallBegun(execution, number, command, name, arguments):
                    given, context = without_context(arguments), context_of(arguments)
                    calls.append(_EarlierCall(execution, command, name, given, context))
                    numbered[execution, number] = calls[-1]
                    self._add_execution(execution)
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
        return calls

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
