"""Prints the "crash test" section at the end of pytest's output.

Each test attaches a ``Result`` to its pytest report, and ``Summary`` collects the results from the
reports. This also works under pytest-xdist, whose controller receives only the workers' reports.

Known findings were saved earlier with ``--crash-record``. The summary lists the new findings, the
known findings that no longer occur, and everything that could not be checked.
"""

from collections import Counter
from typing import Any, Final

import pytest
from attrs import asdict, define, field

from flowactor.testing.crashes.findings import FILE, NOTE, Finding, KnownFindings, ranked

NO_STEP: Final = "ran no step"
NO_POINT: Final = "had no crash point"
LEFT_OUT: Final = "left out"
# The options with which pytest may run only some of the tests in a file.
_FILTERS: Final = ("keyword", "markexpr", "deselect", "lf", "stepwise", "maxfail")


@define
class Result:
    """What the crash test has found in one test.

    Attributes:
        reports: the full text of each finding, in the order of ``findings``.
        notes, own_notes: what was not checked. The latter need the name of the test.
        steps: the names of the steps that were crashed.
        points: the counts for the last line, by their label. ``NO_STEP``, ``NO_POINT`` and
            ``LEFT_OUT`` count tests, and all other labels count crash points.
        listing: a line for each crash point, which ``pytest -v`` prints.
        is_complete: all crash points were tried, so a finding that is missing has gone.
    """

    findings: list[Finding] = field(factory=list)
    reports: list[str] = field(factory=list)
    notes: list[str] = field(factory=list)
    own_notes: list[str] = field(factory=list)
    steps: list[str] = field(factory=list)
    points: dict[str, int] = field(factory=dict)
    listing: list[str] = field(factory=list)
    is_complete: bool = True

    def count(self, what: str, number: int = 1) -> None:
        """Count crash points or tests for the last line."""
        self.points[what] = self.points.get(what, 0) + number

    def attach(self, report: Any) -> None:
        """Add it to a report as plain values, which pytest-xdist can send."""
        report.crash_test = asdict(self)


def relative(config: pytest.Config, text: str) -> str:
    """The text with paths that are relative to the working directory."""
    return text.replace(f"{config.invocation_params.dir}/", "")


class Summary:
    """The pytest hooks that collect the results and print the summary."""

    def __init__(self, config: pytest.Config, known: KnownFindings) -> None:
        self._config: Final = config
        self._known: Final = known
        self._results: Final[dict[str, Result]] = {}
        self._ran: Final[set[str]] = set()
        self._gone: list[str] = []  # the keys of known findings that no longer occur
        self._recorded: int | None = None  # how many lines ``--crash-record`` wrote, if it ran

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Collect the result of a test."""
        self._ran.add(report.nodeid)
        if fields := getattr(report, "crash_test", None):
            findings = [Finding(**each) for each in fields["findings"]]
            self._results[report.nodeid] = Result(**fields | {"findings": findings})

    @property
    def _findings(self) -> list[Finding]:
        return [each for result in self._results.values() for each in result.findings]

    def pytest_sessionfinish(self, exitstatus: int) -> None:
        """Compare the findings with the known ones, and record them if that was requested."""
        # A worker of pytest-xdist, or a session that was cut short, has only some of the results.
        if hasattr(self._config, "workerinput") or exitstatus > pytest.ExitCode.TESTS_FAILED:
            return
        self._gone = self._known.gone(self._findings, self._was_examined)
        if self._config.getoption("crash_record"):
            self._recorded = self._known.write(self._findings, self._gone)

    def _was_examined(self, test: str) -> bool:
        """True if this session can tell whether the known findings of ``test`` still occur.

        It can if all crash points of the test were tried, or if the test no longer exists. A test
        counts as removed if its file is gone, or if the file ran unfiltered without that test.
        """
        if test in self._ran:
            return test in self._results and self._results[test].is_complete
        file = test.partition("::")[0]
        config = self._config
        is_filtered = any(config.getoption(x, None) for x in _FILTERS) or "::" in str(config.args)
        has_file_run = not is_filtered and any(x.startswith(f"{file}::") for x in self._ran)
        return has_file_run or not (config.rootpath / file).exists()

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """Say what was found, what was tested, and what was not."""

        def say(text: str, **markup: bool) -> None:
            terminalreporter.line(relative(self._config, text), **markup)

        results = dict(sorted(self._results.items()))
        terminalreporter.section("crash test")
        if self._config.option.verbose > 0:
            for result in results.values():
                for line in result.listing:
                    say(line)
        findings = list(ranked(self._findings))
        new_by_title = {(x.kind, x.title): x for x in findings if not self._known.has(x)}
        for each in new_by_title.values():
            say(f"{each.kind}: {each.title}", red=each.kind != NOTE)
        steps = {step for result in results.values() for step in result.steps}
        for note in self._notes(results, steps):
            say(f"not checked: {note}", yellow=True)
        for key in self._gone:
            say(f"no longer occurs: {key}", green=True)
        if self._recorded is not None:
            say(f"{FILE} now has {_counted(self._recorded, 'line')} with known findings")
        elif known := sum(map(self._known.has, findings)):
            say(f"{_counted(known, 'known finding')} in {FILE}")
        points = sum((Counter(each.points) for each in results.values()), Counter[str]())
        test_labels = [x for x in (LEFT_OUT, NO_POINT, NO_STEP) if points[x]]
        parts = [
            f"{_counted(points['tested'], 'crash point')} tested in {_counted(len(steps), 'step')}",
            *(f"{points[x]} {x}" for x in points if x not in ("tested", *test_labels)),
            *(f"{_counted(points[x], 'test')} {x}" for x in test_labels),
        ]
        say(", ".join(parts), yellow=not points["tested"])

    def _notes(self, results: dict[str, Result], steps: set[str]) -> list[str]:
        """List each note once. A note about particular tests names the first of them."""
        tests: dict[str, list[str]] = {}
        for test, result in results.items():
            for note in result.notes:
                tests.setdefault(note, [])
            for note in dict.fromkeys(result.own_notes):
                tests.setdefault(note, []).append(test)
        for target in self._config.getoption("crash_function"):
            if target.partition(":")[2] not in steps:
                tests[f"{target} was not crashed in any test"] = []
        return [f"{_named(names)}: {note}" if names else note for note, names in tests.items()]


def _named(tests: list[str]) -> str:
    return tests[0] + (f" and {_counted(len(tests) - 1, 'other test')}" if tests[1:] else "")


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
