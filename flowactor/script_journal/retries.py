"""Applies the rule of retries (``call_matching``) to a script whose earlier calls have failed.

A script has no branches, and this process has the stack of each call. So it knows two things that a
workflow does not: that it has made exactly the earlier calls so far, and whether a call is in the
loop that had all failures. A doubt ends the execution, and the next one reads the decision from the
environment.
"""

import ast
import linecache
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from typing import Final

from attrs import frozen

from flowactor.errors import InvalidInput
from flowactor.machine.commands import Likeness
from flowactor.machine.events import CallDecided, EarlierCall
from flowactor.workflow.engine.call_matching import (
    Doubt,
    Evidence,
    Matching,
    Place,
    shown_values,
    values_of,
)

VARIABLE: Final = "FLOWACTOR_RETRY"
BY_ARGUMENTS: Final = "arguments"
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
class Progress:
    """How an earlier call came to its place in the order.

    Attributes:
        is_latest: the latest execution that made progress has made it.
        is_new: it was run by an execution that followed a failure.
        is_repeated: it was run because an earlier attempt had failed.
        is_chosen: a person has decided to reuse it at this place.
    """

    is_latest: bool
    is_new: bool
    is_repeated: bool
    is_chosen: bool


@frozen
class Answer:
    """The value of the environment variable, and the number of the call that was offered."""

    choice: str = ""
    offered: int | None = None

    def to(self, doubt: Doubt) -> CallDecided | None:
        """None unless it answers this question."""
        reuses = self.choice.startswith("reuse")
        if not self.choice or (reuses and doubt.rival and doubt.rival.number != self.offered):
            return None
        return CallDecided("", reuses, self.choice.endswith("-remaining"), "")


def checked_choice(choice: str) -> str:
    """Raise ``InvalidInput`` unless this is empty or a value of the environment variable."""
    if choice and choice not in _CHOICES:
        raise InvalidInput(
            f"{VARIABLE} is {choice!r:.80}, but it must be one of: {', '.join(_CHOICES)}"
        )
    return choice


class ScriptRetry:
    """Matches the calls of one execution with ``calls``, which are numbered from 0.

    Attributes:
        is_in_step: it has made the earlier calls in their order, and with the same outcomes.
    """

    def __init__(self, calls: Sequence[EarlierCall], progress: Sequence[Progress]) -> None:
        self._calls: Final = calls
        self._progress: Final = progress
        self._matching: Final = Matching(calls)
        self._place: Final = Place()
        self.is_in_step = True
        self._failed_at: Final[set[Stack]] = set()

    @property
    def expected(self) -> EarlierCall | None:
        """The call that comes next, if this execution has so far been like the latest one."""
        call = next(iter(self._matching.left.values()), None)
        return call if call and self.is_in_step and self._progress[call.number].is_latest else None

    def match(
        self, new: EarlierCall, equal: Sequence[int], stack: Stack, answer: Answer
    ) -> tuple[EarlierCall | None, Likeness] | Doubt:
        """The earlier call that ``new`` repeats, if there is one. A call that a person has decided
        to reuse is ``CHOSEN``, even if it is equal.

        Args:
            new: the call.
            equal: the numbers of the remaining earlier calls that have its input and context.
            stack: where it is made.
            answer: set if the previous execution has asked about this call.
        """
        place, matching = self._place, self._matching
        # A repair outside this loop may have added an item to it, and so shifted its positions.
        is_in_loop = bool(self._failed_at) and all(_is_in_loop(stack, x) for x in self._failed_at)
        known = Evidence([self._calls[x] for x in equal], is_in_loop)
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
            elif verdict[0] and verdict[0].is_reused:
                verdict = verdict[0], Likeness.CHOSEN
        self._follow(verdict[0], stack)
        return verdict

    def _next_in_step(
        self, new: EarlierCall, known: Evidence
    ) -> tuple[EarlierCall | None, Likeness] | None:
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
        place, failed = self._place, self._place.failed
        self.is_in_step &= call is not None and call is self.expected
        self._matching.take(place, call)
        if call is None:
            return
        progress = self._progress[call.number]
        if (
            self.is_in_step
            and call.outcome
            and progress.is_new
            and (failed or progress.is_repeated)
        ):
            # That execution may have ended in the middle of this repair.
            place.is_repairing, place.failed = True, call if progress.is_repeated else failed
        if place.failed is call:
            place.made = 0
        if place.failed is call or progress.is_repeated:
            self._failed_at.add(stack)


def question(new: EarlierCall, doubt: Doubt) -> str:
    """What to tell the person who has executed the script."""
    text = (
        f"fa.run needs a decision about {new.key[1]}({shown_values(new)}). It has not run, because"
        f" {doubt.why}. Execute the script again with {VARIABLE}=rerun to run it"
    )
    if doubt.rival is None:
        return text
    return (
        f"{text}, or with {VARIABLE}=reuse to give it the outcome of the earlier call"
        f" {doubt.rival.key[1]}({shown_values(doubt.rival)})"
    )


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
