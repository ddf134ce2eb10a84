"""Reduces a failing scenario to the smallest one that fails in the same way.

A field that a pass changes must be part of ``_key``, or the candidate is skipped as already tried.

Uses delta debugging (Zeller and Hildebrandt 2002) in rounds of passes. Each pass tries simpler
scenarios and keeps those that still violate the same checker::

    cut       drop everything after the failure, in one attempt
    faults    minimise the set of faults
    changes   minimise the set of changes
    acts      minimise the set of client requests
    batches   minimise the set of shuffled task batches
    nodes     remove nodes
    details   of each fault and request: rounder and earlier times, shorter durations, fewer targets
    frame     shorter fault phase, no ``core``, only the invariants that are needed

Before the first round there is one guess. A violated user invariant seldom needs more than one node
that dies just after an effect on the outside world. So a crash after each effect is tried first.
Without it, much of a large scenario would have to stay, because removing any part shifts all later
events. Real steps are slower, so they get an even smaller guess first: one run with one fault.

Rounds continue until one changes nothing. The result is then *minimal*: no single fault, request or
detail can be removed. Each new candidate costs one simulation. When the budget is spent, the best
scenario so far is returned.

Every step is simpler in a well-founded order, so shrinking terminates. It uses no randomness.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import combinations
from typing import Any, Final, TypeVar

from attrs import evolve, frozen

from flowactor.errors import ConfigurationError
from flowactor.simulation.faults import Crash, Partition, PowerCut
from flowactor.simulation.outcome import Failure, Outcome
from flowactor.simulation.scenario import CompareAndSet, Invariant, Read, Scenario, Start, Write
from flowactor.simulation.shrink_steps import (
    rounder,
    simpler_acts,
    simpler_faults,
    without_later,
    without_nodes,
)

T = TypeVar("T")

Runner = Callable[[Scenario], Outcome]
"""Runs a scenario. Must be deterministic."""

BUDGET: Final = 500
"""Maximum number of runs; about a minute at core depth."""
INVARIANT: Final = re.compile(r"I\d+")
OF_VARIABLES: Final = (Write, CompareAndSet, Read)
JUST_AFTER_SECONDS: Final = 0.001
"""Delay of the crash after an effect; less than it takes to make a step's outcome durable."""
GUESSED_EFFECTS_MAX: Final = 10
"""The guess for real steps tries a fault after this many effects."""
BATCHES_MAX: Final = 4096
"""If all batches were shuffled, the search for single ones covers only the batches up to this
number.
"""


@frozen
class ShrinkProgress:
    """Reported after each simulation of a candidate.

    Attributes:
        executions: runs so far.
        budget: maximum number of runs.
        faults, acts: counts in the smallest scenario so far.
    """

    executions: int
    budget: int
    faults: int
    acts: int


@frozen
class Shrunk:
    """Result of shrinking.

    Attributes:
        scenario: the smallest failing scenario found.
        failure: how it fails.
        executions: number of runs made.
        minimal: True if no pass can simplify it further. False if the budget ran out first.
    """

    scenario: Scenario
    failure: Failure
    executions: int
    minimal: bool


def shrink(
    scenario: Scenario,
    failure: Failure,
    runner: Runner,
    *,
    budget: int = BUDGET,
    progress: Callable[[ShrinkProgress], None] = lambda _: None,
) -> Shrunk:
    """Find the smallest scenario that violates the same checker.

    Args:
        scenario: a failing scenario.
        failure: its failure.
        runner: runs candidates.
        budget: maximum number of runs.
        progress: called after each simulation.
    """
    search = _Search(scenario, failure, runner, budget, progress)
    try:
        if not (scenario.real_steps and _one_run(search)):
            _alone(search)
        while _round(search):
            pass
    except _BudgetUsedUp:
        return Shrunk(search.best, search.failure, search.executions, minimal=False)
    return Shrunk(search.best, search.failure, search.executions, minimal=True)


def fewest(items: tuple[T, ...], fails: Callable[[tuple[T, ...]], bool]) -> tuple[T, ...]:
    """A minimal subsequence of ``items`` that still fails: it passes without any single one of its
    items.

    Removes chunks of decreasing size: everything, halves, quarters, and finally single items until
    none can be removed. Assumes that ``items`` itself fails.
    """
    size = len(items)
    while size:
        before = len(items)
        start = 0
        while start < len(items):
            fewer = items[:start] + items[start + size :]
            if fails(fewer):
                items = fewer
            else:
                start += size
        if size > 1:
            size //= 2
        elif len(items) == before:
            break
    return items


class _BudgetUsedUp(Exception):
    """The budget of runs is used up."""


class _Search:
    """The smallest failing scenario so far, and every candidate tried."""

    def __init__(
        self,
        scenario: Scenario,
        failure: Failure,
        runner: Runner,
        budget: int,
        progress: Callable[[ShrinkProgress], None],
    ) -> None:
        self.best = scenario
        self.failure = failure
        self.executions = 0
        self._checker: Final = failure.checker
        self._runner: Final = runner
        self._budget: Final = budget
        self._progress: Final = progress
        self._tried: Final = {_key(scenario)}

    @property
    def is_invariant(self) -> bool:
        """True if the failure violates an invariant of flowactor, not one of the user's."""
        return INVARIANT.fullmatch(self._checker) is not None

    def effects(self, **changes: Any) -> tuple[float, ...]:
        """Run the best scenario with these changes and return the times of its outside effects, in
        seconds. Returns nothing if the scenario would be invalid.

        Raises:
            _BudgetUsedUp: the budget is used up.
        """
        try:
            candidate = evolve(self.best, **changes)
        except ConfigurationError:
            return ()
        if self.executions >= self._budget:
            raise _BudgetUsedUp
        self.executions += 1
        return self._runner(candidate).effects

    def keeps(self, **changes: Any) -> bool:
        """Try the best scenario with these changes. If it still fails in the same way, it becomes
        the best one and this returns True.

        Invalid scenarios, and candidates that were tried before, return False without a run.

        Raises:
            _BudgetUsedUp: a simulation is needed, and the budget is used up.
        """
        try:
            candidate = evolve(self.best, **changes)
        except ConfigurationError:
            return False
        key = _key(candidate)
        if key in self._tried:
            return False
        if self.executions >= self._budget:
            raise _BudgetUsedUp
        self._tried.add(key)
        self.executions += 1
        failure = self._runner(candidate).failure
        same = failure is not None and failure.checker == self._checker
        if failure is not None and same:
            self.best = candidate
            self.failure = failure
        self._progress(
            ShrinkProgress(
                self.executions, self._budget, len(self.best.faults), len(self.best.acts)
            )
        )
        return same


def _key(scenario: Scenario) -> tuple[str, tuple[Invariant, ...]]:
    """Identity of a candidate: all fields that shrinking changes. Records are compared as text,
    because arguments need not be hashable.
    """
    facts = (
        scenario.nodes,
        scenario.acts,
        scenario.faults,
        scenario.changes,
        scenario.seconds,
        scenario.core,
        scenario.old,
        scenario.idle_runs,
        scenario.waiting_runs,
        scenario.late_code,
        scenario.warm_seconds,
        scenario.direct_messages,
        scenario.sealing,
        None if scenario.deviations is None else sorted(scenario.deviations),
    )
    return repr(facts), scenario.invariants


# -- first guess --------------------------------------------------------------------------------


def _one_run(search: _Search) -> bool:
    """Try the first run alone, with a crash or a partition just after one of its effects.

    Returns True if that reproduces the failure. The guess is skipped if the scenario is already
    this small, or if one of flowactor's own invariants has failed.
    """
    best = search.best
    start = next((act for act in best.acts if isinstance(act, Start)), None)
    if start is None or search.is_invariant or len(best.faults) + len(best.acts) <= 2:
        return False
    small = {
        "acts": (evolve(start, at=0.0, client=1),),
        "changes": (),
        "core": (),
        "old": (),
        "idle_runs": None,
        "waiting_runs": None,
        "late_code": False,
        "warm_seconds": 0.0,
        "deviations": frozenset[int](),
    }

    def moments(nodes: int) -> list[float]:
        effects = search.effects(**small, nodes=nodes, faults=())[:GUESSED_EFFECTS_MAX]
        return [round(at + JUST_AFTER_SECONDS, 3) for at in effects]

    if any(isinstance(fault, Crash | PowerCut) for fault in best.faults):
        for at in moments(1):
            if search.keeps(**small, nodes=1, faults=(Crash(node=1, at=at),)):
                return True
    if any(isinstance(fault, Partition) for fault in best.faults):
        each_node_isolated = (((1,), (2, 3)), ((2,), (1, 3)), ((3,), (1, 2)))
        for at in moments(3):
            for sides in each_node_isolated:
                if search.keeps(**small, nodes=3, faults=(Partition(sides, at),)):
                    return True
    return False


def _alone(search: _Search) -> None:
    """Try a single node, without variables, that crashes just after one of the runs' effects."""
    has_crash = any(isinstance(fault, Crash | PowerCut) for fault in search.best.faults)
    if not has_crash or search.is_invariant:
        return
    run_acts = tuple(act for act in search.best.acts if not isinstance(act, OF_VARIABLES))
    alone = {
        "nodes": 1,
        "acts": run_acts,
        "changes": (),
        "core": (),
        "old": (),
        "deviations": frozenset[int](),
    }
    for at in search.effects(**alone, faults=()):
        crash = Crash(node=1, at=round(at + JUST_AFTER_SECONDS, 3))
        if search.keeps(**alone, faults=(crash,)):
            return


# -- passes -------------------------------------------------------------------------------------


def _round(search: _Search) -> bool:
    """Run every pass once, and return True if the scenario became simpler.

    The passes can ignore the result of ``fewest``, because ``search.keeps`` stores each success.
    """
    before = search.best
    for one_pass in (_cut, _faults, _changes, _acts, _batches, _nodes, _details, _frame):
        one_pass(search)
    return search.best is not before


def _cut(search: _Search) -> None:
    """Drop everything later than the failure; it cannot be the cause."""
    search.keeps(**without_later(search.best, search.failure.at_seconds))


def _faults(search: _Search) -> None:
    fewest(search.best.faults, lambda fewer: search.keeps(faults=fewer))


def _changes(search: _Search) -> None:
    fewest(search.best.changes, lambda fewer: search.keeps(changes=fewer))


def _acts(search: _Search) -> None:
    fewest(search.best.acts, lambda fewer: search.keeps(acts=fewer))


def _batches(search: _Search) -> None:
    """Reduce shuffling from all batches to none, to the first few, or to single ones."""
    if search.best.deviations is None and not search.keeps(deviations=frozenset()):
        count = 16
        while count <= BATCHES_MAX and not search.keeps(deviations=frozenset(range(count))):
            count *= 4
    fewest(
        tuple(sorted(search.best.deviations or ())),
        lambda fewer: search.keeps(deviations=frozenset(fewer)),
    )


def _nodes(search: _Search) -> None:
    """Remove one node, or two: an even cluster may tolerate more than the next smaller odd one."""
    may_shrink = not search.best.changes  # changes refer to machine numbers after the founders
    while may_shrink:
        everyone = range(search.best.nodes, 0, -1)
        removals = [*combinations(everyone, 1), *combinations(everyone, 2)]
        may_shrink = any(
            search.keeps(**without_nodes(search.best, removed)) for removed in removals
        )


def _details(search: _Search) -> None:
    """Simplify each fault, then each request, while all others stay the same."""
    for index in range(len(search.best.faults)):
        _simplest(search.best.faults, index, simpler_faults, lambda f: search.keeps(faults=f))
    for index in range(len(search.best.acts)):
        _simplest(search.best.acts, index, simpler_acts, lambda acts: search.keeps(acts=acts))


def _simplest(
    items: tuple[T, ...],
    index: int,
    simpler: Callable[[T], Iterable[T]],
    keeps: Callable[[tuple[T, ...]], bool],
) -> None:
    """Replace one item by simpler ones for as long as the scenario still fails."""
    searching = True
    while searching:
        searching = False
        for candidate in simpler(items[index]):
            changed = (*items[:index], candidate, *items[index + 1 :])
            if keeps(changed):
                items = changed
                searching = True
                break


def _frame(search: _Search) -> None:
    """Simplify the scenario's other fields."""
    search.keeps(core=())
    search.keeps(old=())
    search.keeps(idle_runs=None)
    search.keeps(waiting_runs=None)
    search.keeps(late_code=False)
    search.keeps(warm_seconds=0.0)
    search.keeps(sealing=None)
    if sealing := search.best.sealing:
        fewest(
            sealing.rotations, lambda fewer: search.keeps(sealing=evolve(sealing, rotations=fewer))
        )
    fewest(search.best.invariants, lambda fewer: search.keeps(invariants=fewer))
    while any(search.keeps(seconds=seconds) for seconds in _shorter(search.best)):
        pass


def _shorter(scenario: Scenario) -> Iterator[float]:
    """Shorter fault phases, of at least 1 second, that still contain all events.

    The recovery phase is never shortened. It is the deadline for liveness, so with less time every
    run would fail.
    """
    happens = (*scenario.faults, *scenario.changes, *scenario.acts)
    least = max([1.0, *(getattr(one, "until", None) or one.at for one in happens)])
    yield from (seconds for seconds in rounder(scenario.seconds) if least <= seconds)
