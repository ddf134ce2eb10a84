"""Decides which stored outcomes a script can reuse when it is run again after a failed call.

It uses the same rule as the retry of a workflow, so read ``call_matching`` first. A *repair* is the
work that follows from a failed call that now succeeds. A *doubt* means that the rule cannot tell
whether a call is new work or repeats a finished call, which is the doubt's *rival*.

A script has no branches, and this process has the stack of each call. So it knows two things that a
workflow does not: that it has made exactly the earlier calls so far, and whether a call is in the
loop that had all failures. A doubt ends the execution, and the next one reads the decision from the
environment.

An *execution* is one start of the script. For example, the first execution pays Ann, fails to pay
Bob, pays Cid and raises the error. The second is *in step* with it while it makes the same calls
with the same outcomes, so Ann's call gets its stored outcome without further checks. Once Bob's
payment has succeeded, the script may take another path, and ``Matching`` judges each call.
"""

import ast
import linecache
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from typing import Final

from attrs import evolve, frozen

from flowactor.errors import InvalidInput
from flowactor.machine.commands import Likeness
from flowactor.machine.events import CallDecided, CallRole, EarlierCall
from flowactor.workflow.engine.call_matching import (
    AfterRepair,
    Doubt,
    Evidence,
    Matching,
    TaskCursor,
)
from flowactor.workflow.engine.call_roles import MadeCall, roles_of
from flowactor.workflow.engine.item_values import values_of
from flowactor.workflow.engine.retry_questions import explanation, shown_call, shown_calls

VARIABLE: Final = "FLOWACTOR_RETRY"
BY_ARGUMENTS: Final = "arguments"
STRICT: Final = "strict"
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


@frozen
class CallProgress:
    """How an earlier call came to its place in the order.

    Attributes:
        is_latest: the latest execution that made progress has made it.
        is_new: it was run by an execution that followed a failure.
        is_repeated: it was run because an earlier attempt had failed.
        is_chosen: a person has decided to reuse it at this place.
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
        if not self.choice or (reuses and doubt.rival and doubt.rival.number != self.offered):
            return None
        return CallDecided("", reuses, self.choice.endswith("-remaining"), "")


def parse_variable(value: str) -> tuple[str, bool]:
    """The choice in a value such as ``strict,rerun``, and whether to ask about closing calls.

    Raises:
        InvalidInput: the environment variable cannot have this value.
    """
    words = value.split(",")
    choice = ",".join(word for word in words if word != STRICT)
    if choice and choice not in _CHOICES:
        raise InvalidInput(
            f"{VARIABLE} is {value!r:.80}, but it must be one of: {', '.join(_CHOICES)}, {STRICT}"
        )
    return choice, STRICT in words


class ScriptRetry:
    """Matches the calls of one execution with ``calls``, which are numbered from 0.

    Attributes:
        is_in_step: it has made the earlier calls in their order, and with the same outcomes.
        was_rerun: the latest call runs, or once ran, because of a decision or a declaration.
    """

    def __init__(
        self, calls: Sequence[EarlierCall], progress: Sequence[CallProgress], *, is_strict: bool
    ) -> None:
        calls = _with_roles(calls, progress, is_strict=is_strict)
        self._setting: Final = f"{VARIABLE}={STRICT}," if is_strict else f"{VARIABLE}="
        self._calls: Final = calls
        self._progress: Final = progress
        self._matching: Final = Matching(calls)
        self._place: Final = TaskCursor()
        self.is_in_step = True
        self.was_rerun = False
        self._failed_at: Final[set[Stack]] = set()

    @property
    def expected(self) -> EarlierCall | None:
        """The call that comes next, if this execution has so far been like the latest one."""
        call = next(iter(self._matching.left.values()), None)
        return call if call and self.is_in_step and self._progress[call.number].is_latest else None

    def match(
        self,
        new: EarlierCall,
        equal: Sequence[int],
        stack: Stack,
        answer: RetryAnswer,
        declared: AfterRepair | None,
    ) -> tuple[EarlierCall | None, Likeness] | Doubt:
        """The earlier call that ``new`` repeats, if there is one. A call that a person has decided
        to reuse is ``CHOSEN``, even if it is equal.

        Args:
            new: the call.
            equal: the numbers of the remaining earlier calls that have its input and context.
            stack: where it is made.
            answer: set if the previous execution has asked about this call.
            declared: the ``after_repair`` option, if the call runs a single step.
        """
        place = self._place
        matching = self._matching
        # A repair outside this loop may have added an item to it, and so shifted its positions.
        is_in_loop = bool(self._failed_at) and all(_is_in_loop(stack, x) for x in self._failed_at)
        known = Evidence([self._calls[x] for x in equal], is_in_loop, declared=declared)
        verdict = self._next_in_step(new, known)
        if (
            not verdict
            and len(matching.left) == len(self._calls)
            and not equal
            and not self._resembles(new)
        ):
            verdict = None, Likeness.EQUAL  # so far, this is another job
        if not verdict:
            judged = matching.judge(place, new, known)
            if judged is None and answer.offered is not None:
                # The journal has changed since the question, but that does not answer it.
                judged = Doubt("it may stand for a finished call", self._calls[answer.offered])
            if not isinstance(judged, Doubt):
                verdict = judged, Likeness.EQUAL if judged in known.equal else Likeness.CHANGED
            elif not (verdict := matching.resolve(place, new, known, judged, answer.to(judged))):
                return judged
            elif verdict[0] and verdict[0].is_reused and verdict[1] is not Likeness.CHANGED:
                verdict = verdict[0], Likeness.CHOSEN
        found, likeness = verdict
        if found is None:
            standing = matching.for_remaining.get(new.kind)
            is_chosen = answer.choice.startswith("rerun") or bool(standing and not standing.reuses)
            self.was_rerun = is_chosen or declared == "rerun"
        else:
            self.was_rerun = self._progress[found.number].is_rerun
        chosen = found if likeness is Likeness.CHOSEN else None
        matching.note_call(place, new, chosen, is_rerun=self.was_rerun)
        self._follow(found, stack)
        return verdict

    def question(self, new: EarlierCall, parameters: Sequence[str], doubt: Doubt) -> str:
        """What to tell the person who has executed the script."""
        text = (
            f"fa.run needs a decision about {shown_call(new)}. It has not run, because"
            f" {doubt.why}. Execute the script again with {self._setting}rerun to run it"
        )
        if doubt.rival is not None:
            text += (
                f", or with {self._setting}reuse to give it the outcome of the earlier call"
                f" {shown_call(doubt.rival)}"
            )
        lines = explanation(new, doubt, self._matching, self._place, parameters)
        return "\n".join((f"{text}.", *lines))

    def question_about_end(self) -> str:
        """Empty unless the script has repeated a failed call, and then left out finished work.

        A script that has also skipped its very first call selects its own remaining work, for
        example from a database. It is meant to leave out the finished items.
        """
        left_out = self._matching.left_out()
        if not left_out or not self._failed_at or 0 in self._matching.left:
            return ""
        return (
            "fa.run needs a decision about the end of the script. An earlier execution had finished"
            f" {shown_calls(left_out)}, which this one has left out. If that work should not have"
            f" happened, undo it. Then execute the script again with {self._setting}reuse."
        )

    def _next_in_step(
        self, new: EarlierCall, known: Evidence
    ) -> tuple[EarlierCall | None, Likeness] | None:
        """Match the expected call, if ``new`` equals it or the user once chose to reuse it here."""
        if (call := self.expected) is None:
            return None
        if call in known.equal:
            return call, Likeness.EQUAL
        is_chosen = self._progress[call.number].is_chosen and call.kind == new.kind
        return (call, Likeness.CHOSEN) if is_chosen else None

    def _resembles(self, new: EarlierCall) -> bool:
        """True if the call has a value that sets the first call of its workflow apart."""
        if not (calls := self._matching.of_kind(new.kind)):
            return False
        first, *others = map(values_of, calls)
        common = first.intersection(*others) if others else frozenset()
        return not (first - common).isdisjoint(values_of(new))

    def _follow(self, call: EarlierCall | None, stack: Stack) -> None:
        """Advance past a call that matched ``call``, or that was new if ``call`` is None."""
        place = self._place
        failed = place.failed
        self.is_in_step &= call is not None and call is self.expected
        self._matching.take(place, call)
        if call is None:
            return
        progress = self._progress[call.number]
        if progress.is_repeated and call.outcome:
            self._matching.repeated.append(call)
        if (
            self.is_in_step
            and call.outcome
            and progress.is_new
            and (failed or progress.is_repeated)
        ):
            # That execution may have ended in the middle of this repair.
            place.is_repairing = True
            place.failed = call if progress.is_repeated else failed
        if place.failed is call:
            place.made = 0
        if place.failed is call or progress.is_repeated:
            self._failed_at.add(stack)


def _with_roles(
    calls: Sequence[EarlierCall], progress: Sequence[CallProgress], *, is_strict: bool
) -> list[EarlierCall]:
    """Return the calls with their roles (see ``call_roles``).

    A call that an earlier execution has repaired still counts as failed, because that execution may
    have ended before it reached the closing calls.
    """
    history = []
    for call in calls:
        has_failed = not call.is_reused or progress[call.number].is_repeated
        history.append(MadeCall(call, "", call.number, call.number + 1 if has_failed else None))
    return [
        evolve(call, role=role, needs_decision=is_strict and role is CallRole.CLOSING)
        for call, role in zip(calls, roles_of(history), strict=True)
    ]


def _is_in_loop(stack: Stack, failed: Stack) -> bool:
    """True if a call is made inside the innermost loop around the failed call."""
    for depth in reversed(range(len(failed))):
        file, line = failed[depth]
        if loop := min((x for x in _loops_in(file) if line in x), key=len, default=None):
            is_same_caller = stack[:depth] == failed[:depth] and len(stack) > depth
            return is_same_caller and stack[depth][0] == file and stack[depth][1] in loop
    return False


@cache
def _loops_in(file: str) -> list[range]:
    """The lines of each loop. There are none if the source cannot be read."""
    with suppress(SyntaxError, ValueError):
        nodes = ast.walk(ast.parse("".join(linecache.getlines(file))))
        return [range(x.lineno, (x.end_lineno or 0) + 1) for x in nodes if isinstance(x, _LOOPS)]
    return []
