"""Keeps the cost of the crash test proportional to the number of paths, rather than of tests.

A fixture or a signal handler may run the same task in hundreds of tests. Once a path has passed all
its crashes in a few tests, later tests do not crash it again.

Whether a crash loses work can depend on a test's data. But a loss needs a retry that skips an
effect, so a path on which that has happened is crashed in every test. The same goes for a path
that has failed a test. A finding that the project has recorded does neither.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable
from typing import Final

from flowactor.testing.crashes.observers.files import without_name
from flowactor.testing.crashes.trial import AttemptKey, Trial

TESTS_PER_PATH: Final = 3
"""Tests differ in their data and assertions, so one is not enough."""


def paths_of(trial: Trial) -> dict[AttemptKey, Hashable]:
    """The path of each attempt. Loops with two or more iterations have the same path.

    Calls in fixtures have paths of their own, so they never replace the tests of the task itself.
    """
    effects = defaultdict[AttemptKey, Counter[Hashable]](Counter)
    # Each of its points is an effect at which an attempt can be crashed, and ``attempt_key``
    # identifies that attempt.
    for point, site in trial.points.items():
        effects[point.attempt_key][point.kind, without_name(site.what), site.line] += 1
    paths: dict[AttemptKey, Hashable] = {}
    for attempt_key, counts in effects.items():
        sequence = tuple((effect, count > 1) for effect, count in counts.items())
        paths[attempt_key] = (
            attempt_key.key,
            attempt_key.attempt,
            attempt_key in trial.in_fixtures,
            sequence,
        )
    return paths


class TestedPaths:
    """The paths that this process has crashed so far."""

    def __init__(self) -> None:
        self._tests: Final = Counter[Hashable]()
        self._suspects: Final[set[Hashable]] = set()

    def is_covered(self, path: Hashable) -> bool:
        """True if further tests need not crash this path."""
        return self._tests[path] >= TESTS_PER_PATH and path not in self._suspects

    def count_test(self, paths: Iterable[Hashable]) -> None:
        """A test has crashed these paths at all their points."""
        self._tests.update(set(paths))

    def suspect(self, path: Hashable) -> None:
        """Crash this path in every test."""
        self._suspects.add(path)
