"""Scenario tests: written scenarios with expectations beyond those of the checkers.

Each module in ``simulations/scenarios`` defines one. The module's docstring describes it, and the
module's name, with hyphens, is its name.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from importlib import import_module
from pkgutil import iter_modules
from typing import Final

from attrs import evolve, frozen

from flowactor.errors import ConfigurationError
from flowactor.simulation.changes import Reshape
from flowactor.simulation.coverage import Coverage
from flowactor.simulation.exhaustive import every_strike
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Disaster, OldCopy
from flowactor.simulation.outcome import Failure, Outcome
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.simulation.strike import Strike
from simulations import scenarios
from simulations.run_record import Record

Expectation = Callable[[Record], None]
"""Checks the record of a run; raises ``CheckFailed``."""

STRUCK_SECONDS: Final = 3.0
"""Twice an owner lease: another node takes over the run before the old owner returns."""


@frozen(kw_only=True)
class ScenarioTest:
    """A scenario and what is expected of it.

    Attributes:
        scenario: its seed is the first one used.
        coverage: coverage counters that at least one seed must reach. Only checked at the test's
            own ``depth``, because the timing differs at the other one.
        expectations: checked for each seed.
        open_ended: workflow ids of runs that need not end.
        strike: kind of an additional fault. It is injected at every point of the run, in one
            simulation for each point.
    """

    scenario: Scenario
    coverage: tuple[str, ...] = ()
    expectations: tuple[Expectation, ...] = ()
    open_ended: tuple[str, ...] = ()
    strike: str = ""

    @property
    def depth(self) -> Depth:
        """The depth it is written for: node if nodes join, leave, restart or use a copy of data."""
        comes_and_goes = any(not isinstance(one, Reshape) for one in self.scenario.changes)
        is_copied = any(isinstance(fault, OldCopy | Disaster) for fault in self.scenario.faults)
        return Depth.NODE if comes_and_goes or is_copied else Depth.CORE

    def at(self, depth: Depth) -> Depth:
        """The depth to use if ``depth`` is requested: a scenario with changes has only one."""
        return self.depth if self.scenario.changes else depth


@frozen
class Run:
    """One simulation of a scenario test."""

    scenario: Scenario
    strike: Strike | None
    outcome: Outcome


@frozen(kw_only=True)
class Played:
    """The result of a scenario test.

    Attributes:
        runs: number of simulations.
        failures: failed simulations.
        missing: expected counters that were never reached.
        coverage: counters that were reached, with counts.
        events, virtual_seconds: totals of all simulations.
    """

    runs: int
    failures: tuple[Run, ...]
    missing: tuple[str, ...]
    coverage: Coverage
    events: int
    virtual_seconds: float

    @property
    def passed(self) -> bool:
        """True if no simulation failed and all expected counters were reached."""
        return not self.failures and not self.missing


def find_stories() -> Mapping[str, tuple[str, ScenarioTest]]:
    """All scenario tests, sorted: name -> (description, test)."""
    found = {}
    for module_name in sorted(info.name for info in iter_modules(scenarios.__path__)):
        module = import_module(f"{scenarios.__name__}.{module_name}")
        found[module_name.replace("_", "-")] = ((module.__doc__ or "").strip(), module.STORY)
    return found


def play_once(
    story: ScenarioTest, seed: int, depth: Depth = Depth.CORE, strike: Strike | None = None
) -> Outcome:
    """Simulate a scenario test once. A failed expectation is reported as the run's failure.

    A scenario with changes always runs at its own depth.
    """
    outcome = simulate(evolve(story.scenario, seed=seed), story.at(depth), keep=True, strike=strike)
    if outcome.failure is not None:
        return outcome
    record = Record(outcome.lines)
    try:
        _check_ends(story, record)
        for expect in story.expectations:
            expect(record)
    except CheckFailed as found:
        message = str(found).removeprefix(f"{found.checker}: ")
        failure = Failure(found.checker, message, outcome.virtual_seconds)
        return evolve(outcome, failure=failure)
    return outcome


def play(
    story: ScenarioTest,
    *,
    seeds: int = 1,
    depth: Depth = Depth.CORE,
    every: int = 1,
    on_run: Callable[[Run], None] = lambda _: None,
) -> Played:
    """Run a scenario test with several seeds, beginning with that of its scenario.

    Args:
        story: the test.
        seeds: number of seeds.
        depth: simulation depth.
        every: for a test with strikes, strike only at every n-th point.
        on_run: called with each run.
    """
    first = story.scenario.seed
    failures: list[Run] = []
    coverage, runs, events, virtual_seconds = Coverage(), 0, 0, 0.0
    for seed in range(first, first + seeds):
        scenario = evolve(story.scenario, seed=seed)
        for strike in _strikes(story, seed, depth)[::every]:
            outcome = play_once(story, seed, depth, strike)
            run = Run(scenario, strike, outcome)
            runs += 1
            events += outcome.events
            virtual_seconds += outcome.virtual_seconds
            coverage.update(outcome.marks)
            on_run(run)
            if outcome.failure is not None:
                failures.append(run)
    return Played(
        runs=runs,
        failures=tuple(failures),
        missing=tuple(coverage.missing(story.coverage if story.at(depth) is story.depth else ())),
        coverage=coverage,
        events=events,
        virtual_seconds=virtual_seconds,
    )


def _strikes(story: ScenarioTest, seed: int, depth: Depth) -> Sequence[Strike | None]:
    """The strike of each run with this seed; None for a run without one."""
    if not story.strike:
        return [None]
    points = play_once(story, seed, depth).points
    return every_strike(story.strike, points, story.scenario.nodes, STRUCK_SECONDS)


def _check_ends(story: ScenarioTest, record: Record) -> None:
    """Check that every started workflow has ended. This also finds rejected starts."""
    for act in story.scenario.acts:
        if isinstance(act, Start) and act.id not in {*story.open_ended, *record.closed}:
            raise CheckFailed("ends", f"{act.id} has not ended")


def check_known(names: Iterable[str], known: Iterable[str]) -> None:
    """Check names given by a user.

    Raises:
        ConfigurationError: for an unknown name; lists the known ones.
    """
    there = sorted(known)
    for name in names:
        if name not in there:
            raise ConfigurationError(
                f"there is no scenario {name!r}: choose from {', '.join(there)}"
            )
