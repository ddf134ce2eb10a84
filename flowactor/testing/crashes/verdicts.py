"""Compares a trial that had a fault with the trials that had none, and words the report.

A *trial* is one execution of a test. A ``Judge`` starts from the first trial, which had no fault:

1. ``learn`` compares it with another trial without faults. Whatever differs between the two, such
   as a generated id, is left out of later comparisons.
2. ``symptoms`` examines a trial with a crash. It compares how often each message was sent, what the
   messages contained, the final tables and files (*stores*), and the outcome of the test.
3. Each symptom is classified. If a step marks an order as notified and then sends an email, a crash
   in between makes the retry skip the email, which is a *loss*. In the opposite order, the retry
   sends a second email, which is a *repetition*.
4. ``report`` describes the symptoms, and suggests fixes from ``advice``.

**Terms.** An *effect* is a write to a store, or a *message*: an email, a request, or a call of a
*stand-in* (a mock or a fake). ``what`` is an effect's description, and a ``Site`` adds the user's
line. An effect is *harmless* if it may be repeated, for example because the user has said so. In a
*direct call*, the test calls a step or task itself, without a node.

Suppose that a step usually has the effects A, B and C. It crashes after A, and its retry does only
C. Then ``trial.struck`` maps the crash point to A, ``trial.prevented()`` is B and C, and
``trial.skipped()`` is B.

**Wordings that the logic depends on.** Change these only together with the code that reads them:

- ``direct`` begins each of ``trial.outcomes`` with "raises" or "returns". ``_other_outcome`` reads
  that and puts "then" before it, and ``symptoms`` searches for both words together.
- ``observers.files`` begins a file's name with "the file ", and the effects of writing it with
  "opening" or "writing". ``_tables`` and ``_was_skipped`` rely on that.
- The ``what`` of a call ends with "()", and a line may continue with ", called" and its caller.
- A symptom's ``subject`` becomes part of a key in users' files of known findings. Its ``text`` and
  ``fixes`` are only displayed.
"""

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from fnmatch import fnmatchcase
from functools import partial
from typing import Final

from attrs import evolve, frozen

from flowactor.simulation.real_steps import states
from flowactor.testing.crashes import findings
from flowactor.testing.crashes.advice import STEP, Advice, ignore
from flowactor.testing.crashes.effects import Patch, Uncertain
from flowactor.testing.crashes.observers.files import (
    GeneratedFiles,
    is_file,
    is_leftover,
    removals,
    without_name,
)
from flowactor.testing.crashes.trial import Sent, Site, Trial

SYMPTOMS_SHOWN_MAX: Final = 4
_FIX_OF_WAITING: Final = (
    "let the workflow continue when the step raises fa.StepOutcomeUnknown, or limit its wait"
)
_COUNTS_WORK: Final = re.compile(
    r"(?i)caplog|capsys|capfd|assert_?(no_?)?logs|\.(output|records|stdout)\b|num_?queries"
    r"|queries executed|Expected to perform|no logs of level|elapsed|duration"
)
"""Assertions about logs, the number of queries and the time taken, which every retry changes."""

_COUNTS_CALLS: Final = re.compile(r"called|awaited|call_(count|args)|_call\b|calls\b")
_TEST: Final = "the test's assertions"

_Describe = Callable[[states.State, states.State], str]


@frozen
class Symptom:
    """One way in which a trial has gone wrong.

    Attributes:
        subject: equal for the same fault.
        text, fixes: for the report.
        is_doubtful: only a value differs, which may also come from a clock or from chance.
        is_surplus: a message was repeated, which is a fault however the test went on.
        is_loss: work is missing. Otherwise the damage comes from work that was repeated.
    """

    subject: str
    text: str
    fixes: tuple[str, ...] = ()
    is_doubtful: bool = False
    is_surplus: bool = False
    is_loss: bool = False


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
        self._previous = first.state  # the stores as the previous trial left them
        self._files: Final = GeneratedFiles()
        self._has_learned = False
        self._unsteady: Final[set[str]] = set()  # messages whose content varies without a fault
        self._uncounted: Final[set[str]] = set()  # calls whose number varies without a fault
        self._growing: dict[str, int] = {}  # rows per trial, for tables that are not reset
        self._removals = _removals(first)  # the files that every faultless trial removes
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
        self._removals &= _removals(second)
        self._ignored = self._ignored.union(
            *states.varying_columns(first.contents, second.contents)
        )
        self._unsteady.update(
            what
            for what in first.contents
            if states.describe_missing(first.contents, second.contents, what, self._ignored)
        )

    def _learn_stores(self, state: states.State) -> None:
        """Find the generated columns and file names, and the tables that grow with every trial."""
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
        self._previous = state
        self._has_learned = True

    def symptoms(self, trial: Trial) -> list[Symptom]:
        """The symptoms that a fault has left, the most direct damage first. Call this once for each
        trial, in order.
        """
        found = [*self._messages(trial), *self._growth(trial), *self.differences(trial)]
        subjects = {each.subject for each in found}
        found += (each for each in self._kept_files(trial) if each.subject not in subjects)
        self._previous = self._previous | trial.state
        if any(site.is_at_most_once for site in trial.struck.values()):
            # It may have had its effect or not, and its workflow gets an error.
            waits = Symptom("the wait", trial.stuck, (_FIX_OF_WAITING,), is_loss=True)
            return [waits] if trial.has_timed_out else []
        advice = _advice(trial)
        surplus = [each for each in found if each.is_surplus]
        outcome = self._other_outcome(trial)
        # A step whose retry raises a new error would fail its workflow, so it counts as stuck.
        stuck = trial.stuck or (outcome if advice is STEP and "` then raises" in outcome else "")
        skips = bool(trial.skipped())
        if stuck:  # whatever is missing is only a consequence
            fixes = advice.for_failure(is_waiting=trial.has_timed_out)
            is_loss = skips or trial.has_timed_out
            return [*surplus, Symptom("the retry", stuck, fixes, is_loss=is_loss)]
        # The failed assertion's text shows what it checks. A retry always adds logs and queries, so
        # those prove nothing. An assertion about calls does, if the retry has skipped an effect.
        counts_work = not trial.is_on_node and _COUNTS_WORK.search(trial.statement + trial.error)
        misses_call = skips and _COUNTS_CALLS.search(trial.statement + trial.error)
        if trial.error and ((outcome and advice is not STEP) or counts_work) and not misses_call:
            # The test failed on a task's result or on a count of logs or queries, which does not
            # prove any harm. If it stopped before other calls, their effects are missing too.
            if not trial.outcomes.keys() >= self._first.outcomes.keys():
                found = [x for x in found if x.is_surplus or _was_skipped(trial, x)]
            if not found:
                reason = "it counts logs, queries or time" if counts_work else outcome
                reason = re.sub("` then returns .*", "` then returns another value", reason)
                self.notes.append(f"after a crash, the test stops early, because {reason}")
        elif trial.error:
            text = f"the test failed: {trial.error}"
            # The failure stands for the skipped work, unless another symptom already shows a loss.
            is_loss = skips and not _has_loss(found)
            if found and not (is_loss and misses_call):
                # Other symptoms explain the failure. Without a subject, it gets no key of its own.
                found.append(Symptom("", text))
            else:
                fixes = self._for_loss(trial) if is_loss else (advice.for_result(),)
                found.append(Symptom(_TEST, text, fixes, is_loss=is_loss))
        return self._by_cause(trial, found)

    def may_count_reads(self, trial: Trial, symptoms: list[Symptom]) -> bool:
        """True if the test may have failed only because a stand-in records the retry's reads."""
        is_only_test = [(each.subject, each.is_loss) for each in symptoms] == [(_TEST, False)]
        return is_only_test and trial.has_only_reread() and not self._other_outcome(trial)

    def _for_loss(self, trial: Trial) -> tuple[str, ...]:
        """The fixes to suggest for lost work."""
        skipped = {site.what for site in trial.skipped()}
        effects = (x.effect for x in self._first.sent if x.effect.what in skipped)
        unsafe = (x for x in effects if x.key is None and not isinstance(x, Uncertain))
        message = next((each for each in unsafe if not self._is_harmless(each.what)), None)
        return _advice(trial).for_loss(_cause(trial), message, trial.left_lock)

    def _other_outcome(self, trial: Trial) -> str:
        """Describe how the retry of a direct call has ended, if that is not as usual."""
        for point in trial.struck:
            call = point.place._replace(attempt=0)
            usual = self._first.outcomes.get(call, "")
            found = trial.outcomes.get(call, "")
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
        """Put losses first, and then the crashed step's messages and stores, whose fixes fit."""
        steps = {point.place.step for point in trial.struck}
        touched = trial.touched | self._first.touched
        subjects = {self._files.name_of(subject) for step, subject in touched if step in steps}
        own = [each for each in symptoms if each.subject in subjects]
        others = [each for each in symptoms if each.subject not in subjects]
        if own:
            others = [
                x if x.is_loss and not _has_loss(own) else evolve(x, fixes=()) for x in others
            ]
        return sorted([*own, *others], key=lambda each: not each.is_loss)

    def _describe(
        self, describe: _Describe, trial: Trial, name: str, *compared: states.State
    ) -> str:
        """Describe a difference with ``describe``. Return "" if it consists only of serial numbers,
        because a repeated insert may harmlessly use up numbers of a database sequence.
        """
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
        """The state without generated file names and lines, and without tables that keep
        growing.
        """
        masked = self._files.masked(state)
        return {name: rows for name, rows in masked.items() if name not in self._growing}

    def _messages(self, trial: Trial) -> Iterator[Symptom]:
        """Yield a symptom for each message that took effect more or less often than usual."""
        expected, found = _counts(self._first), _counts(trial)
        advice = _advice(trial)
        for what in sorted((expected.keys() | found.keys()) - self._uncounted):
            is_lost = found[what] < expected[what]
            if not is_lost and (found[what] == expected[what] or self._is_harmless(what)):
                continue
            sent = _first_sent(what, trial, self._first)
            line = sent.line.partition(", called")[0]
            effect = sent.effect
            if isinstance(effect, Uncertain) and not (is_lost and effect.is_write):
                self.uncertain[
                    f"{line}: after a crash, {what} is {'skipped' if is_lost else 'repeated'}, and"
                    " its name does not tell whether that does harm"
                ] = None
                continue
            if isinstance(effect, Patch) and not is_lost and self._are_identical(trial, what):
                self.uncertain[
                    f"{line}: after a crash, an identical {what} is sent again, which does harm"
                    " only if it appends or increments"
                ] = None
                continue
            text = f"{line}: {_sent(what, found[what])} instead of {expected[what]}"
            fixes = self._for_loss(trial) if is_lost else advice.for_repetition(effect)
            yield Symptom(what, text, fixes, is_surplus=not is_lost, is_loss=is_lost)

    def _are_identical(self, trial: Trial, what: str) -> bool:
        """True if the additional PATCH requests are all copies of others."""

        def count_different(sent: list[Sent]) -> int:
            effects = (each.effect for each in sent if each.effect.what == what)
            return len({x.request if isinstance(x, Patch) else id(x) for x in effects})

        return count_different(trial.sent) == count_different(self._first.sent)

    def _contents(self, trial: Trial) -> Iterator[Symptom]:
        """Yield a symptom for each message that was sent as often as usual, but with other
        content.
        """
        first = self._first
        expected, found = _counts(first), _counts(trial)
        for what in sorted(first.contents.keys() - self._unsteady - first.real_code):
            describe = partial(states.describe_missing, table=what, ignored=self._ignored)
            text = self._describe(describe, trial, what, first.contents, trial.contents)
            if text and found[what] == expected[what]:
                columns = states.changed_columns(
                    first.contents, trial.contents, what, self._ignored
                )
                usual = _advice(trial).for_result(), ignore([f"{what}.{x}" for x in columns])
                is_loss = self._has_moved_on(trial) or any(x.what == what for x in trial.skipped())
                text = f"{what} has other content; {text}"
                fixes = self._for_loss(trial) if is_loss else usual
                yield Symptom(what, text, fixes, is_doubtful=True, is_loss=is_loss)

    def _has_moved_on(self, trial: Trial) -> bool:
        """True if the dead attempt has taken an item that it did not finish, and the retry has
        taken another.
        """
        expected, found = self._comparable(self._first.state), self._comparable(trial.state)
        has_fewer = any(states.size_of(found, x) < states.size_of(expected, x) for x in expected)
        return has_fewer and bool(trial.prevented()) and not trial.skipped()

    def _growth(self, trial: Trial) -> Iterator[Symptom]:
        """Check the tables that the test does not reset: each must gain its usual number of
        rows.
        """
        previous, state = self._files.masked(self._previous), self._files.masked(trial.state)
        for name, expected in sorted(self._growing.items()):
            found = states.size_of(state, name) - states.size_of(previous, name)
            if name not in state:  # its store was not read
                if not (is_file(name) or self._lacks_write(trial, name)):
                    continue
                found = 0
            if found < expected or (found > expected and not self._is_harmless(name)):
                text = f"{name} gained {found} rows instead of {expected}"
                is_loss = found < expected
                fixes = self._for_loss(trial) if is_loss else _advice(trial).for_store(name, 1)
                yield Symptom(name, text, fixes, is_loss=is_loss)

    def _lacks_write(self, trial: Trial, table: str) -> bool:
        return self._first.has_written(table) and not trial.has_written(table)

    def _stores(self, trial: Trial) -> Iterator[Symptom]:
        """Compare the stores that both trials have read, which are those that a step has used.

        A table that no statement has named may have been changed by a trigger, but also by the
        test. So it counts only if the test has run to its end, and no named table shows the fault.
        """
        first = self._first
        unread = {x for x in first.unread_in(trial) | trial.unread_in(first) if not is_file(x)}
        for name in sorted(unread - self._growing.keys()):
            if self._lacks_write(trial, name):
                text = f"{name} is never written"
                yield Symptom(name, text, self._for_loss(trial), is_loss=True)
            elif trial.has_written(name) and not first.has_written(name):
                self.notes.append(f"{name} is written only after a crash, so it was not compared")
        found = [each for each in self._tables(trial) if each.subject not in unread]
        named = [x for x in found if first.has_written(x.subject) or trial.has_written(x.subject)]
        for each in found:
            if each in named or is_file(each.subject) or not (named or trial.error):
                yield each

    def _tables(self, trial: Trial) -> Iterator[Symptom]:
        """Yield a symptom for each table or file that differs. It counts as a loss only if the
        retry has skipped an effect, or has moved on to another item.
        """
        expected, found = self._comparable(self._first.state), self._comparable(trial.state)
        skipped = trial.skipped()
        advice = _advice(trial)
        for name in sorted(expected.keys() | found.keys()):
            gain = states.size_of(found, name) - states.size_of(expected, name)
            one, other = ({name: each.get(name, [])} for each in (expected, found))
            describe = partial(states.describe_difference, ignored=self._ignored)
            text = self._describe(describe, trial, name, one, other)
            if not text or is_leftover(name, expected):
                continue
            # Work is lost if a skipped effect names this store, or if anything was skipped and the
            # store has no extra rows, which would point to a repetition. It is also lost if the
            # retry has filled the usual number of rows from another item.
            is_hit = any(name.removeprefix("the file ") in site.what for site in skipped)
            is_loss = is_hit or (bool(skipped) and gain <= 0)
            is_loss |= not gain and self._has_moved_on(trial)
            lacks_rows = bool(states.describe_missing(one, other, name, self._ignored))
            # Permission to repeat writes does not excuse a loss, but it takes firmer evidence:
            # fewer rows, or a skipped write to this store together with a missing row.
            if self._is_harmless(name) and not (is_loss and (gain < 0 or (is_hit and lacks_rows))):
                continue
            # A crash between opening and closing a file leaves it half written.
            if is_file(name) and gain <= 0 and _cause(trial).startswith(("opening", "writing")):
                fixes = advice.for_half_file()
            elif is_loss:
                fixes = self._for_loss(trial)
            else:
                columns = () if gain else states.changed_columns(one, other, name, self._ignored)
                fixes = advice.for_store(name, gain, columns)
            yield Symptom(name, text, fixes, is_doubtful=not gain, is_loss=is_loss)

    def _kept_files(self, trial: Trial) -> Iterator[Symptom]:
        """Yield a symptom for each file that is usually removed, but was not this time. Comparing
        the stores would miss it, because a trial reads only the files that it has touched.
        """
        for name in self._removals - _removals(trial):
            yield Symptom(name, f"{name} is not removed", self._for_loss(trial), is_loss=True)


def _removals(trial: Trial) -> Counter[str]:
    return removals([site.what for x, site in trial.points.items() if x.kind == "effect"])


def _was_skipped(trial: Trial, symptom: Symptom) -> bool:
    """True for the loss of something that the crashed call itself should have written or sent."""
    name = re.escape(symptom.subject.removeprefix("the file "))
    is_named = any(re.search(rf"(?<!\w){name}(?!\w)", site.what) for site in trial.skipped())
    return symptom.is_loss and is_named


def _has_loss(symptoms: list[Symptom]) -> bool:
    return any(each.is_loss for each in symptoms)


def _advice(trial: Trial) -> Advice:
    """The wording and fixes for the kind of code that crashed: ``STEP``, or a kind of task."""
    return next((trial.steps[point.place.step] for point in trial.struck), STEP)


def _cause(trial: Trial) -> str:
    """The description of the effect at which the fault struck."""
    return next((site.what for site in trial.struck.values()), "")


def _first_sent(what: str, *trials: Trial) -> Sent:
    return next(each for trial in trials for each in trial.sent if each.effect.what == what)


def _sent(what: str, count: int) -> str:
    return f"{what} was {'called' if what.endswith('()') else 'sent'} {_times(count)}"


def _counts(trial: Trial) -> Counter[str]:
    """How often each message has taken effect. Messages with the same idempotency key count
    once.
    """
    keys = {
        (each.effect.what, (index,) if each.effect.key is None else each.effect.key)
        for index, each in enumerate(trial.sent)
        if each.effect.what not in trial.real_code
    }
    return Counter(what for what, _ in keys)


def _times(count: int) -> str:
    return "1 time" if count == 1 else f"{count} times"


# -- findings -------------------------------------------------------------------------------------


def _marks(trial: Trial, symptoms: list[Symptom]) -> set[object]:
    """The keys by which ``is_new`` recognizes the same fault at another crash point."""
    [point] = trial.struck
    marks = {(point.place.step, x.is_loss, x.subject) for x in symptoms if x.subject}
    return {*marks, *(site.line for site in trial.skipped() if _has_loss(symptoms))}


def is_new(trial: Trial, symptoms: list[Symptom], reported: set[object]) -> bool:
    """False if another crash point of this test has shown the fault. A loss is new if it skips
    another line, whatever else has gone wrong in its table.
    """
    [(point, site)] = trial.struck.items()
    is_same_line = (point.place.step, site.line) in reported and not _has_loss(symptoms)
    return not is_same_line and not _marks(trial, symptoms) <= reported


def mark_reported(trial: Trial, symptoms: list[Symptom], reported: set[object]) -> None:
    """Prepare ``reported`` for ``is_new``."""
    [(point, site)] = trial.struck.items()
    step = point.place.step
    reported |= {*_marks(trial, symptoms), (step, _has_loss(symptoms), _TEST), (step, site.line)}


def kind_of(trial: Trial, symptoms: list[Symptom]) -> str:
    """One of ``findings.KINDS``, or empty without symptoms."""
    if _has_loss(symptoms):
        return findings.LOST
    if not symptoms:
        return ""
    return findings.NOTE if _advice(trial).never_repeated else findings.REPEATED


def _possible(trial: Trial, symptoms: list[Symptom]) -> list[Symptom]:
    """Leave out the repetitions that the project's settings rule out."""
    return [each for each in symptoms if each.is_loss or not _advice(trial).never_repeated]


def finding_of(first: Trial, trial: Trial, symptoms: list[Symptom], test: str) -> findings.Finding:
    """The line for the summary, and the keys for the file of known findings."""
    [(point, site)] = trial.struck.items()
    advice = _advice(trial)
    kind = kind_of(trial, symptoms)
    step = f"{advice.noun} `{point.place.step}`"
    if kind == findings.NOTE:
        rest = _listed([site, *trial.prevented()] if point.kind == "effect" else [])
        title = (
            f"{step} {advice.never_repeated}. A crash can lose {rest or 'its work'}. If it ran"
            f" again: {symptoms[0].text}"
        )
        return findings.Finding(kind, title, [], test)
    keys = [
        findings.key_of(findings.LOST, f"{step} after {without_name(site.what)}: {each.subject}")
        if each.is_loss
        else findings.key_of(findings.REPEATED, f"{step}: {each.subject}")
        for each in _possible(trial, symptoms)
        if each.subject
    ]
    return findings.Finding(kind, _title(trial), keys, test, list(map(list, first.writes)))


def _listed(sites: list[Site]) -> str:
    names = [*dict.fromkeys(f"{x.what} ({x.line.partition(', called')[0]})" for x in sites)]
    more = len(names) - states.SHOWN_ROWS_MAX
    return ", ".join(names[: states.SHOWN_ROWS_MAX]) + f" and {more} more" * (more > 0)


def _title(trial: Trial) -> str:
    [(point, site)] = trial.struck.items()
    step = f"{_advice(trial).noun} `{point.place.step}`"
    if point.kind == "overlap":
        return f"overlap in {step}: a second attempt ran before {site.what} ({site.line})"
    return f"crash in {step} after {site.what} ({site.line})"


def report(trial: Trial, symptoms: list[Symptom], command: str) -> str:
    """Describe the fault of a trial, how to fix it, and how to see it again."""
    [point], advice, symptoms = trial.struck, _advice(trial), _possible(trial, symptoms)
    fixes = next((each.fixes for each in symptoms if each.fixes), ())
    if point.kind == "overlap":
        fixes = ("let the database decide: use a unique constraint, a row lock or `once`",)
    hidden = len(symptoms) - SYMPTOMS_SHOWN_MAX
    skipped = _listed(trial.skipped()) if _has_loss(symptoms) else ""
    caveat = f"this {advice.noun} {advice.never_repeated}. Another call does not help either"
    lines = [each.text for each in symptoms[:SYMPTOMS_SHOWN_MAX]]
    if hidden > 0:
        lines.append(f"and {hidden} more")
    if skipped:
        lines.append(f"the retry skips {skipped}")
    lines += [f"{'or:' if index else 'fix:':4} {fix}" for index, fix in enumerate(fixes)]
    if advice.never_repeated:
        lines.append(f"note: {caveat}")
    lines.append(f"to repeat it: {command}")
    return "\n  ".join((_title(trial), *lines))
