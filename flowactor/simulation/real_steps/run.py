"""Runs a scenario with real steps, and compares the outside state and the outcomes of the workflows
against a run without faults.

The user's *setup function* resets the test systems, and the *state function* reads them.
``Outside`` records which steps ran, crashed or were repeated. The *reference* is the same scenario
without faults. For example, if a step inserts a row again after a crash, the state has one more row
than the reference, and the check fails.

If the requests only start runs, the reference starts them one after another on one node. It is made
twice with different seeds, which shows which columns hold generated values. Invariants and the
state function run after the simulation has ended, in the caller's thread. The trace digest leaves
out the contents of log entries, which contain real ids and times.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from attrs import evolve, frozen

from flowactor.cluster.system_clock import SystemClock
from flowactor.errors import (
    ConfigurationError,
    StepTimedOut,
    TooSlowError,
    WorkflowCancelled,
    WorkflowTimedOut,
    WorldError,
)
from flowactor.limits import NANOSECONDS
from flowactor.simulation.coverage import OUTCOME_UNKNOWN
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.outcome import Failure, Outcome
from flowactor.simulation.real_steps.outside import Outside, blaming, outside_world
from flowactor.simulation.real_steps.states import (
    Ignored,
    State,
    describe_difference,
    generated_parts,
    read_state,
)
from flowactor.simulation.scenario import (
    AskQuery,
    CompareAndSet,
    Read,
    Scenario,
    Start,
    Write,
    name_of,
)
from flowactor.simulation.trace import Kind
from flowactor.simulation.world import World

NOT_COMPARED: Final = "state not compared"
"""Counts the runs whose workflows took another path than without faults, for a valid reason."""

_DELAYS: Final = StepTimedOut, TooSlowError, WorkflowCancelled, WorkflowTimedOut, WorldError
"""Errors that a fault may cause in correct code, because it delays the run."""

START_GAP_SECONDS: Final = 10.0
"""Virtual time between two starts in a run without faults."""

_Unrelated = AskQuery | CompareAndSet | Read | Write
"""Requests that have no influence on steps."""

Simulate = Callable[[Scenario], Outcome]


@frozen
class _Played:
    """A simulation. It has a ``world`` and a ``state`` unless it failed."""

    outcome: Outcome
    outside: Outside
    world: World | None = None
    state: State | None = None

    @property
    def path(self) -> set[str]:
        """The steps that ran, and the runs that stayed open."""
        assert self.world is not None, "the run has passed"
        steps = {f"step {step} of {workflow_id!r}" for workflow_id, step in self.outside.attempts}
        return steps | {f"the wait of {workflow_id!r}" for workflow_id in self.world.unfinished}

    def mishaps(self) -> Iterator[tuple[str, str]]:
        """Yield (kind, description) for each workflow that has failed or is still waiting.

        The kind is the name of the error's class, or "" for a workflow that waits.
        """
        assert self.world is not None, "the run has passed"
        for workflow_id, result in self.world.results.items():
            if isinstance(result, BaseException) and not _is_delay(result):
                kind = type(result).__name__
                yield kind, f"run {workflow_id!r} fails with {kind}: {result}"
        for workflow_id, run in self.world.unfinished.items():
            yield "", f"run {workflow_id!r} waits forever at {run.waits_at}"


@frozen
class Reference:
    """A run without faults.

    Attributes:
        played: the run.
        ignored: the parts of its state that are generated; None if the state cannot be compared.
        unsteady: the steps that only one of two such runs has called, and the workflows that have
            stayed open in only one of them.
    """

    played: _Played
    ignored: Ignored | None
    unsteady: tuple[str, ...] = ()


References = dict[str, Reference]
"""The runs without faults that were already made for one app, setup and state function."""


def simulate_real(
    scenario: Scenario, run: Simulate, run_plainly: Simulate, references: References
) -> Outcome:
    """Simulate a scenario that has real steps.

    Args:
        scenario: what to simulate.
        run: simulates it, with the strike of an exhaustive search, if any.
        run_plainly: simulates it without a strike.
        references: a cache of the runs without faults. New runs are added to it.

    Raises:
        ConfigurationError: the setup function, the lifespan or the state function failed, or runs
            without faults leave different states.
    """
    if scenario.state is not None:  # first, so that the user can inspect what a failed run has left
        _reference(scenario, run_plainly, references)
    played = _play(scenario, run)
    outcome = played.outcome
    world = played.world
    outside = played.outside
    if outcome.failure is not None or world is None:
        return outcome
    # Without a state function, compare only if a step was disturbed and a run failed or hangs.
    has_suffered = bool(outside.crashed or outside.repeated) and any(played.mishaps())
    if scenario.state is None and not has_suffered:
        return outcome
    return _compare_with_reference(
        scenario, played, run_plainly, references, has_suffered=has_suffered
    )


def _compare_with_reference(
    scenario: Scenario,
    played: _Played,
    run_plainly: Simulate,
    references: References,
    *,
    has_suffered: bool,
) -> Outcome:
    """Return the outcome of ``played``, as a failure if it differs from a run without faults.

    The states are compared first. The workflows' outcomes are compared only with ``has_suffered``,
    which means that a step crashed or was repeated, and a workflow failed or hangs.
    """
    outcome = played.outcome
    world = played.world
    assert world is not None, "the run has passed"
    started_ids = world.results.keys() | world.unfinished.keys()
    unstarted_ids = {act.id for act in scenario.acts if isinstance(act, Start)} - started_ids
    # A client may have given up before its run had started.
    acts = tuple(act for act in scenario.acts if getattr(act, "id", None) not in unstarted_ids)
    reference = _reference(evolve(scenario, acts=acts), run_plainly, references)
    if (failure := reference.played.outcome.failure) is not None:
        return _failed(outcome, evolve(failure, message=f"without faults, {failure.message}"))
    may_race = bool(scenario.faults) and _may_race(scenario)
    has_raced = may_race and played.path != reference.played.path
    # Correct code may leave another state if a request arrived at another moment, or if an
    # at-most-once step was interrupted.
    if reference.ignored is None or has_raced or outcome.marks.get(OUTCOME_UNKNOWN):
        return evolve(outcome, marks={**outcome.marks, NOT_COMPARED: 1})
    cause = _cause(played.outside)
    expected = reference.played.state
    found = played.state
    if difference := describe_difference(expected or {}, found or {}, reference.ignored, cause):
        error = CheckFailed("state", difference)
    elif has_suffered and not may_race and (mishap := _new_mishap(reference.played, played)):
        error = CheckFailed("outcome", f"{cause}, {mishap}")
    else:
        return outcome
    return _failed(outcome, Failure.of(error, outcome.virtual_seconds))


def _new_mishap(expected: _Played, found: _Played) -> str:
    """Describe a failed or hanging workflow that the reference does not have, or return "".

    Workflows that compete may swap their outcomes, so only the number of each kind counts.
    """
    expected_counts = Counter(kind for kind, _ in expected.mishaps())
    found_counts = Counter(kind for kind, _ in found.mishaps())
    for kind, description in found.mishaps():
        if found_counts[kind] > expected_counts[kind]:
            return description
    return ""


def _is_delay(error: BaseException) -> bool:
    """True if the error, one of its causes or a member of its group is among ``_DELAYS``."""
    inner = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    causes = filter(None, (*inner, error.__cause__))
    return isinstance(error, _DELAYS) or any(map(_is_delay, causes))


def _play(scenario: Scenario, run: Simulate) -> _Played:
    """Reset the test systems, simulate once, check the invariants and read the state.

    The invariants and the state function are called after the simulation, in the caller's thread,
    so that they can use the same connections as the setup function.
    """
    assert scenario.setup is not None, "real steps have a setup function"
    worlds: list[World] = []
    apps = scenario.app, scenario.worker_app
    with outside_world(*apps, scenario.setup, scenario.seconds) as outside:
        # Invariants receive the final world, so ``worlds.append`` captures it.
        outcome = run(evolve(scenario, invariants=(outside.finish, worlds.append)))
        outcome = evolve(outcome, steps=outside.attempts.total(), held_seconds=outside.held_seconds)
        if outcome.failure is not None:
            return _Played(outcome, outside)
        [world] = worlds
        try:
            for invariant in scenario.invariants:
                outside.call(invariant, world)
        except Exception as error:  # noqa: BLE001  # any error of an invariant fails the run
            return _Played(_failed(outcome, Failure.of(error, outcome.virtual_seconds)), outside)
        if scenario.state is None:
            return _Played(outcome, outside, world)
        name = name_of(scenario.state)
        with blaming(f"the state function {name}"):
            value = outside.call(scenario.state)
            now_ns = SystemClock().now_ns()
            short = name.rpartition(".")[2]
            state = read_state(short if short.isidentifier() else "the state", value, now_ns / 1e9)
        return _Played(outcome, outside, world, state)


def _reference(scenario: Scenario, run: Simulate, references: References) -> Reference:
    """Run the scenario without faults twice. The second run has another seed, and so other run ids
    and idempotency keys, as a run with faults has.
    """
    calm = _without_faults(scenario)
    # The key leaves out the seed, so that seeds with the same requests share a reference.
    key = repr((calm.acts, calm.seconds))
    if key in references:
        return references[key]
    first = _play(calm, run)
    second = first if first.world is None else _play(evolve(calm, seed=calm.seed + 1), run)
    if first.world is None:
        reference = Reference(first, None)
    elif second.outcome.failure is not None:
        raise not_reset(second.outcome.failure.message)
    elif first.path != second.path and _may_race(calm):
        reference = Reference(first, None, _unsteady(first, second))
    else:
        reference = Reference(first, _generated(first, second))
    references[key] = reference
    return reference


def _unsteady(one: _Played, other: _Played) -> tuple[str, ...]:
    return tuple(sorted(one.path ^ other.path))


def _generated(one: _Played, other: _Played) -> Ignored:
    """Find the generated columns. If that fails, name the steps that only one run had."""
    try:
        return generated_parts(one.state or {}, other.state or {})
    except ConfigurationError as error:
        if not (unsteady := _unsteady(one, other)):
            raise
        raise ConfigurationError(f"{error}. Only one run had {', '.join(unsteady)}") from None


def _without_faults(scenario: Scenario) -> Scenario:
    """Return the scenario for the reference run.

    If the scenario only starts runs, they start one after the other on a single node. That is
    faster, they do not race each other, and many scenarios share the result.
    """
    acts = tuple(act for act in scenario.acts if not isinstance(act, _Unrelated))
    # With ``core`` and ``old`` empty, no node stays frozen or starts with an older version.
    calm = evolve(scenario, acts=acts, faults=(), changes=(), core=(), old=(), invariants=())
    # Keep the timing unless every request starts a different workflow id.
    if len({act.id for act in acts if isinstance(act, Start)}) < len(acts):
        return calm
    ordered = enumerate(sorted(acts, key=lambda act: act.at))
    spaced = tuple(evolve(act, at=index * START_GAP_SECONDS, client=1) for index, act in ordered)
    seconds = 1.0 + max((act.at for act in spaced), default=0.0)
    return evolve(calm, nodes=1, acts=spaced, seconds=seconds)


def not_reset(how: str) -> ConfigurationError:
    """The error for a second run without faults that differs from the first."""
    return ConfigurationError(
        f"the run without faults passed once, but was different the second time ({how}): the setup"
        " function must reset everything that the steps change"
    )


def _may_race(scenario: Scenario) -> bool:
    """True if clients send signals, cancellations or the like, whose effect depends on timing."""
    return not all(isinstance(act, Start | _Unrelated) for act in scenario.acts)


def _cause(outside: Outside) -> str:
    if outside.crashed:
        crashes = "a crash" if len(outside.crashed) == 1 else "crashes"
        return f"after {crashes} in {_names(outside.crashed)}"
    if outside.repeated:
        return f"after a second attempt of {_names(outside.repeated)}"
    return "after the faults"


def _names(steps: dict[str, None]) -> str:
    return " and ".join(f"`{name}`" for name in steps)


def _failed(outcome: Outcome, failure: Failure) -> Outcome:
    """Add a failure to the outcome, and to its trace if the trace was kept."""
    at_ns = round(outcome.virtual_seconds * NANOSECONDS)
    line = (at_ns, 0, Kind.FAILED, (failure.checker, failure.recorded))
    return evolve(outcome, failure=failure, lines=outcome.lines and (*outcome.lines, line))
