"""Compares a trial that had a fault with the trials that had none, and words the report."""

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from fnmatch import fnmatchcase
from functools import partial
from typing import Final

from attrs import evolve, frozen

from flowactor.simulation.real_steps import states
from flowactor.testing.crashes.advice import STEP, Advice, ignore
from flowactor.testing.crashes.effects import Uncertain
from flowactor.testing.crashes.observers.files import GeneratedFiles, is_leftover
from flowactor.testing.crashes.trial import Point, Sent, Site, Trial

SYMPTOMS_SHOWN_MAX: Final = 4
_FIX_OF_WAITING: Final = (
    "let the workflow continue when the step raises fa.StepOutcomeUnknown, or limit its wait"
)
_COUNTS_WORK: Final = re.compile(
    r"(?i)caplog|capsys|capfd|assert_?(no_?)?logs|\.(output|records|stdout)\b|num_?queries"
    r"|queries executed|Expected to perform|no logs of level"
)
"""Assertions about logs and the number of queries, which every retry changes."""

_Describe = Callable[[states.State, states.State], str]


@frozen
class Symptom:
    """One way in which a trial has gone wrong.

    Attributes:
        subject: equal for the same fault.
        text, fixes: for the report.
        is_doubtful: only a value differs, which may also come from a clock or from chance.
        is_surplus: a message was repeated, which is a fault however the test went on.
    """

    subject: str
    text: str
    fixes: tuple[str, ...] = ()
    is_doubtful: bool = False
    is_surplus: bool = False


class NotRepeatableError(Exception):
    """Two trials without faults differ, so a difference after a fault would prove nothing."""


class Judge:
    """Knows the outcome without faults.

    Args:
        first: the trial that the user would have run anyway.
        ignored: patterns for ``table.column``.

    Attributes:
        notes: what is left out of the comparison.
        uncertain: notes about calls of stand-ins, which are the same for every test.
    """

    def __init__(self, first: Trial, ignored: Collection[str]) -> None:
        self.notes: Final[list[str]] = []
        self.uncertain: Final[dict[str, None]] = {}
        self._first: Final = first
        self._is_harmless: Final = first.is_harmless
        self._previous = first.state
        self._files: Final = GeneratedFiles()
        self._has_learned = False
        self._unsteady: Final[set[str]] = set()
        self._uncounted: Final[set[str]] = set()
        self._growing: dict[str, int] = {}
        self._ignored = frozenset(
            (table, column)
            for table, column in states.columns_of(first.state) | states.columns_of(first.contents)
            if any(fnmatchcase(f"{table}.{column}", each) for each in ignored)
        )

    def learn(self, second: Trial) -> None:
        """Find out from another trial without faults what is generated or left over.

        Raises:
            NotRepeatableError: the trials differ in more than that.
        """
        first = self._first
        if second.error:
            raise NotRepeatableError(f"it fails when it runs again: {second.error}")
        if differing := first.steps.keys() ^ second.steps.keys():
            raise NotRepeatableError(f"only one of two runs calls the step `{min(differing)}`")
        before, after = _counts(first), _counts(second)
        for what in sorted(before.keys() | after.keys()):
            if before[what] == after[what] or self._is_harmless(what):
                continue
            if not isinstance(_first_sent(what, first, second).effect, Uncertain):
                raise NotRepeatableError(
                    f"{_sent(what, before[what])}, and then {_times(after[what])}"
                )
            self._uncounted.add(what)
        self._learn_stores(second.state)
        self._ignored = self._ignored.union(
            *states.varying_columns(first.contents, second.contents)
        )
        self._unsteady.update(
            what
            for what in first.contents
            if states.describe_missing(first.contents, second.contents, what, self._ignored)
        )

    def _learn_stores(self, state: states.State) -> None:
        self._files.learn_names(self._first.state, state)
        one, other = self._files.masked(self._first.state), self._files.masked(state)
        for name in () if self._has_learned else one.keys() | other.keys():
            if (growth := states.size_of(other, name) - states.size_of(one, name)) > 0:
                self._growing[name] = growth
                self.notes.append(f"{name} is not reset, so only its number of rows was compared")
        self._files.learn_lines(self._comparable(self._first.state), self._comparable(state))
        one, other = self._comparable(self._first.state), self._comparable(state)
        generated, measured = states.varying_columns(one, other)
        for table, column in sorted(measured - self._ignored):
            self.notes.append(f"{table}.{column} differs without any crash, so it was not compared")
        self._ignored |= generated | measured
        if difference := states.describe_difference(one, other, self._ignored):
            raise NotRepeatableError(f"a second run leaves other data: {difference}")
        self._previous, self._has_learned = state, True

    def symptoms(self, trial: Trial) -> list[Symptom]:
        """The symptoms that a fault has left, the most direct damage first. Call this once for each
        trial, in order.
        """
        found = [*self._messages(trial), *self._growth(trial), *self.differences(trial)]
        self._previous = trial.state
        if any(site.is_at_most_once for site in trial.struck.values()):
            # It may have had its effect or not, and its workflow gets an error.
            is_waiting = trial.stuck.startswith("a run")
            return [Symptom("stuck", trial.stuck, (_FIX_OF_WAITING,))] if is_waiting else []
        advice, surplus = _advice(trial), [each for each in found if each.is_surplus]
        outcome = self._other_outcome(trial)
        stuck = trial.stuck or (outcome if advice is STEP and "` then raises" in outcome else "")
        if stuck:  # whatever is missing is only a consequence
            return [*surplus, Symptom("stuck", stuck, advice.for_failure())]
        counts_work = not trial.is_on_node and _COUNTS_WORK.search(trial.statement + trial.error)
        if trial.error and ((outcome and advice is not STEP) or counts_work):
            # Nobody may ever see a task's result. The test may have stopped before other calls.
            found = found if trial.outcomes.keys() >= self._first.outcomes.keys() else surplus
            if not found:
                reason = "it counts logs or queries" if counts_work else outcome
                reason = re.sub("` then returns .*", "` then returns another value", reason)
                self.notes.append(f"after a crash, the test stops early, because {reason}")
        elif trial.error:
            fixes = () if found else (advice.for_result(),)
            found.append(Symptom("" if found else "test", f"the test failed: {trial.error}", fixes))
        return self._by_cause(trial, found)

    def _other_outcome(self, trial: Trial) -> str:
        """Describe how the retry of a direct call has ended, if that is not as usual."""
        for point in trial.struck:
            call = point.place._replace(attempt=0)
            usual, found = self._first.outcomes.get(call, ""), trial.outcomes.get(call, "")
            is_same_error = usual.startswith("raises") and found.startswith(usual.partition(":")[0])
            if found and found != usual and not is_same_error:
                return f"{_advice(trial).noun} `{call.step}` then {found}"
        return ""

    def differences(self, trial: Trial) -> list[Symptom]:
        """The symptoms in stores and in the contents of messages. Ask for them again
        after more has been learned.
        """
        return self._by_cause(trial, [*self._stores(trial), *self._contents(trial)])

    def _by_cause(self, trial: Trial, symptoms: list[Symptom]) -> list[Symptom]:
        """Put the crashed step's own messages and stores first. Only their fixes fit."""
        steps = {point.place.step for point in trial.struck}
        touched = trial.touched | self._first.touched
        subjects = {self._files.name_of(subject) for step, subject in touched if step in steps}
        own = [each for each in symptoms if each.subject in subjects]
        others = [each for each in symptoms if each.subject not in subjects]
        return [*own, *(evolve(each, fixes=()) for each in others)] if own else others

    def _describe(
        self, describe: _Describe, trial: Trial, name: str, *compared: states.State
    ) -> str:
        """Like ``describe``, but a repeated insert may use up numbers that other values contain."""
        usual = self._first.sequences
        skipped = {x: span for x, span in trial.sequences.items() if span != usual.get(x, span)}
        text = describe(*compared)
        if (
            text
            and skipped
            and not describe(*(states.without_serials(x, skipped) for x in compared))
        ):
            self.notes.append(
                f"{name} differs after a crash only in numbers that a sequence may have skipped"
            )
            return ""
        return text

    def _comparable(self, state: states.State) -> states.State:
        masked = self._files.masked(state)
        return {name: rows for name, rows in masked.items() if name not in self._growing}

    def _messages(self, trial: Trial) -> Iterator[Symptom]:
        expected, found = _counts(self._first), _counts(trial)
        advice = _advice(trial)
        for what in sorted((expected.keys() | found.keys()) - self._uncounted):
            is_lost = found[what] < expected[what]
            if not is_lost and (found[what] == expected[what] or self._is_harmless(what)):
                continue
            sent = _first_sent(what, trial, self._first)
            line, effect = sent.line.partition(", called")[0], sent.effect
            if isinstance(effect, Uncertain) and not (is_lost and effect.is_write):
                self.uncertain[
                    f"{line}: after a crash, {what} is {'skipped' if is_lost else 'repeated'}, and"
                    " its name does not tell whether that does harm"
                ] = None
                continue
            text = f"{line}: {_sent(what, found[what])} instead of {expected[what]}"
            fixes = advice.for_loss(_cause(trial)) if is_lost else advice.for_repetition(effect)
            yield Symptom(what, text, fixes, is_surplus=not is_lost)

    def _contents(self, trial: Trial) -> Iterator[Symptom]:
        first = self._first
        expected, found = _counts(first), _counts(trial)
        for what in sorted(first.contents.keys() - self._unsteady - first.real_code):
            describe = partial(states.describe_missing, table=what, ignored=self._ignored)
            text = self._describe(describe, trial, what, first.contents, trial.contents)
            if text and found[what] == expected[what]:
                fixes = _advice(trial).for_result(), ignore(f"{what}.*")
                yield Symptom(what, f"{what} has other content; {text}", fixes, is_doubtful=True)

    def _growth(self, trial: Trial) -> Iterator[Symptom]:
        previous, state = self._files.masked(self._previous), self._files.masked(trial.state)
        for name, expected in sorted(self._growing.items()):
            found = states.size_of(state, name) - states.size_of(previous, name)
            if found < expected or (found > expected and not self._is_harmless(name)):
                text = f"{name} gained {found} rows instead of {expected}"
                fixes = _advice(trial).for_store(name, found - expected, _cause(trial))
                yield Symptom(name, text, fixes)

    def _stores(self, trial: Trial) -> Iterator[Symptom]:
        expected, found = self._comparable(self._first.state), self._comparable(trial.state)
        for name in sorted(expected.keys() | found.keys()):
            gain = states.size_of(found, name) - states.size_of(expected, name)
            one, other = ({name: each.get(name, [])} for each in (expected, found))
            describe = partial(states.describe_difference, ignored=self._ignored)
            text = self._describe(describe, trial, name, one, other)
            is_excused = gain >= 0 and self._is_harmless(name)
            if text and not is_excused and not is_leftover(name, expected):
                fixes = _advice(trial).for_store(name, gain, _cause(trial))
                yield Symptom(name, text, fixes, is_doubtful=not gain)


def _advice(trial: Trial) -> Advice:
    return next((trial.steps[point.place.step] for point in trial.struck), STEP)


def _cause(trial: Trial) -> str:
    return next((site.what for site in trial.struck.values()), "")


def _first_sent(what: str, *trials: Trial) -> Sent:
    return next(each for trial in trials for each in trial.sent if each.effect.what == what)


def _sent(what: str, count: int) -> str:
    return f"{what} was {'called' if what.endswith('()') else 'sent'} {_times(count)}"


def _counts(trial: Trial) -> Counter[str]:
    """How often each message has taken effect."""
    keys = {
        (each.effect.what, (index,) if each.effect.key is None else each.effect.key)
        for index, each in enumerate(trial.sent)
        if each.effect.what not in trial.real_code
    }
    return Counter(what for what, _ in keys)


def _times(count: int) -> str:
    return "1 time" if count == 1 else f"{count} times"


def title_of(trial: Trial, point: Point, site: Site) -> str:
    """Say which fault has struck where."""
    step = f"{trial.steps[point.place.step].noun} `{point.place.step}`"
    if point.kind == "overlap":
        return f"overlap in {step}: a second attempt ran before {site.what} ({site.line})"
    return f"crash in {step} after {site.what} ({site.line})"


def report(trial: Trial, symptoms: list[Symptom], command: str) -> str:
    """Describe the fault of a trial, how to fix it, and how to see it again."""
    [(point, site)] = trial.struck.items()
    fixes = next((each.fixes for each in symptoms if each.fixes), ())
    if point.kind == "overlap":
        fixes = ("let the database decide: use a unique constraint, a row lock or `once`",)
    hidden = len(symptoms) - SYMPTOMS_SHOWN_MAX
    lines = [
        *(each.text for each in symptoms[:SYMPTOMS_SHOWN_MAX]),
        *[f"and {hidden} more"] * (hidden > 0),
        *(f"{'or:' if index else 'fix:':4} {fix}" for index, fix in enumerate(fixes)),
        *(f"note: {each}" for each in [_advice(trial).caveat] if each),
        f"to repeat it: {command}",
    ]
    return "\n  ".join((title_of(trial, point, site), *lines))
