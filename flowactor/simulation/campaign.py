"""Runs a campaign of many seeds, and summarizes the outcomes.

The runs are independent, so they may execute anywhere, in parallel. If their outcomes are passed in
the order of the seeds, the summary is always the same.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from attrs import evolve, frozen

from flowactor.simulation.coverage import Coverage
from flowactor.simulation.outcome import ENDLESS, ESCAPE, Failure, Outcome
from flowactor.simulation.scenario import Scenario
from flowactor.simulation.shrink import BUDGET, Runner, ShrinkProgress, Shrunk, shrink

Draw = Callable[[int], Scenario]
"""Returns the scenario of a seed."""


@frozen
class FailedSeed:
    """A seed whose simulation failed.

    Attributes:
        seed: reproduces the failure.
        failure: of the original scenario.
        shrunk: the smallest scenario found that fails in the same way; None if it was not shrunk.
        schedule: the scenario as a Python script, shrunk if possible.
        is_refusal: the code leaves the simulation even without faults, so nothing was tested.
    """

    seed: int
    failure: Failure
    shrunk: Shrunk | None
    schedule: str
    is_refusal: bool = False

    def as_dict(self) -> dict[str, Any]:
        """The failure as JSON-like values.

        Keys:
            seed, checker, message, at_seconds: the seed, the checker that has failed, its message,
                and the virtual time.
            schedule: a Python script that repeats the failure.
            shrunk: the size of the smallest scenario found that still fails, or null.
        """
        return {
            "seed": self.seed,
            "checker": self.failure.checker,
            "message": self.failure.message,
            "at_seconds": self.failure.at_seconds,
            "schedule": self.schedule,
            "shrunk": None
            if self.shrunk is None
            else {
                "faults": len(self.shrunk.scenario.faults),
                "acts": len(self.shrunk.scenario.acts),
                "nodes": self.shrunk.scenario.nodes,
                "executions": self.shrunk.executions,
                "minimal": self.shrunk.minimal,
            },
        }


@frozen(kw_only=True)
class Campaign:
    """Summary of a campaign.

    Attributes:
        failures: failed seeds, in order.
        digests: seed -> digest, for every simulation.
        events: total number of simulated events.
        virtual_seconds: total virtual time.
        real_seconds: total real time, without shrinking.
        points: total number of moments at which a fault could be injected, such as the start of a
            step. If 0, no workflow was started and nothing about workflows was tested.
        runs: total number of workflow runs.
        waiting: ``file:line`` -> number of runs that never ended and wait there.
        failed: error -> number of runs that failed with it.
        marks: rare states that were reached, with counts.
    """

    failures: tuple[FailedSeed, ...]
    digests: Mapping[int, str]
    events: int
    virtual_seconds: float
    real_seconds: float
    points: int
    runs: int
    waiting: Mapping[str, int]
    failed: Mapping[str, int]
    marks: Coverage

    @property
    def seeds(self) -> int:
        """Number of simulations. ``runs`` counts the workflow runs inside them."""
        return len(self.digests)

    def per_second(self, amount: float) -> float:
        """``amount`` per second of real time; 0 if no time passed."""
        return amount / self.real_seconds if self.real_seconds else 0.0

    def as_dict(self) -> dict[str, Any]:
        """The summary as JSON-like values.

        Keys:
            seeds, digests: the number of seeds, and a digest of each simulation.
            failures: the seeds that have failed.
            events, events_per_second, virtual_seconds, virtual_seconds_per_second: the size and
                speed of the simulations.
            workflow_runs, points: the number of runs, and of the moments in them at which
                ``--exhaustive`` could inject a fault.
            never_ended, waiting_at: the runs that were still waiting at the end, in total and by
                ``file:line``.
            ended_in_failure, failed_with: the failed runs, in total and by error.
            marks, marks_missing: how often each rare state was reached, and the states that were
                not reached.
        """
        return {
            "seeds": self.seeds,
            "failures": [found.as_dict() for found in self.failures],
            "events": self.events,
            "events_per_second": round(self.per_second(self.events), 1),
            "virtual_seconds": round(self.virtual_seconds, 3),
            "virtual_seconds_per_second": round(self.per_second(self.virtual_seconds), 1),
            "points": self.points,
            "workflow_runs": self.runs,
            "never_ended": sum(self.waiting.values()),
            "waiting_at": dict(self.waiting),
            "ended_in_failure": sum(self.failed.values()),
            "failed_with": dict(self.failed),
            "marks": self.marks.as_dict(),
            "marks_missing": self.marks.missing(),
            "digests": {str(seed): digest for seed, digest in self.digests.items()},
        }


def play(seeds: Iterable[int], draw: Draw, runner: Runner) -> Iterator[Outcome]:
    """Run the seeds one by one, as the caller asks for outcomes.

    Raises:
        Exception: the simulator itself failed; a note names the seed.
    """
    for seed in seeds:
        try:
            yield runner(draw(seed))
        except Exception as error:
            error.add_note(f"in the run of seed {seed}")
            raise


def run_campaign(
    outcomes: Iterable[Outcome],
    draw: Draw,
    runner: Runner,
    *,
    script: Callable[[Scenario, Failure], str],
    now: Callable[[], float],
    keep_going: bool = False,
    budget: int = BUDGET,
    progress: Callable[[Outcome], None] = lambda _: None,
    shrinking: Callable[[ShrinkProgress], None] = lambda _: None,
) -> Campaign:
    """Collect outcomes and shrink the first failure.

    Args:
        outcomes: outcomes in the order of their seeds. Consumed one by one, so they may be produced
            on demand (see ``play``).
        draw: returns the scenario of a failed seed.
        runner: runs smaller candidates.
        script: writes a scenario and its failure as a script.
        now: real time in seconds.
        keep_going: continue after a failure; otherwise the first one ends the campaign.
        budget: maximum number of runs for shrinking.
        progress: called with each outcome.
        shrinking: called as shrinking proceeds.
    """
    digests: dict[int, str] = {}
    failures: list[FailedSeed] = []
    coverage = Coverage()
    events = 0
    points = 0
    virtual_seconds = 0.0
    real_seconds = 0.0
    runs = 0
    waiting = Counter[str]()
    failed = Counter[str]()
    begun = now()
    for outcome in outcomes:
        real_seconds += now() - begun
        digests[outcome.seed] = outcome.digest
        coverage.update(outcome.marks)
        events += outcome.events
        points += outcome.points
        runs += outcome.runs
        waiting.update(outcome.waiting)
        failed.update(outcome.failed)
        virtual_seconds += outcome.virtual_seconds
        progress(outcome)
        if outcome.failure is not None:
            shrink_budget = 0 if failures else budget  # only the first failure is shrunk
            failures.append(
                _found(
                    draw(outcome.seed), outcome.failure, runner, script, shrink_budget, shrinking
                )
            )
            if not keep_going:
                break
        begun = now()
    return Campaign(
        failures=tuple(failures),
        digests=digests,
        events=events,
        virtual_seconds=virtual_seconds,
        real_seconds=real_seconds,
        points=points,
        runs=runs,
        waiting=waiting,
        failed=failed,
        marks=coverage,
    )


def refused_without_faults(scenario: Scenario, failure: Failure, runner: Runner) -> Scenario | None:
    """If ``failure`` is an escape that needs none of the faults, return the scenario without them.
    Some code runs only after a fault, and then the faults help to understand the failure.
    """
    if failure.checker != ESCAPE:
        return None
    # An empty ``core`` heals all nodes, and an empty ``old`` starts none on an earlier version.
    calm = evolve(scenario, faults=(), changes=(), core=(), old=())
    again = failure if calm == scenario else runner(calm).failure
    return calm if again is not None and again.checker == ESCAPE else None


def _found(
    scenario: Scenario,
    failure: Failure,
    runner: Runner,
    script: Callable[[Scenario, Failure], str],
    budget: int,
    shrinking: Callable[[ShrinkProgress], None],
) -> FailedSeed:
    """Describe a failed seed. Shrinks it, unless ``budget`` is 0 or the code never awaits, which
    makes runs too slow.
    """
    if (calm := refused_without_faults(scenario, failure, runner)) is not None:
        return FailedSeed(scenario.seed, failure, None, script(calm, failure), is_refusal=True)
    if not budget or failure.checker == ENDLESS:
        return FailedSeed(scenario.seed, failure, None, script(scenario, failure))
    shrunk = shrink(scenario, failure, runner, budget=budget, progress=shrinking)
    return FailedSeed(scenario.seed, failure, shrunk, script(shrunk.scenario, shrunk.failure))
