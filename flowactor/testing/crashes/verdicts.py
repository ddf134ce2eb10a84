"""Compares a trial that had a fault with the trials that had none, and words the report.

A ``Judge`` starts from the first trial, which had no fault:

1. ``learn`` compares it with another trial without faults. Whatever differs between the two, such
   as a generated id, is left out of later comparisons.
2. ``symptoms`` examines a trial with a crash. It compares how often each message was sent, what the
   messages contained, the final contents of the stores, and the outcome of the test.
3. Each symptom is classified. If a step marks an order as notified and then sends an email, a crash
   in between makes the retry skip the email, which is a *loss*. In the opposite order, the retry
   sends a second email, which is a *repetition*.
4. ``report`` describes the symptoms, and suggests fixes from ``advice``.

``what`` is an effect's description, and an ``EffectSite`` adds the user's line. An effect is
*harmless* if it may be repeated, for example because the user has said so. A ``State`` maps the
name of each table or file to its rows.

Suppose that a step usually has the effects A, B and C. It crashes after A, and its retry does only
C. Then ``trial.struck`` maps the crash point to A, ``trial.prevented()`` is B and C, and
``trial.skipped()`` is B.

**Changing a message.** No decision depends on the wording of a note, or of a symptom's ``text`` or
``fixes``. A symptom's ``subject`` and the keys in ``finding_of`` must stay as they are, because
users store them in their files of known findings. To find out what an effect or a direct call did,
ask ``EffectSite`` or ``CallOutcome``, which know the formats in which these are recorded.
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
from flowactor.testing.crashes.trial import CallOutcome, EffectSite, Sent, Trial, innermost_line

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
"""Assertions about the calls of a mock. Both patterns are applied to the user's failed test."""

_TEST: Final = "the test's assertions"
"""The subject of a symptom that only the test itself has noticed."""
_RETRY: Final = "the retry"
"""The subject for a retry that keeps failing or never ends."""
_WAIT: Final = "the wait"
"""The subject for a workflow that hangs after an at-most-once step has crashed."""

_Describe = Callable[[states.State, states.State], str]


@frozen
class Symptom:
    """One way in which a trial has gone wrong.

    Attributes:
        subject: the damaged message, table or file, which identifies the problem across crash
            points. It is empty if the symptom is merely a consequence of the others.
        text, fixes: the description and the suggestions that the report shows.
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


@frozen
class _ChangedOutcome:
    """The retry of a direct call has ended differently from the same call without a crash.

    Attributes:
        label: names the called code in reports, such as "task `ship`".
        outcome: how the retry has ended.
    """

    label: str
    outcome: CallOutcome

    def describe(self) -> str:
        return f"{self.label} then {self.outcome.text}"

    def describe_without_value(self) -> str:
        """Leave out a returned value, so that the summary can merge the notes of many tests."""
        if self.outcome.has_raised:
            return self.describe()
        return f"{self.label} then returns another value"


class NotRepeatableError(Exception):
    """Two trials without faults differ, so a difference after a fault would prove nothing."""


class Judge:
    """Learns how one test behaves without faults, and finds the damage in its other trials.

    Args:
        first: the trial that the user would have run anyway.
        ignored: patterns for each ``table.column`` that the user excludes from the comparison.

    Attributes:
        notes: what is left out of the comparison.
        uncertain: notes about calls of stand-ins, which are the same for every test. The dict
            serves as an ordered set.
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
        # The (table, column) pairs that are not compared. ``learn`` adds the columns that vary.
        self._ignored = frozenset(
            (table, column)
            for table, column in states.columns_of(first.state) | states.columns_of(first.contents)
            if any(fnmatchcase(f"{table}.{column}", each) for each in ignored)
        )

    def learn(self, second: Trial) -> None:
        """Compare another trial without faults with the first, and ignore generated values and
        leftover rows from now on. This may be called several times.

        Raises:
            NotRepeatableError: the trials differ in more than that.
        """
        first = self._first
        if second.error:
            raise NotRepeatableError(f"it fails when it runs again: {second.error}")
        if differing := first.steps.keys() ^ second.steps.keys():
            raise NotRepeatableError(f"only one of two runs calls the step `{min(differing)}`")
        self._learn_counts(second)
        self._learn_stores(second.state)
        self._removals &= _removals(second)
        self._learn_contents(second)

    def _learn_counts(self, second: Trial) -> None:
        """Require each message to be sent equally often, unless it is harmless or ``Uncertain``.

        An ``Uncertain`` effect is a call whose name does not tell whether it is safe to repeat.
        """
        first = self._first
        before, after = _counts(first), _counts(second)
        for what in sorted(before.keys() | after.keys()):
            if before[what] == after[what] or self._is_harmless(what):
                continue
            if not isinstance(_first_sent(what, first, second).effect, Uncertain):
                raise NotRepeatableError(
                    f"{_sent(what, before[what])}, and then {_times(after[what])}"
                )
            self._uncounted.add(what)

    def _learn_contents(self, second: Trial) -> None:
        """Ignore the fields of messages that vary, or all their content if that is not enough."""
        first = self._first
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
        if not self._has_learned:  # later on, the difference is the growth of several trials
            self._learn_growth(one, other)
        self._files.learn_lines(self._comparable(self._first.state), self._comparable(state))
        one, other = self._comparable(self._first.state), self._comparable(state)
        # Generated columns look like ids. Other varying columns may matter, so they get a note.
        generated, measured = states.varying_columns(one, other)
        for table, column in sorted(measured - self._ignored):
            self.notes.append(f"{table}.{column} differs without any crash, so it was not compared")
        self._ignored |= generated | measured
        if difference := states.describe_difference(one, other, self._ignored):
            raise NotRepeatableError(f"a second run leaves other data: {difference}")
        self._previous = state
        self._has_learned = True

    def _learn_growth(self, before: states.State, after: states.State) -> None:
        """Note how many rows a trial adds to each table that the test does not reset."""
        for name in before.keys() | after.keys():
            growth = states.size_of(after, name) - states.size_of(before, name)
            if growth > 0:
                self._growing[name] = growth
                self.notes.append(f"{name} is not reset, so only its number of rows was compared")

    # -- judging a trial --------------------------------------------------------------------------

    def symptoms(self, trial: Trial) -> list[Symptom]:
        """Return the symptoms that a fault has left, the most direct damage first.

        Call this once for each trial, in order, because tables that keep growing are compared with
        the previous trial.
        """
        damage = self._damage(trial)
        self._previous = self._previous | trial.state
        if any(site.is_at_most_once for site in trial.struck.values()):
            # Such a step is not retried, so missing effects are expected. Its workflow gets an
            # error, and is only at fault if it then hangs.
            if trial.has_timed_out:
                return [Symptom(_WAIT, trial.stuck, (_FIX_OF_WAITING,), is_loss=True)]
            return []
        changed = self._changed_outcome(trial)
        if failed_retry := _failed_retry(trial, changed):
            # Missing work is only a consequence of that, but a repeated message is a second bug.
            repeated_messages = [each for each in damage if each.is_surplus]
            return [*repeated_messages, failed_retry]
        if trial.error:
            if excuse := _excuse_for_failed_test(trial, changed):
                damage = self._without_unreached_work(trial, damage)
                if not damage:
                    self.notes.append(f"after a crash, the test stops early, because {excuse}")
            else:
                damage.append(self._failed_test(trial, damage))
        return self._by_cause(trial, damage)

    def _damage(self, trial: Trial) -> list[Symptom]:
        """Return the symptoms in messages, tables and files, however the test has ended."""
        damage = [*self._messages(trial), *self._growth(trial), *self.differences(trial)]
        subjects = {each.subject for each in damage}
        damage += (each for each in self._kept_files(trial) if each.subject not in subjects)
        return damage

    def _without_unreached_work(self, trial: Trial, damage: list[Symptom]) -> list[Symptom]:
        """Drop the symptoms that may only show that the test stopped before its later calls."""
        has_made_all_calls = trial.outcomes.keys() >= self._first.outcomes.keys()
        if has_made_all_calls:
            return damage
        return [each for each in damage if each.is_surplus or _was_skipped(trial, each)]

    def _failed_test(self, trial: Trial, damage: list[Symptom]) -> Symptom:
        """Return the symptom for the failure of the test, given the other symptoms."""
        text = f"the test failed: {trial.error}"
        # The failure stands for the skipped work, unless another symptom already shows a loss.
        is_loss = bool(trial.skipped()) and not _has_loss(damage)
        reveals_lost_call = is_loss and _test_misses_call(trial)
        if damage and not reveals_lost_call:
            # Other symptoms explain the failure. Without a subject, it gets no key of its own.
            return Symptom("", text)
        fixes = self._for_loss(trial) if is_loss else (_advice(trial).for_result(),)
        return Symptom(_TEST, text, fixes, is_loss=is_loss)

    def may_count_reads(self, trial: Trial, symptoms: list[Symptom]) -> bool:
        """True if the test may have failed only because a stand-in records the retry's reads."""
        is_only_test = [(each.subject, each.is_loss) for each in symptoms] == [(_TEST, False)]
        return is_only_test and trial.has_only_reread() and not self._changed_outcome(trial)

    def _for_loss(self, trial: Trial) -> tuple[str, ...]:
        """Return the fixes to suggest for lost work.

        Once the retry no longer skips a message, it may send the message twice. So the advice also
        covers the first skipped message that is not safe to repeat.
        """
        skipped = {site.what for site in trial.skipped()}
        effects = (x.effect for x in self._first.sent if x.effect.what in skipped)
        unsafe = (x for x in effects if x.key is None and not isinstance(x, Uncertain))
        message = next((each for each in unsafe if not self._is_harmless(each.what)), None)
        return _advice(trial).for_loss(_cause(trial), message, trial.left_lock)

    def _changed_outcome(self, trial: Trial) -> _ChangedOutcome | None:
        """Return how the retry of a direct call has ended, or None if there is nothing unusual."""
        for point in trial.struck:
            usual = self._first.outcome_at(point.attempt_key)
            actual = trial.outcome_at(point.attempt_key)
            if actual is None:  # a node ran the step, or the call never ended
                continue
            if usual is None or not actual.is_like(usual):
                return _ChangedOutcome(f"{_advice(trial).noun} `{point.attempt_key.step}`", actual)
        return None

    def differences(self, trial: Trial) -> list[Symptom]:
        """The symptoms in stores and in the contents of messages. Ask for them again
        after more has been learned.
        """
        return self._by_cause(trial, [*self._stores(trial), *self._contents(trial)])

    def _by_cause(self, trial: Trial, symptoms: list[Symptom]) -> list[Symptom]:
        """Sort losses before repetitions, and direct damage before indirect damage within each.

        Damage is direct if the crashed step itself uses that message or store. A report shows the
        first fixes in the list, so indirect damage gives up its fixes in favor of direct damage.
        The exception is a loss, if no direct symptom is a loss.
        """
        steps = {point.attempt_key.step for point in trial.struck}
        touched = trial.touched | self._first.touched
        subjects = {self._files.name_of(subject) for step, subject in touched if step in steps}
        direct = [each for each in symptoms if each.subject in subjects]
        indirect = []
        for symptom in symptoms:
            if symptom.subject not in subjects:
                keeps_fixes = not direct or (symptom.is_loss and not _has_loss(direct))
                indirect.append(symptom if keeps_fixes else evolve(symptom, fixes=()))
        return sorted([*direct, *indirect], key=lambda each: not each.is_loss)

    # -- comparing messages and stores ------------------------------------------------------------

    def _describe(
        self, describe: _Describe, trial: Trial, name: str, *compared: states.State
    ) -> str:
        """Describe a difference with ``describe``. Return "" if it consists only of serial numbers,
        because a repeated insert may harmlessly use up numbers of a database sequence.
        """
        usual = self._first.sequences
        # The sequences that have handed out other numbers than in the first trial.
        shifted = {x: span for x, span in trial.sequences.items() if span != usual.get(x, span)}
        text = describe(*compared)
        if not text or not shifted:
            return text
        without_serials = [states.without_serials(state, shifted) for state in compared]
        if not describe(*without_serials):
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
        expected, actual = _counts(self._first), _counts(trial)
        advice = _advice(trial)
        for what in sorted((expected.keys() | actual.keys()) - self._uncounted):
            is_lost = actual[what] < expected[what]
            is_harmful_repeat = actual[what] > expected[what] and not self._is_harmless(what)
            if not (is_lost or is_harmful_repeat):
                continue
            sent = _first_sent(what, trial, self._first)
            line = innermost_line(sent.line)
            effect = sent.effect
            # An ``Uncertain`` call may be safe to repeat, so only a lost write counts as damage.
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
            text = f"{line}: {_sent(what, actual[what])} instead of {expected[what]}"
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
        expected, actual = _counts(first), _counts(trial)
        # ``real_code`` names the supposed stand-ins that are judged by the effects inside them.
        for what in sorted(first.contents.keys() - self._unsteady - first.real_code):
            describe = partial(states.describe_missing, table=what, ignored=self._ignored)
            text = self._describe(describe, trial, what, first.contents, trial.contents)
            if not text or actual[what] != expected[what]:  # ``_messages`` judges the counts
                continue
            columns = states.changed_columns(first.contents, trial.contents, what, self._ignored)
            is_loss = self._has_moved_on(trial) or any(x.what == what for x in trial.skipped())
            if is_loss:
                fixes = self._for_loss(trial)
            else:
                fixes = _advice(trial).for_result(), ignore([f"{what}.{x}" for x in columns])
            text = f"{what} has other content; {text}"
            yield Symptom(what, text, fixes, is_doubtful=True, is_loss=is_loss)

    def _has_moved_on(self, trial: Trial) -> bool:
        """True if the dead attempt took an item that it did not finish, and the retry took another.

        For example, a step pops a job from a list and crashes, and its retry pops and handles the
        next job. The retry skips no effect, but the list ends up shorter than usual.
        """
        expected, actual = self._comparable(self._first.state), self._comparable(trial.state)
        has_fewer = any(states.size_of(actual, x) < states.size_of(expected, x) for x in expected)
        return has_fewer and bool(trial.prevented()) and not trial.skipped()

    def _growth(self, trial: Trial) -> Iterator[Symptom]:
        """Check the tables that the test does not reset: each must gain its usual number of
        rows.
        """
        previous, state = self._files.masked(self._previous), self._files.masked(trial.state)
        for name, expected in sorted(self._growing.items()):
            gained = states.size_of(state, name) - states.size_of(previous, name)
            if name not in state:
                # Its store was not read. That proves that nothing was added only for a file, or for
                # a table whose usual write is missing.
                if not (is_file(name) or self._lacks_write(trial, name)):
                    continue
                gained = 0
            text = f"{name} gained {gained} rows instead of {expected}"
            if gained < expected:
                yield Symptom(name, text, self._for_loss(trial), is_loss=True)
            elif gained > expected and not self._is_harmless(name):
                # Only the sign of ``gain`` matters to the advice.
                yield Symptom(name, text, _advice(trial).for_store(name, gain=1))

    def _lacks_write(self, trial: Trial, table: str) -> bool:
        """True if a step usually writes to the table, but none did in this trial."""
        return self._first.has_written(table) and not trial.has_written(table)

    def _stores(self, trial: Trial) -> Iterator[Symptom]:
        """Compare the stores that both trials have read, which are those that a step has used.

        A table that no statement has named may have been changed by a trigger, but also by the
        test. So it counts only if the test has run to its end, and no named table shows the fault.
        """
        first = self._first
        # These tables were read in only one of the two trials, so their rows cannot be compared.
        unread = {x for x in first.unread_in(trial) | trial.unread_in(first) if not is_file(x)}
        for name in sorted(unread - self._growing.keys()):
            if self._lacks_write(trial, name):
                text = f"{name} is never written"
                yield Symptom(name, text, self._for_loss(trial), is_loss=True)
            elif trial.has_written(name) and not first.has_written(name):
                self.notes.append(f"{name} is written only after a crash, so it was not compared")
        changed = [each for each in self._tables(trial) if each.subject not in unread]
        named = [x for x in changed if first.has_written(x.subject) or trial.has_written(x.subject)]
        do_unnamed_tables_count = not named and not trial.error
        for each in changed:
            if each in named or is_file(each.subject) or do_unnamed_tables_count:
                yield each

    def _tables(self, trial: Trial) -> Iterator[Symptom]:
        """Yield a symptom for each table or file whose contents differ in a harmful way."""
        expected, actual = self._comparable(self._first.state), self._comparable(trial.state)
        skipped = trial.skipped()
        advice = _advice(trial)
        describe = partial(states.describe_difference, ignored=self._ignored)
        for name in sorted(expected.keys() | actual.keys()):
            gain = states.size_of(actual, name) - states.size_of(expected, name)
            usual = {name: expected.get(name, [])}
            crashed = {name: actual.get(name, [])}
            text = self._describe(describe, trial, name, usual, crashed)
            if not text or is_leftover(name, expected):  # a stray temporary file does no harm
                continue
            is_write_skipped = any(site.mentions(name) for site in skipped)
            is_loss = is_write_skipped or self._suggests_loss(trial, gain)
            if self._is_harmless(name):
                # Permission to repeat writes does not excuse a loss, but it takes firmer evidence.
                lacks_rows = bool(states.describe_missing(usual, crashed, name, self._ignored))
                is_evident = gain < 0 or (is_write_skipped and lacks_rows)
                if not (is_loss and is_evident):
                    continue
            if is_file(name) and gain <= 0 and _has_crashed_with_open_file(trial):
                fixes = advice.for_half_file()
            elif is_loss:
                fixes = self._for_loss(trial)
            elif gain != 0:
                fixes = advice.for_store(name, gain)
            else:
                columns = states.changed_columns(usual, crashed, name, self._ignored)
                fixes = advice.for_store(name, gain, columns)
            yield Symptom(name, text, fixes, is_doubtful=gain == 0, is_loss=is_loss)

    def _suggests_loss(self, trial: Trial, gain: int) -> bool:
        """Decide whether a changed table has lost work, although no skipped effect mentions it.

        ``gain`` is how many more rows it has than usual, and is negative if it has fewer.
        """
        if gain > 0:  # extra rows point to a repetition
            return False
        if trial.skipped():
            return True
        # The retry may have filled the usual number of rows from another item.
        return gain == 0 and self._has_moved_on(trial)

    def _kept_files(self, trial: Trial) -> Iterator[Symptom]:
        """Yield a symptom for each file that is usually removed, but was not this time. Comparing
        the stores would miss it, because a trial reads only the files that it has touched.
        """
        for name in self._removals - _removals(trial):
            yield Symptom(name, f"{name} is not removed", self._for_loss(trial), is_loss=True)


def _failed_retry(trial: Trial, changed: _ChangedOutcome | None) -> Symptom | None:
    """Return a symptom if the retry keeps failing or never ends."""
    advice = _advice(trial)
    if trial.stuck:
        text = trial.stuck
    elif advice is STEP and changed is not None and changed.outcome.has_raised:
        text = changed.describe()  # on a node, this new error would reach the step's workflow
    else:
        return None
    fixes = advice.for_failure(is_waiting=trial.has_timed_out)
    return Symptom(_RETRY, text, fixes, is_loss=bool(trial.skipped()) or trial.has_timed_out)


def _excuse_for_failed_test(trial: Trial, changed: _ChangedOutcome | None) -> str | None:
    """Return why the failure of the test proves no harm, or None if it counts as a symptom."""
    if _test_misses_call(trial):
        return None
    # In a direct call, the test sees the logs, queries and duration of both attempts.
    if not trial.is_on_node and _COUNTS_WORK.search(trial.statement + trial.error):
        return "it counts logs, queries or time"
    # A workflow depends on the result of its step, but a task may well return "already done".
    if changed is not None and _advice(trial) is not STEP:
        return changed.describe_without_value()
    return None


def _test_misses_call(trial: Trial) -> bool:
    """True if the retry has skipped an effect, and an assertion about calls has failed."""
    return bool(trial.skipped() and _COUNTS_CALLS.search(trial.statement + trial.error))


def _has_crashed_with_open_file(trial: Trial) -> bool:
    """True if the fault struck while a file was being written, which can leave it incomplete."""
    site = next(iter(trial.struck.values()), None)
    return site is not None and site.is_file_write


def _removals(trial: Trial) -> Counter[str]:
    """Count the files that the steps have removed without having created them."""
    return removals([site.what for x, site in trial.points.items() if x.kind == "effect"])


def _was_skipped(trial: Trial, symptom: Symptom) -> bool:
    """True for the loss of something that the crashed call itself should have written or sent."""
    is_named = any(site.mentions_as_word(symptom.subject) for site in trial.skipped())
    return symptom.is_loss and is_named


def _has_loss(symptoms: list[Symptom]) -> bool:
    return any(each.is_loss for each in symptoms)


def _advice(trial: Trial) -> Advice:
    """The wording and fixes for the kind of code that crashed: ``STEP``, or a kind of task."""
    return next((trial.steps[point.attempt_key.step] for point in trial.struck), STEP)


def _cause(trial: Trial) -> str:
    """The description of the effect at which the fault struck."""
    return next((site.what for site in trial.struck.values()), "")


def _first_sent(what: str, *trials: Trial) -> Sent:
    """Return the first message with this description. One of the trials must have sent it."""
    return next(each for trial in trials for each in trial.sent if each.effect.what == what)


def _sent(what: str, count: int) -> str:
    return f"{what} was {'called' if what.endswith('()') else 'sent'} {_times(count)}"


def _counts(trial: Trial) -> Counter[str]:
    """How often each message has taken effect. Messages with the same idempotency key count
    once.
    """
    distinct: set[tuple[str, object]] = set()
    for index, sent in enumerate(trial.sent):
        effect = sent.effect
        # A supposed stand-in that has effects inside it is judged by those effects instead.
        if effect.what not in trial.real_code:
            identity = (index,) if effect.key is None else effect.key
            distinct.add((effect.what, identity))
    return Counter(what for what, _ in distinct)


def _times(count: int) -> str:
    return "1 time" if count == 1 else f"{count} times"


# -- findings -------------------------------------------------------------------------------------


# Except for ``kind_of``, the public functions below require a trial in which exactly one fault has
# struck.


def _report_keys(trial: Trial, symptoms: list[Symptom]) -> set[object]:
    """The keys by which ``is_new`` recognizes the same fault at another crash point."""
    [point] = trial.struck
    keys = {(point.attempt_key.step, x.is_loss, x.subject) for x in symptoms if x.subject}
    return {*keys, *(site.line for site in trial.skipped() if _has_loss(symptoms))}


def is_new(trial: Trial, symptoms: list[Symptom], reported: set[object]) -> bool:
    """False if another crash point of this test has shown the fault. A loss is new if it skips
    another line, whatever else has gone wrong in its table.
    """
    [(point, site)] = trial.struck.items()
    if (point.attempt_key.step, site.line) in reported and not _has_loss(symptoms):
        return False  # for example, a later turn of the same loop
    return not _report_keys(trial, symptoms).issubset(reported)


def mark_reported(trial: Trial, symptoms: list[Symptom], reported: set[object]) -> None:
    """Add a finding to ``reported``, so that ``is_new`` recognizes it. The set contains:

    - (step, is_loss, subject) for each symptom, and for a failure of the test that it may cause;
    - (step, line) for the line of the crash;
    - each line that the retry has skipped, if work was lost.
    """
    [(point, site)] = trial.struck.items()
    step = point.attempt_key.step
    reported |= {
        *_report_keys(trial, symptoms),
        (step, _has_loss(symptoms), _TEST),
        (step, site.line),
    }


def kind_of(trial: Trial, symptoms: list[Symptom]) -> str:
    """One of ``findings.KINDS``, or empty without symptoms."""
    if _has_loss(symptoms):
        return findings.LOST
    if not symptoms:
        return ""
    return findings.NOTE if _advice(trial).never_repeated else findings.REPEATED


def _possible(trial: Trial, symptoms: list[Symptom]) -> list[Symptom]:
    """Leave out repetitions if the code is never retried, like a Celery task without acks_late."""
    return [each for each in symptoms if each.is_loss or not _advice(trial).never_repeated]


def finding_of(first: Trial, trial: Trial, symptoms: list[Symptom], test: str) -> findings.Finding:
    """The line for the summary, and the keys for the file of known findings."""
    [(point, site)] = trial.struck.items()
    advice = _advice(trial)
    kind = kind_of(trial, symptoms)
    step = f"{advice.noun} `{point.attempt_key.step}`"
    if kind == findings.NOTE:
        at_risk = _listed([site, *trial.prevented()] if point.kind == "effect" else [])
        title = (
            f"{step} {advice.never_repeated}. A crash can lose {at_risk or 'its work'}. If it ran"
            f" again: {symptoms[0].text}"
        )
        return findings.Finding(kind, title, [], test)
    keys = []
    for symptom in _possible(trial, symptoms):
        if not symptom.subject:
            continue
        if symptom.is_loss:
            crash = f"{step} after {without_name(site.what)}"
            keys.append(findings.key_of(findings.LOST, f"{crash}: {symptom.subject}"))
        else:
            keys.append(findings.key_of(findings.REPEATED, f"{step}: {symptom.subject}"))
    return findings.Finding(kind, _title(trial), keys, test, list(map(list, first.writes)))


def _listed(sites: list[EffectSite]) -> str:
    """List the first few distinct effects with their lines."""
    names = [*dict.fromkeys(f"{site.what} ({innermost_line(site.line)})" for site in sites)]
    shown = ", ".join(names[: states.SHOWN_ROWS_MAX])
    hidden = len(names) - states.SHOWN_ROWS_MAX
    return f"{shown} and {hidden} more" if hidden > 0 else shown


def _title(trial: Trial) -> str:
    [(point, site)] = trial.struck.items()
    step = f"{_advice(trial).noun} `{point.attempt_key.step}`"
    if point.kind == "overlap":
        return f"overlap in {step}: a second attempt ran before {site.what} ({site.line})"
    return f"crash in {step} after {site.what} ({site.line})"


def report(trial: Trial, symptoms: list[Symptom], command: str) -> str:
    """Describe the fault of a trial, how to fix it, and how to see it again."""
    [point] = trial.struck
    advice = _advice(trial)
    symptoms = _possible(trial, symptoms)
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
