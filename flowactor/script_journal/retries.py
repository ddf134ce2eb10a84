"""Decides which stored outcomes a script can reuse when it is run again after a failed call.

This module uses ``Matching``, which implements the same rule for the retry of a workflow.

A script has no branches, and this process has the stack of each call. So it knows two things that a
workflow does not: that it has made exactly the earlier calls so far, and whether a call is in the
loop that had all failures. A doubt ends the execution, and the next one reads the decision from the
environment.

For example, the first execution pays Ann, fails to pay Bob, pays Cid and raises the error. The
second is *in step* with it while it makes the same calls with the same outcomes, so Ann's call gets
its stored outcome without further checks. Once Bob's payment has succeeded, the script may take
another path, and ``Matching`` judges each call.

**The state that this file shares with** ``Matching``. ``Matching.take`` maintains these fields, and
``_follow`` corrects them for repairs that a previous retry has begun:

- ``_cursor.failed`` is the call with which the current repair began, or None. In a script,
  ``_cursor.is_repairing`` is true exactly when it is set, so change both together. During a repair,
  a call that names the failed call's item may run as new work.
- ``_matching.repeated`` lists the failed calls that were tried again. Their workflows count as used
  when ``left_out`` looks for finished work that is missing.

**What a change must preserve.** A wrong match silently skips or repeats work, so prefer a doubt.
``match`` must call ``note_call`` and ``take`` once for each verdict, and neither for a doubt.
``take`` removes the matched call, so no outcome is reused twice. See
``tests/processes/test_script_journal.py``.
"""

import ast
import linecache
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.errors import InvalidInput
from flowactor.machine.commands import Likeness
from flowactor.machine.events import CallDecided, CallRole, EarlierCall
from flowactor.workflow.engine.retries.call_matching import (
    AfterRepair,
    Doubt,
    Evidence,
    Matching,
    TaskCursor,
)
from flowactor.workflow.engine.retries.call_roles import MadeCall, roles_of
from flowactor.workflow.engine.retries.item_values import values_of, values_of_payload
from flowactor.workflow.engine.retries.retry_questions import explanation, shown_call, shown_calls

VARIABLE: Final = "FLOWACTOR_RETRY"
BY_ARGUMENTS: Final = "arguments"
"""The choice that bypasses this module: equal calls are matched in order, without questions."""
STRICT: Final = "strict"
"""May be given beside a choice. It has no effect, because every retry is strict."""
_CHOICES: Final = ("reuse", "rerun", "reuse-remaining", "rerun-remaining", BY_ARGUMENTS)
_LOOPS: Final = (
    ast.For,
    ast.AsyncFor,
    ast.While,
    ast.ListComp,
    ast.SetComp,
    ast.DictComp,
    ast.GeneratorExp,
)

Stack = tuple[tuple[str, int], ...]
"""The file and the line of each frame, outermost first."""

_Verdict = tuple[EarlierCall | None, Likeness]
"""The earlier call that a new call has matched, and what follows from the match:

- ``(None, any likeness)``: the call is new work, and runs.
- ``(call, EQUAL)``: it gets the outcome of the earlier call, or repeats it if there is no outcome.
- ``(call, CHOSEN)``: it takes over the work of the earlier call, because the user has decided so.
- ``(call, CHANGED)``: it runs from scratch in place of the earlier call.
"""


@frozen
class CallProgress:
    """What previous retries did with an earlier call.

    Suppose that a retry has reused Ann's payment, paid Bob at the second attempt and mailed him,
    and was then killed. All three calls have ``is_latest``. Both of Bob's calls have ``is_new``,
    but only his payment has ``is_repeated``. None has ``is_chosen`` or ``is_rerun``, which record
    a decision to reuse or to rerun.

    Attributes:
        is_latest: the latest execution that made progress has made it.
        is_new: it was run by an execution that followed a failure.
        is_repeated: it was run because an earlier attempt had failed.
        is_chosen: a person has decided to reuse it for this call.
        is_rerun: it was run although it may have stood for a finished call.
    """

    is_latest: bool
    is_new: bool
    is_repeated: bool
    is_chosen: bool
    is_rerun: bool


@frozen
class RetryAnswer:
    """The value of the environment variable, and the number of the call that was offered."""

    choice: str = ""
    offered: int | None = None

    def to(self, doubt: Doubt) -> CallDecided | None:
        """Return the user's decision about this doubt, or None if there is none.

        A choice to reuse does not apply to a rival other than the call that was offered.
        """
        reuses = self.choice.startswith("reuse")
        if not self.choice:
            return None
        if reuses and doubt.rival and doubt.rival.number != self.offered:
            return None
        is_for_remaining = self.choice.endswith("-remaining")
        # A script needs neither ``call`` nor ``run_id``: ``Matching`` does not read them.
        return CallDecided(call="", reuses=reuses, is_for_remaining=is_for_remaining, run_id="")


def parse_variable(value: str) -> str:
    """The choice in a value such as ``strict,rerun``.

    Raises:
        InvalidInput: the environment variable cannot have this value.
    """
    words = value.split(",")
    choice = ",".join(word for word in words if word != STRICT)
    if choice and choice not in _CHOICES:
        raise InvalidInput(
            f"{VARIABLE} is {value!r:.80}, but it must be one of: {', '.join(_CHOICES)}, {STRICT}"
        )
    return choice


class ScriptRetry:
    """Matches the calls of one execution with ``calls``, which are numbered from 0.

    Attributes:
        is_in_step: this execution has made the earlier calls in their order, and with the same
            outcomes. ``JournaledCalls`` clears the flag when a run completes. It is never set
            again.
        was_rerun: the call that ``match`` has decided last runs, or once ran, because the user
            chose ``rerun`` or its step declares ``after_repair="rerun"``.
    """

    def __init__(self, calls: Sequence[EarlierCall], progress: Sequence[CallProgress]) -> None:
        calls = _with_roles(calls, progress)
        # Both sequences are indexed by the number of a call.
        self._calls: Final = calls
        self._progress: Final = progress
        self._matching: Final = Matching(calls)  # its ``left`` has the calls not matched yet
        self._cursor: Final = TaskCursor()  # how far the script has got among the earlier calls
        self.is_in_step = True
        self.was_rerun = False
        # Where this execution has made the calls that had failed before.
        self._failed_at: Final[set[Stack]] = set()

    @property
    def expected(self) -> EarlierCall | None:
        """The call that comes next, if this execution has so far been like the latest one."""
        call = next(iter(self._matching.left.values()), None)
        if call is None or not self.is_in_step:
            return None
        return call if self._progress[call.number].is_latest else None

    def match(
        self,
        new: EarlierCall,
        equal: Sequence[int],
        stack: Stack,
        answer: RetryAnswer,
        declared: AfterRepair | None,
    ) -> _Verdict | Doubt:
        """Decide which earlier call ``new`` repeats, if any, and advance past the call.

        If the user has to decide, return the doubt and do not advance.

        Args:
            new: the call.
            equal: the numbers of the remaining earlier calls that have its input and context.
            stack: where it is made.
            answer: set if the previous execution has asked about this call.
            declared: the ``after_repair`` option, if the call runs a single step.
        """
        # A repair outside this loop may have added an item to it, and so shifted its positions.
        is_in_loop = bool(self._failed_at) and all(_is_in_loop(stack, x) for x in self._failed_at)
        evidence = Evidence(
            [self._calls[number] for number in equal], is_in_loop, declared=declared
        )
        verdict = self._decide(new, evidence, answer)
        if isinstance(verdict, Doubt):
            return verdict

        earlier, likeness = verdict
        if earlier is None:
            self.was_rerun = self._is_rerun_requested(new, answer, declared)
        else:
            self.was_rerun = self._progress[earlier.number].is_rerun
        chosen = earlier if likeness is Likeness.CHOSEN else None
        self._matching.note_call(self._cursor, new, chosen, is_rerun=self.was_rerun)
        self._follow(earlier, stack)
        return verdict

    def _decide(self, new: EarlierCall, known: Evidence, answer: RetryAnswer) -> _Verdict | Doubt:
        """Try the two shortcuts that only scripts have, and then the rule for workflows."""
        verdict = self._next_in_step(new, known)
        if verdict is not None:
            return verdict
        if self._is_unrelated_work(new, known):
            return None, Likeness.EQUAL

        judged = self._matching.judge(self._cursor, new, known)
        if judged is None and answer.offered is not None:
            # The call looks new now, but the previous execution has asked about it. A change of the
            # journal since then does not answer that question.
            judged = Doubt("it may stand for a finished call", self._calls[answer.offered])
        if isinstance(judged, Doubt):
            return self._resolve(new, known, judged, answer)
        likeness = Likeness.EQUAL if judged in known.equal else Likeness.CHANGED
        return judged, likeness

    def _is_unrelated_work(self, new: EarlierCall, known: Evidence) -> bool:
        """True if no call has matched so far, and this call is unlike the earlier calls too.

        The script may be processing other data this time, which should not raise questions.
        """
        has_matched_a_call = len(self._matching.left) != len(self._calls)
        if has_matched_a_call or known.equal:
            return False
        return not self._resembles(new)

    def _resolve(
        self, new: EarlierCall, known: Evidence, doubt: Doubt, answer: RetryAnswer
    ) -> _Verdict | Doubt:
        """Apply the user's decision or the step's declaration. Return the doubt if it remains."""
        verdict = self._matching.resolve(self._cursor, new, known, doubt, answer.to(doubt))
        if verdict is None:
            return doubt
        earlier, likeness = verdict
        if earlier is not None and earlier.is_reused and likeness is not Likeness.CHANGED:
            # Even an equal call counts as chosen, so that the journal records the decision.
            return earlier, Likeness.CHOSEN
        return verdict

    def _is_rerun_requested(
        self, new: EarlierCall, answer: RetryAnswer, declared: AfterRepair | None
    ) -> bool:
        """True if an answer, a declaration or an earlier ``rerun-remaining`` says to rerun."""
        if answer.choice.startswith("rerun") or declared == "rerun":
            return True
        standing_decision = self._matching.for_remaining.get(new.kind)
        return standing_decision is not None and not standing_decision.reuses

    def question(self, new: EarlierCall, parameters: Sequence[str], doubt: Doubt) -> str:
        """What to tell the person who has executed the script."""
        text = (
            f"fa.run needs a decision about {shown_call(new)}. It has not run, because"
            f" {doubt.why}. Execute the script again with {VARIABLE}=rerun to run it"
        )
        if doubt.rival is not None:
            text += (
                f", or with {VARIABLE}=reuse to give it the outcome of the earlier call"
                f" {shown_call(doubt.rival)}"
            )
        lines = explanation(new, doubt, self._matching, self._cursor, parameters)
        return "\n".join((f"{text}.", *lines))

    def reactions(self) -> Iterator[int]:
        """The numbers of the closing calls whose values all come from one earlier call of another
        workflow. A script can note an error in its ``except`` block, and refund later.
        """
        closing = [call for call in self._calls if call.role is CallRole.CLOSING]
        if not closing:
            return
        given = [
            values_of(call).union(values_of_payload(call.outcome.result) if call.outcome else ())
            for call in self._calls
        ]
        for call in closing:
            values = values_of(call)
            sources = (each for each in self._calls[: call.number] if each.kind != call.kind)
            if values and any(values <= given[each.number] for each in sources):
                yield call.number

    def question_about_end(self) -> str:
        """Empty unless the script has repeated a failed call, and then left out finished work.

        A script that has also skipped its very first call selects its own remaining work, for
        example from a database. It is meant to leave out the finished items.
        """
        left_out = self._matching.left_out()
        has_skipped_first_call = 0 in self._matching.left
        if not left_out or not self._failed_at or has_skipped_first_call:
            return ""
        return (
            "fa.run needs a decision about the end of the script. An earlier execution had finished"
            f" {shown_calls(left_out)}, which this one has left out. If that work should not have"
            f" happened, undo it. Then execute the script again with {VARIABLE}=reuse."
        )

    def _next_in_step(self, new: EarlierCall, known: Evidence) -> _Verdict | None:
        """Match the expected call, if ``new`` equals it or the user once chose to reuse it here."""
        if (call := self.expected) is None:
            return None
        if call in known.equal:
            return call, Likeness.EQUAL
        is_chosen = self._progress[call.number].is_chosen and call.kind == new.kind
        return (call, Likeness.CHOSEN) if is_chosen else None

    def _resembles(self, new: EarlierCall) -> bool:
        """True if the call seems to be about the same item as the first call of its workflow.

        After ``pay("ann", "EUR")`` and ``pay("bob", "EUR")``, any payment to Ann does. The currency
        does not count, because all earlier calls have it.
        """
        if not (calls := self._matching.of_kind(new.kind)):
            return False
        first, *others = map(values_of, calls)
        common = first.intersection(*others) if others else frozenset()
        return not (first - common).isdisjoint(values_of(new))

    def _follow(self, call: EarlierCall | None, stack: Stack) -> None:
        """Advance past a call that matched ``call``, or that was new if ``call`` is None."""
        cursor = self._cursor
        # ``take`` changes both ``cursor.failed`` and ``expected``, so read them first.
        failed_before = cursor.failed
        if call is None or call is not self.expected:
            self.is_in_step = False
        self._matching.take(cursor, call)
        if call is None:
            return
        progress = self._progress[call.number]
        if call.outcome:
            self._restore_earlier_repair(call, progress, failed_before)
        if cursor.failed is call or progress.is_repeated:
            self._failed_at.add(stack)

    def _restore_earlier_repair(
        self, call: EarlierCall, progress: CallProgress, failed_before: EarlierCall | None
    ) -> None:
        """Keep a repair open if this completed call was part of it in a previous retry.

        ``Matching.take`` ends a repair at a completed call. But the previous retry may have paid
        Bob and been killed before it mailed him, so the rest of that repair may still be to come.
        ``failed_before`` is the call whose repair was in progress before this call.
        """
        if progress.is_repeated:
            self._matching.repeated.append(call)
        if not (self.is_in_step and progress.is_new):
            return
        repaired = call if progress.is_repeated else failed_before
        if repaired is not None:
            self._cursor.is_repairing = True
            self._cursor.failed = repaired


def _with_roles(
    calls: Sequence[EarlierCall], progress: Sequence[CallProgress]
) -> list[EarlierCall]:
    """Return the calls with their roles (see ``call_roles``). A role says whether a call after an
    error was another item's work, or a closing call.

    A call that an earlier execution has repaired still counts as failed, because that execution may
    have ended before it reached the closing calls.
    """
    history = []
    for call in calls:
        # A call with neither an outcome nor a run to continue must run again, as if it had failed.
        has_failed = not call.is_reused or progress[call.number].is_repeated
        # A script waits for each call, so an error arrives before the next call is made.
        failed_at = call.number + 1 if has_failed else None
        history.append(MadeCall(call, line="", made_at=call.number, failed_at=failed_at))
    return [
        evolve(call, role=role, needs_decision=role is CallRole.CLOSING)
        for call, role in zip(calls, roles_of(history), strict=True)
    ]


def _is_in_loop(stack: Stack, failed: Stack) -> bool:
    """True if a call is made inside the innermost loop around the failed call."""
    for depth in reversed(range(len(failed))):
        file, line = failed[depth]
        enclosing_loops = [lines for lines in _loops_in(file) if line in lines]
        if not enclosing_loops:
            continue  # the loop may be in the caller of this frame
        is_same_caller = stack[:depth] == failed[:depth] and len(stack) > depth
        if not is_same_caller:
            return False
        innermost_loop = min(enclosing_loops, key=len)
        call_file, call_line = stack[depth]
        return call_file == file and call_line in innermost_loop
    return False


@cache
def _loops_in(file: str) -> list[range]:
    """The lines of each loop. There are none if the source cannot be read."""
    with suppress(SyntaxError, ValueError):
        nodes = ast.walk(ast.parse("".join(linecache.getlines(file))))
        return [range(x.lineno, (x.end_lineno or 0) + 1) for x in nodes if isinstance(x, _LOOPS)]
    return []
