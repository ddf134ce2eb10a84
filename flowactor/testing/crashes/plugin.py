"""The pytest hooks of ``--crash-test``. pytest loads this module only if that option is given.

For each test:

1. ``pytest_runtest_protocol`` runs the ``first`` trial without faults. It collects the crash
   points. A test that fails or runs no step is reported as usual.
2. ``_examine`` checks whether the test may be repeated. It must not contact a remote host.
3. ``_crash`` repeats it without faults, so that the ``Judge`` learns what varies anyway, and then
   once for each chosen point.
4. pytest gets only the reports of the first trial, which are turned into a failure if a crash has
   done damage that the project has not recorded as known.

Throughout this file, ``seconds`` is how long the first trial took.

A change must preserve these rules (see ``tests/ext/crashes/test_crash_test.py``):

- Call ``judge.symptoms`` exactly once for each trial with a fault, even if nothing was struck. It
  remembers the size of tables that keep growing. That is why it comes first in conditions.
- ``result.findings`` and ``result.reports`` are parallel lists.
- Clear ``result.is_complete`` if points are left to other tests or sessions. Otherwise
  ``--crash-record`` deletes their known findings.
"""

import os
import shlex
import traceback
import warnings
from collections import Counter
from collections.abc import Callable, Collection, Generator, Hashable, Sequence
from contextlib import nullcontext, suppress
from typing import Any, Final

import pytest
from _pytest.runner import runtestprotocol  # the usual way in which plugins repeat a test
from attrs import field, fields_dict, frozen

from flowactor.cluster.attempts.step_probe import PROBES
from flowactor.concurrency.system_clock import monotonic
from flowactor.testing.crashes import findings, verdicts
from flowactor.testing.crashes.findings import Finding, KnownFindings
from flowactor.testing.crashes.hosts import HOSTS
from flowactor.testing.crashes.observers import django, fakes, unobservable_libraries
from flowactor.testing.crashes.patching import replace
from flowactor.testing.crashes.paths import TestedPaths, paths_of
from flowactor.testing.crashes.sources import is_test_file
from flowactor.testing.crashes.summary import LEFT_OUT, NO_POINT, NO_STEP, Result, Summary, relative
from flowactor.testing.crashes.trial import AttemptKey, FaultPoint, Trial
from flowactor.testing.crashes.watchdog import Watchdog

POINTS_PER_LINE: Final = 4
"""Of a loop, only the first iterations and the last one are tested."""
CONFIRMATIONS: Final = 3
"""How often a crash is repeated if it has only changed a value."""
_SUBTESTS: Final = (
    "unittest.case:TestCase.subTest",
    "_pytest.subtests:Subtests.test",
    "pytest_subtests.plugin:SubTests.test",
)
_CLEANUP_WARNINGS: Final = (
    ResourceWarning,
    RuntimeWarning,
    pytest.PytestUnraisableExceptionWarning,
)


def _patterns(given: object) -> tuple[str, ...]:
    if not isinstance(given, list | tuple) or not all(isinstance(each, str) for each in given):
        raise TypeError(f"{given!r:.80} is not a list of strings")
    return tuple(given)


@frozen(kw_only=True)
class _Options:
    """The arguments of ``@pytest.mark.crash_test``."""

    may_repeat: tuple[str, ...] = field(default=(), converter=_patterns)
    ignore: tuple[str, ...] = field(default=(), converter=_patterns)
    skip: bool = False

    @staticmethod
    def of(item: pytest.Item) -> "_Options":
        """Combine the markers of the test, its class and its module."""
        every = [_Options(*each.args, **each.kwargs) for each in item.iter_markers("crash_test")]
        return _Options(
            may_repeat=[what for each in every for what in each.may_repeat],
            ignore=[what for each in every for what in each.ignore],
            skip=any(each.skip for each in every),
        )


class CrashTest:
    """The pytest plugin that repeats each test with crashes. One instance serves all tests."""

    def __init__(self, config: pytest.Config) -> None:
        self._config: Final = config
        self._trial: Trial | None = None  # None between trials
        self._timeout: Any = None  # pytest-timeout's settings, if its timer spans the whole test
        self._known: Final = KnownFindings(config.rootpath)
        config.pluginmanager.register(Summary(config, self._known), "flowactor-crash-summary")
        # The test that first reported each finding, so that later tests can refer to it.
        self._reported: Final[dict[object, str]] = {}
        self._paths: Final = TestedPaths()
        for target in _SUBTESTS:
            replace(target, _unless_repeated, is_optional=True)
        self._harmless: tuple[str, ...] = ()  # the current test's ``may_repeat`` patterns
        HOSTS.allowed = config.getoption("crash_allow_host")

    # -- running the trials -----------------------------------------------------------------------

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool:
        """Report the test's first execution, with the faults that its repetitions have found."""
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        HOSTS.remote.clear()
        self._harmless = ()
        started = monotonic()
        with suppress(TypeError):  # ``_examine`` reports an invalid marker
            self._harmless = _Options.of(item).may_repeat
        first = Trial(harmless=self._harmless)
        reports = self._play(item, first)
        if all(each.passed and not hasattr(each, "wasxfail") for each in reports):
            result = Result(points={NO_STEP: 1})
            if first.steps:
                result = self._examine(item, first, monotonic() - started)
            call: Any = next((each for each in reports if each.when == "call"), reports[0])
            if text := self._failure(result):
                call.outcome, call.longrepr = "failed", relative(self._config, text)
            result.attach(call)
        state = item.session._setupstate  # noqa: SLF001  # the wider fixtures have been kept so far
        ending = pytest.CallInfo.from_call(lambda: state.teardown_exact(nextitem), "teardown")
        if ending.excinfo is not None:
            reports[-1] = pytest.TestReport.from_item_and_call(item, ending)
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def _failure(self, result: Result) -> str:
        """Join the reports that fail the test, with lost work first. Known findings are left out,
        unless the user has asked for one point with ``--crash-point``.
        """
        option = self._config.option
        pairs = zip(result.findings, result.reports, strict=True)
        texts = []
        for finding, text in sorted(pairs, key=lambda pair: findings.KINDS.index(pair[0].kind)):
            if finding.kind == findings.NOTE:
                continue
            is_being_recorded = option.crash_record and finding.keys
            if option.crash_point or not (self._known.has(finding) or is_being_recorded):
                texts.append(text)
        return "\n\n".join(texts)

    def _play(self, item: Any, trial: Trial) -> list[pytest.TestReport]:
        """Execute the test with new function-scoped fixtures, and store any failure in
        ``trial``.
        """
        function = getattr(item, "_obj", None)  # pytest-trio replaces it in each execution
        PROBES.active = self._trial = trial  # nodes and direct calls find the trial there
        try:
            # Naming the parent as the next item keeps the fixtures of wider scopes alive.
            reports = runtestprotocol(item, log=False, nextitem=item.parent)
        finally:
            PROBES.active = self._trial = None
        if function is not None and not hasattr(function, "__self__"):
            item.obj = function
        report = next((each for each in reports if each.failed), None)
        if report is not None:
            crash = getattr(report.longrepr, "reprcrash", None)
            message = crash.message if crash else report.longreprtext
            trial.error = next(iter(message.splitlines()), "") or "it has no message"
            trial.traceback = report.longreprtext
        return reports

    def _repeat(
        self,
        item: pytest.Item,
        first: Trial,
        seconds: float,
        targets: Collection[FaultPoint] = (),
        *,
        answers_reads: bool = False,
    ) -> Trial:
        """Run the test again with faults at ``targets``. ``seconds`` is how long the first trial
        took, from which the watchdog derives its timeout.
        """
        trial = Trial(targets, first, self._harmless)
        cached = django.cached_keys()
        trial.answers_reads = answers_reads
        if (timeout := self._timeout) is not None:  # each repetition gets the whole time
            item.config.hook.pytest_timeout_cancel_timer(item=item)
            item.config.hook.pytest_timeout_set_timer(item=item, settings=timeout)
        HOSTS.is_repetition = True
        try:
            with warnings.catch_warnings(), Watchdog(trial, seconds).watching():
                if targets:  # a dead attempt neither closes its files nor awaits its coroutines
                    for kind in _CLEANUP_WARNINGS:
                        warnings.simplefilter("ignore", kind)
                self._play(item, trial)
        finally:
            django.forget_keys(cached)  # removes the keys that this trial has added to the caches
            HOSTS.is_repetition = False
        if trial.has_timed_out:
            trial.error = trial.stuck
        if targets and trial.error and not trial.struck and not HOSTS.remote:
            raise verdicts.NotRepeatableError(f"it fails before its crash point: {trial.error}")
        return trial

    @pytest.hookimpl(optionalhook=True, tryfirst=True)
    def pytest_timeout_set_timer(self, settings: Any) -> None:
        """Remember the timeout of the test."""
        self._timeout = None if settings.func_only else settings

    @pytest.hookimpl(optionalhook=True, tryfirst=True)
    def pytest_timeout_cancel_timer(self) -> None:
        """Forget it, because the next test may have none."""
        self._timeout = None

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, object, None]:
        """Do not crash the steps that a fixture of a wider scope calls directly, because a
        repetition of the test would not set up that fixture again.
        """
        if (trial := self._trial) is None or fixturedef.scope == "function":
            yield
            return
        before = trial.is_in_wide_fixture
        trial.is_in_wide_fixture = True
        yield
        trial.is_in_wide_fixture = before

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> None:
        """Remember the statement of the test that has failed."""
        if self._trial is not None and call.excinfo is not None and not self._trial.statement:
            frames = traceback.extract_tb(call.excinfo.tb)
            lines = (each.line or "" for each in frames if is_test_file(each.filename))
            self._trial.statement = " ".join(lines)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_call(self) -> Generator[None, object, None]:
        """Read the stores before the fixtures clean up."""
        if self._trial is not None:
            # The test's body has not begun, so all points so far belong to its fixtures.
            self._trial.in_fixtures.update(point.attempt_key for point in self._trial.points)
        yield
        if self._trial is not None:
            self._trial.read_stores()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self) -> None:
        """Remove the locks of dead attempts, which could block fixtures or later tests."""
        if self._trial is not None:
            self._trial.remove_locks()

    # -- choosing the trials ----------------------------------------------------------------------

    def _examine(self, item: pytest.Item, first: Trial, seconds: float) -> Result:
        """Crash-test a test that has passed, or explain in the result why that is not possible."""
        try:
            options = _Options.of(item)
        except TypeError as error:
            text = f"@pytest.mark.crash_test accepts {', '.join(fields_dict(_Options))}: {error}"
            finding = Finding(findings.UNTESTED, text, [], item.nodeid)
            return Result([finding], [text], is_complete=False)
        if options.skip:
            return Result(points={LEFT_OUT: 1})
        if not first.points:
            return Result(notes=[*first.notes], points={NO_POINT: 1})
        if hasattr(getattr(item, "obj", None), "hypothesis"):
            return Result(
                own_notes=["left out, because Hypothesis varies it"], points={LEFT_OUT: 1}
            )
        result = Result(is_complete=not self._config.option.crash_point)
        # A step has only now imported a fake, or shown that its savepoints are not commits.
        # Either changes the crash points, so they are collected again.
        if (fakes.find_fake_classes() or first.real_savepoints) and not HOSTS.remote:
            again = self._repeat(item, first, seconds)
            first = first if again.error else again
        judge = verdicts.Judge(first, options.ignore)
        refusal = ""  # why the test cannot be crash-tested, if it cannot
        try:
            if not HOSTS.remote:
                self._crash(item, first, judge, seconds, result)
        except verdicts.NotRepeatableError as error:
            ids = ", and give each run a new workflow id" if first.is_on_node else ""
            refusal = (
                f"the test is not repeatable: {error}\n  fix: reset what it changes in a"
                f" function-scoped fixture{ids}\n  or:  mark it with"
                " @pytest.mark.crash_test(skip=True)"
            )
        if HOSTS.remote:
            host = min(HOSTS.remote)
            refusal = (
                f"the test contacts {host}, where its effects would be"
                f" repeated\n  If that is a test server, pass --crash-allow-host {host}"
            )
        if refusal and first.is_on_node:
            key = findings.key_of(findings.UNTESTED, item.nodeid)
            result.findings.append(Finding(findings.UNTESTED, item.nodeid, [key], item.nodeid))
            result.reports.append(f"not crash-tested, because {refusal}")
        elif refusal:  # a unit test, which runs no node, gets a note instead of failing
            result.count(LEFT_OUT)
            judge.notes.append(refusal)
        result.is_complete &= not refusal
        result.notes += [*first.notes, *judge.uncertain, *unobservable_libraries()]
        result.own_notes += judge.notes  # unlike ``notes``, these are shown with the test's name
        return result

    def _crash(
        self,
        item: pytest.Item,
        first: Trial,
        judge: verdicts.Judge,
        seconds: float,
        result: Result,
    ) -> None:
        """Repeat the test with a crash at each chosen point, and add the findings to ``result``."""
        names = _names_of(first.points)
        paths = paths_of(first)
        if wanted := self._config.getoption("crash_point"):
            points = [each for each in first.points if names[each] == wanted]
        else:
            points = self._worth_testing(first, paths, result)
        if not points:
            return
        # Steps without effects rarely go wrong, so they are first crashed all in one trial.
        ends = [x for x in points if x.kind == "end" and not first.points[x].is_at_most_once]
        points = [x for x in points if x not in ends]
        # Learning costs a trial, so it is put off if the steps have had no effects to compare.
        has_learned = bool(points or first.touched)
        if has_learned:
            judge.learn(self._repeat(item, first, seconds))
        if ends:
            trial = self._repeat(item, first, seconds, ends)
            if judge.symptoms(trial) or len(trial.struck) < len(ends):
                points += ends  # crash them one by one, to find out which is at fault
            else:
                _count_as_tested(ends, trial, result)
                result.listing += [_listed(item, first, x, names[x], "ok") for x in ends]
        if points and not has_learned:
            judge.learn(self._repeat(item, first, seconds))
        reported: set[object] = set()  # keeps one problem from being reported at several points
        for point in points:
            if HOSTS.remote:  # a repetition has contacted a remote host, so no more are allowed
                return
            trial = self._repeat(item, first, seconds, [point])
            symptoms = judge.symptoms(trial)
            result.count("tested" if trial.struck else "not reached again")
            result.notes += trial.notes
            if self._needs_every_test(first, trial, symptoms):
                self._paths.suspect(paths[point.attempt_key])
            if not trial.struck or HOSTS.remote:
                result.listing.append(_listed(item, first, point, names[point], "not reached"))
                continue
            result.steps.append(point.attempt_key.step)
            is_new = verdicts.is_new(trial, symptoms, reported)
            if is_new and all(each.is_doubtful for each in symptoms):  # only values differ
                symptoms = self._confirmed(item, first, trial, judge, seconds)
            elif is_new and judge.may_count_reads(trial, symptoms):
                # The test may only count the reads of a mock. Try again, and give the retry the
                # earlier answers, so that the mock does not see its reads.
                again = self._repeat(item, first, seconds, [point], answers_reads=True)
                if not judge.symptoms(again) and again.struck:
                    symptoms = []
            kind = verdicts.kind_of(trial, symptoms)
            verdict = {"": "ok", findings.NOTE: "noted"}.get(kind, "FAILED")
            result.listing.append(_listed(item, first, point, names[point], verdict))
            if is_new and symptoms:
                verdicts.mark_reported(trial, symptoms, reported)
                finding = verdicts.finding_of(first, trial, symptoms, item.nodeid)
                result.findings.append(finding)
                result.reports.append(self._report(item, trial, names[point], symptoms, finding))
        self._paths.count_test(paths.values())

    def _worth_testing(
        self, first: Trial, paths: dict[AttemptKey, Hashable], result: Result
    ) -> list[FaultPoint]:
        """Return the points to crash at, and count the others in ``result``."""
        points = self._chosen(first)
        result.count("skipped in loops", len(self._eligible(first)) - len(points))
        if self._config.option.crash_record:
            return points
        # A path is covered once enough other tests have crashed it, unless one of them has marked
        # it with ``suspect``.
        covered = {each for each in points if self._paths.is_covered(paths[each.attempt_key])}
        result.count("covered by other tests", len(covered))
        result.is_complete &= not covered
        return [each for each in points if each not in covered]

    def _needs_every_test(
        self, first: Trial, trial: Trial, symptoms: list[verdicts.Symptom]
    ) -> bool:
        """True if this crash may do harm in other tests that the project does not know about."""
        if not trial.struck:
            return True
        fails = verdicts.kind_of(trial, symptoms) in (findings.LOST, findings.REPEATED)
        if fails and not self._known.has(verdicts.finding_of(first, trial, symptoms, "")):
            return True
        # A skipped effect that does no harm here may lose work with the data of another test.
        return bool(trial.skipped()) and not any(each.is_loss for each in symptoms)

    def _confirmed(
        self, item: pytest.Item, first: Trial, trial: Trial, judge: verdicts.Judge, seconds: float
    ) -> list[verdicts.Symptom]:
        """Repeat a crash that has only changed a value, and return the symptoms that persist.

        A value may also differ because of a clock or a race. So it counts only if it stays the same
        without the fault, and differs each time with it.
        """
        for _ in range(CONFIRMATIONS):
            judge.learn(self._repeat(item, first, seconds))
            if not judge.differences(trial):
                return []
            again = self._repeat(item, first, seconds, trial.struck)
            if not judge.symptoms(again) and again.struck:
                judge.notes.append(
                    f"{judge.differences(trial)[0].subject} differed after a crash, but not when"
                    " that crash was repeated"
                )
                return []
        return judge.differences(trial)

    def _report(
        self,
        item: pytest.Item,
        trial: Trial,
        name: str,
        symptoms: list[verdicts.Symptom],
        finding: Finding,
    ) -> str:
        """Return the text for a finding, or refer to the test that has already reported it."""
        text = verdicts.report(trial, symptoms, self._command(item, name))
        if self._config.getoption("crash_point"):
            return f"{text}\n\n{trial.traceback}".strip()
        first_test = self._reported.setdefault((finding.title, *finding.keys), item.nodeid)
        return (
            text
            if first_test == item.nodeid
            else f"{finding.title}\n  the same fault as in {first_test}"
        )

    def _eligible(self, first: Trial) -> list[FaultPoint]:
        """Return the crash points, followed by the overlap points if ``--crash-overlap`` is set."""
        overlaps = self._config.getoption("crash_overlap")
        points = (each for each in first.points if overlaps or each.kind != "overlap")
        return sorted(points, key=lambda each: each.kind == "overlap")

    def _chosen(self, first: Trial) -> list[FaultPoint]:
        """The eligible points, without the middle iterations of loops."""
        points = self._eligible(first)
        by_line: dict[object, list[FaultPoint]] = {}
        for each in points:
            by_line.setdefault((each.attempt_key.step, each.kind, first.points[each]), []).append(
                each
            )
        skipped = {x for same in by_line.values() for x in same[POINTS_PER_LINE - 1 : -1]}
        return [each for each in points if each not in skipped or each.kind == "end"]

    def _command(self, item: pytest.Item, name: str) -> str:
        """Return the shell command that repeats this test with only the crash point ``name``."""
        options = [word for host in HOSTS.allowed for word in ("--crash-allow-host", host)]
        if self._config.getoption("crash_tasks"):
            options.append("--crash-tasks")
        options += (f"--crash-function={x}" for x in self._config.getoption("crash_function"))
        test = os.path.relpath(item.path, self._config.invocation_params.dir)
        test += "".join(item.nodeid.partition("::")[1:])
        return shlex.join(["pytest", test, "--crash-test", *options, "--crash-point", name])


def _count_as_tested(points: list[FaultPoint], trial: Trial, result: Result) -> None:
    """Record in ``result`` that one trial has crashed at all these points."""
    result.count("tested", len(points))
    result.steps += (each.attempt_key.step for each in points)
    result.notes += trial.notes


def _unless_repeated(subtest: Callable[..., Any]) -> Callable[..., Any]:
    """Disable subtests in repetitions. pytest reports a failed subtest immediately, whereas a
    failure after a crash must go to the judge.
    """
    return lambda *args, **kwargs: (
        nullcontext() if HOSTS.is_repetition else subtest(*args, **kwargs)
    )


def _listed(item: pytest.Item, first: Trial, point: FaultPoint, name: str, verdict: str) -> str:
    """Return the line that ``pytest -v`` prints for one crash point."""
    site = first.points[point]
    side = "before" if point.kind == "overlap" else "after"
    return f"{item.nodeid} {name} {side} {site.what} ({site.line}) {verdict}"


def _names_of(points: Sequence[FaultPoint] | dict[FaultPoint, Any]) -> dict[FaultPoint, str]:
    """Names for ``--crash-point`` that do not depend on the order of concurrent steps."""
    counts = Counter[str]()
    names = {}
    for point in sorted(points):
        kind = "overlap" if point.kind == "overlap" else ""
        prefix = f"{point.attempt_key.step}:{kind}"
        counts[prefix] += 1
        names[point] = f"{prefix}{counts[prefix]}"
    return names
