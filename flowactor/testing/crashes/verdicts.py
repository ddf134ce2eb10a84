"""Compares a trial that had a fault with the trials that had none, and words the report."""

from collections import Counter
from collections.abc import Callable, Collection, Iterator
from fnmatch import fnmatchcase
from functools import partial
from typing import Final

from attrs import evolve, frozen

from flowactor.simulation.real_steps import states
from flowactor.testing.crashes.observers.files import GeneratedFiles, is_file, is_leftover
from flowactor.testing.crashes.observers.smtp import EMAIL
from flowactor.testing.crashes.trial import Point, Site, Trial

_KEY: Final = "fa.step_info().idempotency_key"
SYMPTOMS_SHOWN_MAX: Final = 4

_Describe = Callable[[states.State, states.State], str]


@frozen
class Symptom:
    """One way in which a trial has gone wrong.

    Attributes:
        subject: equal for the same fault.
        text, fixes: for the report.
        is_doubtful: only a value differs, which may also come from a clock or from chance.
    """

    subject: str
    text: str
    fixes: tuple[str, ...] = ()
    is_doubtful: bool = False


class NotRepeatableError(Exception):
    """Two trials without faults differ, so a difference after a fault would prove nothing."""


class Judge:
    """Knows the outcome without faults.

    Args:
        first: the trial that the user would have run anyway.
        harmless: patterns for the messages, tables and files that may be repeated.
        ignored: patterns for ``table.column``.

    Attributes:
        notes: what is left out of the comparison.
    """

    def __init__(self, first: Trial, harmless: Collection[str], ignored: Collection[str]) -> None:
        self.notes: Final[list[str]] = []
        self._first: Final = first
        self._harmless: Final = harmless
        self._previous = first.state
        self._files: Final = GeneratedFiles()
        self._has_learned = False
        self._unsteady: Final[set[str]] = set()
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
        if differing := first.steps ^ second.steps:
            raise NotRepeatableError(f"only one of two runs calls the step `{min(differing)}`")
        before, after = _counts(first), _counts(second)
        for what in sorted(before.keys() | after.keys()):
            if before[what] != after[what] and not self._is_harmless(what):
                raise NotRepeatableError(
                    f"{what} was sent {_times(before[what])}, and then {_times(after[what])}"
                )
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
        if trial.stuck:  # whatever is missing is only a consequence
            return [Symptom("stuck", trial.stuck, (_FIX_OF_FAILING,))]
        if trial.error:
            fixes = () if found else (_FIX_OF_ASSERTION, _FIX_OF_MOCK)
            found.append(Symptom("" if found else "test", f"the test failed: {trial.error}", fixes))
        return self._by_cause(trial, found)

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

    def _is_harmless(self, what: str) -> bool:
        patterns = "DELETE /*", *self._harmless
        return any(what == each or fnmatchcase(what, each) for each in patterns)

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
        for what in sorted(expected.keys() | found.keys()):
            is_lost = found[what] < expected[what]
            if is_lost or (found[what] > expected[what] and not self._is_harmless(what)):
                sent = [x for x in (*trial.sent, *self._first.sent) if x.effect.what == what]
                text = f"{what} was sent {_times(found[what])} instead of {expected[what]}"
                fixes = (_FIX_OF_LOSS,) if is_lost else _fixes_of_repeated(sent[0].effect.key, what)
                yield Symptom(what, f"{sent[0].line.partition(', called')[0]}: {text}", fixes)

    def _contents(self, trial: Trial) -> Iterator[Symptom]:
        first = self._first
        expected, found = _counts(first), _counts(trial)
        for what in sorted(first.contents.keys() - self._unsteady):
            describe = partial(states.describe_missing, table=what, ignored=self._ignored)
            text = self._describe(describe, trial, what, first.contents, trial.contents)
            if text and found[what] == expected[what]:
                fixes = _FIX_OF_ASSERTION, _ignore(f"{what}.*")
                yield Symptom(what, f"{what} has other content; {text}", fixes, is_doubtful=True)

    def _growth(self, trial: Trial) -> Iterator[Symptom]:
        previous, state = self._files.masked(self._previous), self._files.masked(trial.state)
        for name, expected in sorted(self._growing.items()):
            found = states.size_of(state, name) - states.size_of(previous, name)
            if found < expected or (found > expected and not self._is_harmless(name)):
                text = f"{name} gained {found} rows instead of {expected}"
                yield Symptom(name, text, _fixes_of_store(name, found - expected))

    def _stores(self, trial: Trial) -> Iterator[Symptom]:
        expected, found = self._comparable(self._first.state), self._comparable(trial.state)
        for name in sorted(expected.keys() | found.keys()):
            gain = states.size_of(found, name) - states.size_of(expected, name)
            one, other = ({name: each.get(name, [])} for each in (expected, found))
            describe = partial(states.describe_difference, ignored=self._ignored)
            text = self._describe(describe, trial, name, one, other)
            is_excused = gain >= 0 and self._is_harmless(name)
            if text and not is_excused and not is_leftover(name, expected):
                yield Symptom(name, text, _fixes_of_store(name, gain), is_doubtful=not gain)


def _counts(trial: Trial) -> Counter[str]:
    """How often each message has taken effect."""
    keys = {
        (each.effect.what, (index,) if each.effect.key is None else each.effect.key)
        for index, each in enumerate(trial.sent)
    }
    return Counter(what for what, _ in keys)


def _times(count: int) -> str:
    return "1 time" if count == 1 else f"{count} times"


def _may_repeat(what: str) -> str:
    marker = f'@pytest.mark.crash_test(may_repeat=["{what}"])'
    return f"if a repetition is harmless, mark the test with {marker}"


def _ignore(columns: str) -> str:
    marker = f'@pytest.mark.crash_test(ignore=["{columns}"])'
    return f"if the difference is harmless, mark the test with {marker}"


_AT_MOST_ONCE: Final = "if losing it is better than repeating it, use @fa.step(at_most_once=True)"
_FIX_OF_LOSS: Final = (
    "the second attempt believes that the work is done. Record that only after the work, or make"
    " each part a step of its own"
)
_FIX_OF_FAILING: Final = (
    "let the step accept that an earlier attempt has done part of its work, or make each part a"
    " step of its own"
)
_FIX_OF_WAITING: Final = (
    "let the workflow continue when the step raises fa.StepOutcomeUnknown, or limit its wait"
)
_FIX_OF_ASSERTION: Final = (
    f"the step runs again after a crash. Let it recognize its earlier attempt by {_KEY}, and return"
    " the same result"
)
_FIX_OF_MOCK: Final = (
    "if the test only counts the calls of a mock, mark it with @pytest.mark.crash_test(skip=True)"
)


def _fixes_of_repeated(key: object, what: str) -> tuple[str, ...]:
    if what.startswith("PUT /"):
        return f"its path differs in each attempt. Derive it from {_KEY}", _may_repeat(what)
    if key is not None:
        return (f"its key differs in each attempt. Derive it from {_KEY}",)
    if what == EMAIL:
        return _AT_MOST_ONCE, _may_repeat(what)
    where = "in the header Idempotency-Key" if what.startswith(("POST", "PATCH")) else "as its id"
    return f"if the receiver supports it, send {_KEY} {where}", _AT_MOST_ONCE, _may_repeat(what)


def _fixes_of_store(name: str, gain: int) -> tuple[str, ...]:
    if is_file(name):
        fix = "write a temporary file, and rename it when it is complete"
    elif name.startswith("Redis"):
        fix = f"set values instead of changing them, or check and store {_KEY} in the same script"
    else:
        fix = (
            "put @once (Django) or @db.once (SQLAlchemy) below @fa.step, or do all writes in one"
            f" transaction that stores {_KEY} in a unique column"
        )
    if gain < 0:
        return fix, _FIX_OF_LOSS
    return fix, _may_repeat(name) if gain else _ignore(f"{name}.COLUMN")


def title_of(point: Point, site: Site) -> str:
    """Say which fault has struck where."""
    step = f"step `{point.place.step}`"
    if point.kind == "overlap":
        return f"overlap in {step}: a second attempt ran before {site.what} ({site.line})"
    return f"crash in {step} after {site.what} ({site.line})"


def report(point: Point, site: Site, symptoms: list[Symptom], command: str) -> str:
    """Describe a fault, how to fix it, and how to see it again."""
    fixes = next((each.fixes for each in symptoms if each.fixes), ())
    if point.kind == "overlap":
        fixes = ("let the database decide: use a unique constraint, a row lock or `once`",)
    hidden = len(symptoms) - SYMPTOMS_SHOWN_MAX
    lines = [
        *(each.text for each in symptoms[:SYMPTOMS_SHOWN_MAX]),
        *[f"and {hidden} more"] * (hidden > 0),
        *(f"{'or:' if index else 'fix:':4} {fix}" for index, fix in enumerate(fixes)),
        f"to repeat it: {command}",
    ]
    return "\n  ".join((title_of(point, site), *lines))
