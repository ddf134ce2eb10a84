"""Hypothesis strategies for simulations: clusters, fault schedules, and complete scenarios.

A scenario is drawn completely before it runs (``check``), because drawing during a run would break
Trio's event loop. An example is therefore a value like any other. It shrinks towards fewer faults,
then earlier ones, a crash instead of a power cut, a fault without an end instead of one with an
end, and the default order of tasks.

An example simulates a cluster for a minute or more of virtual time, which takes some hundredths of
a second at core depth. Use ``@settings(deadline=None)``.
"""

from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from functools import lru_cache
from itertools import permutations
from random import Random
from typing import Any, Final

from attrs import frozen
from hypothesis import strategies as st

from flowactor._support.conversions import argument_to_seconds
from flowactor.client.calls.typed import workflow_name
from flowactor.errors import ConfigurationError
from flowactor.simulation import faults as f
from flowactor.simulation.fakes import Fakes
from flowactor.simulation.faults import DOWN, KINDS, Fault, end_of, nodes_of, parse_kinds
from flowactor.simulation.generate.client_load import made_up_arguments
from flowactor.simulation.generate.scenarios import draw_partition, lost_nodes
from flowactor.simulation.scenario import (
    NODES_MAX,
    Act,
    Depth,
    Invariant,
    Scenario,
    Setup,
    Signal,
    Start,
    StateReader,
    Update,
    check_real_steps,
)
from flowactor.simulation.workers.labels import worker_names
from flowactor.workflow import App, WorkflowDefinition
from flowactor.workflow.functions import WorkflowType

__all__ = [
    "ClusterShape",
    "clusters",
    "deviations",
    "fault_schedules",
    "playable",
    "scenarios",
]

MILLISECONDS: Final = 1000
FAULTS_MAX: Final = 8
DEVIATIONS_MAX: Final = 20
BATCHES_MAX: Final = 4096
SEED_MAX: Final = 2**32 - 1
STRATEGIES_MAX: Final = 64
EVERY_KIND: Final = tuple(KINDS)
NETWORK_KINDS: Final = frozenset(
    {"partition", "block", "slow-link", "loss", "duplicate", "reorder", "reset"}
)

Span = tuple[float, float | None]
"""The start and the end of a fault; None means the end of the run."""


# -- clusters -----------------------------------------------------------------------------------


@frozen
class ClusterShape:
    """The initial properties of a simulated cluster.

    Attributes:
        nodes: the number of nodes.
        seed: determines everything else, such as delays and election timeouts.
        clocks: clock faults that last for the whole run.
    """

    nodes: int
    seed: int
    clocks: tuple[f.ClockOffset | f.ClockDrift, ...] = ()


def clusters(
    *, sizes: Sequence[int] = (1, 3, 5), wrong_clocks: bool = True
) -> st.SearchStrategy[ClusterShape]:
    """Clusters of several sizes, in which some clocks are wrong or run too fast or too slowly.

    Args:
        sizes: numbers of nodes, the simplest first.
        wrong_clocks: include clock faults.

    Raises:
        ConfigurationError: there is no size, or one that cannot be simulated.
    """
    if not sizes:
        raise ConfigurationError("sizes is empty: give at least one, as in sizes=(3,)")
    for size in sizes:
        _check_size(size)

    def of_size(nodes: int) -> st.SearchStrategy[ClusterShape]:
        node = st.integers(1, nodes)
        # From time 0 on, a clock is off by up to an hour, or runs at half to double speed.
        wrong = st.one_of(
            st.builds(f.ClockOffset, node, _nonzero(3600), st.just(0.0)),
            st.builds(f.ClockDrift, node, _percents(50, 200), st.just(0.0)),
        )
        clocks = st.lists(wrong, max_size=nodes if wrong_clocks else 0).map(tuple)
        return st.builds(ClusterShape, st.just(nodes), st.integers(0, SEED_MAX), clocks)

    shapes = {nodes: of_size(nodes) for nodes in sizes}
    return st.sampled_from(tuple(sizes)).flatmap(shapes.__getitem__)


def deviations() -> st.SearchStrategy[frozenset[int] | None]:
    """Generate the points at which a run at node depth departs from first-come, first-served task
    order: nowhere, at some task batches, or at every batch (None). See ``Scenario.deviations``.
    """
    some = st.frozensets(st.integers(1, BATCHES_MAX), max_size=DEVIATIONS_MAX)
    return st.one_of(some, st.none())


# -- schedules ----------------------------------------------------------------------------------


def fault_schedules(
    *,
    nodes: int = 3,
    seconds: float | timedelta = 10.0,
    kinds: Iterable[str] = EVERY_KIND,
    max_size: int = FAULTS_MAX,
    workers: Iterable[str] = (),
) -> st.SearchStrategy[tuple[Fault, ...]]:
    """Schedules of faults for ``nodes`` nodes, in order of time.

    A node that is down is not brought down again, and at most a minority of the disks is damaged.

    Args:
        nodes: the number of nodes.
        seconds: the time within which all faults begin.
        kinds: names from ``flowactor.simulation.faults.KINDS``.
        max_size: the maximum number of faults.
        workers: the names of workers, such as ``"gpu-1"``, that are also crashed, paused and
            partitioned.

    Raises:
        ConfigurationError: a kind or the number of nodes is invalid.
    """
    _check_size(nodes)
    wanted = _wanted(kinds)
    return _schedules(nodes, argument_to_seconds(seconds), wanted, max_size, tuple(workers))


def _wanted(kinds: Iterable[str]) -> tuple[str, ...]:
    """Accepts an iterable, or a single string like the command line."""
    return parse_kinds(kinds if isinstance(kinds, str) else ",".join(kinds) or "none")


def _check_size(nodes: int) -> None:
    if not 1 <= nodes <= NODES_MAX:
        raise ConfigurationError(f"a cluster of {nodes} nodes: 1 to {NODES_MAX} can be simulated")


@lru_cache(maxsize=STRATEGIES_MAX)
def _schedules(
    nodes: int, seconds: float, kinds: tuple[str, ...], max_size: int, workers: tuple[str, ...]
) -> st.SearchStrategy[tuple[Fault, ...]]:
    """Cached, because creating a strategy takes longer than drawing from it."""
    strategies = [_fault(k, nodes, seconds) for k in kinds if nodes > 1 or k not in NETWORK_KINDS]
    if workers:
        worker = _one(st.sampled_from(workers))
        span = _spans(seconds)
        strategies += [_made(f.WORKER_KINDS[k], worker, span) for k in kinds if k in f.WORKER_KINDS]
    if not strategies:
        return st.just(())
    return st.lists(st.one_of(strategies), max_size=max_size).map(
        lambda drawn: playable(drawn, nodes)
    )


def playable(drawn: Iterable[Fault], nodes: int) -> tuple[Fault, ...]:
    """Sort faults by time, and omit those that contradict earlier ones or would damage the disks of
    a majority. Omitting some shrinks better than rejecting the whole example.
    """
    taken: list[Fault] = []
    for fault in sorted(drawn, key=lambda fault: fault.at):
        damaged = lost_nodes([*taken, fault])
        damages_too_many = bool(lost_nodes([fault])) and 2 * len(damaged) >= nodes
        if not damages_too_many and not any(_contradict(fault, other) for other in taken):
            taken.append(fault)
    return tuple(taken)


def _contradict(one: Fault, other: Fault) -> bool:
    """True if both bring the same node or worker down at overlapping times."""
    if f.overlap_on_a_worker(one, other):
        return True
    if not isinstance(one, (*DOWN, f.Pause)) or not isinstance(other, (*DOWN, f.Pause)):
        return False
    forever = float("inf")
    apart = end_of(one, forever) <= other.at or end_of(other, forever) <= one.at
    return not apart and not set(nodes_of(one)).isdisjoint(nodes_of(other))


def _fault(kind: str, nodes: int, seconds: float) -> st.SearchStrategy[Fault]:
    """Return the strategy for one kind of fault.

    Each part draws a tuple of arguments, and ``_made`` concatenates them. For example, ``node``
    draws ``(2,)`` and ``span`` draws ``(1.5, 4.0)``, which gives ``Crash(2, 1.5, 4.0)``.
    """
    make: Callable[..., Fault] = KINDS[kind]
    node = _one(st.integers(1, nodes))
    span = _spans(seconds)
    at = span.map(lambda both: both[:1])
    match kind:
        case "crash" | "pause" | "wipe" | "disk-stall" | "disk-full":
            return _made(make, node, span)
        case "power-cut":
            some = st.sets(st.integers(1, nodes), min_size=1)
            return _made(make, _one(some.map(lambda chosen: tuple(sorted(chosen)))), span)
        case "partition":
            return _made(make, _one(_sides(nodes)), span)
        case "block" | "reorder":
            return _made(make, _links(nodes), span)
        case "loss" | "duplicate":
            return _made(make, _links(nodes), _one(_percents(1, 100)), span)
        case "slow-link":
            return _made(make, _links(nodes), _one(_seconds(5)), span)
        case "reset":
            return _made(make, _links(nodes), at)
        case "clock-offset":
            return _made(make, node, _one(_nonzero(3600)), span)
        case "clock-drift":
            return _made(make, node, _one(_percents(25, 400)), span)
        case "clock-jump":
            return _made(make, node, _one(_nonzero(3600)), at)
        case "disk-slow":
            return _made(make, node, _one(_seconds(3)), span)
        case "sync-error":
            # Either one sync fails, or with ``lasting=True`` all syncs during the span.
            return st.one_of(_made(make, node, at), _made(make, node, span, st.just((True,))))
        case "bit-flip" | "misdirected-write":
            # This fraction selects where in the stored data the damage is.
            fraction = st.integers(0, 999).map(lambda thousandths: thousandths / 1000)
            return _made(make, node, _one(fraction), at)
        case _:
            raise AssertionError(f"there is no strategy for the fault {kind!r}")


@st.composite
def _made(
    draw: st.DrawFn,
    make: Callable[..., Fault],
    *parts: st.SearchStrategy[tuple[Any, ...]],
) -> Fault:
    """Create a fault from the arguments of all parts. With this instead of ``builds``, Hypothesis
    prints faults the way users write them.
    """
    return make(*[argument for part in parts for argument in draw(part)])


def _one(strategy: st.SearchStrategy[Any]) -> st.SearchStrategy[tuple[Any]]:
    """A single argument."""
    return strategy.map(lambda value: (value,))


# -- numbers and places -------------------------------------------------------------------------


def _seconds(most: float, least: float = 0.001) -> st.SearchStrategy[float]:
    """Whole milliseconds, which shrink well and are readable."""
    low, high = (round(number * MILLISECONDS) for number in (least, most))
    return st.integers(low, high).map(lambda number: number / MILLISECONDS)


def _nonzero(most: int) -> st.SearchStrategy[float]:
    return st.integers(-most, most).filter(bool).map(float)


def _percents(least: int, most: int) -> st.SearchStrategy[float]:
    return st.integers(least, most).map(lambda number: number / 100)


def _spans(seconds: float) -> st.SearchStrategy[Span]:
    """Draw the start and end of a fault. One that would last to ``seconds`` gets no end."""
    lengths = st.one_of(st.none(), _seconds(seconds))

    def span(at: float, length: float | None) -> Span:
        until = None if length is None else round(at + length, 3)
        return at, until if until is not None and until < seconds else None

    return st.builds(span, _seconds(seconds, 0.0), lengths)


def _links(nodes: int) -> st.SearchStrategy[tuple[int, int]]:
    return st.sampled_from(list(permutations(range(1, nodes + 1), 2)))


def _sides(nodes: int) -> st.SearchStrategy[tuple[tuple[int, ...], ...]]:
    """First one node alone, then any other shape of a partition."""
    everyone = range(1, nodes + 1)
    alone = [((one,), tuple(other for other in everyone if other != one)) for one in everyone]
    shapes = st.integers(0, 999).map(lambda number: draw_partition(Random(number), nodes))
    return st.one_of(st.sampled_from(alone), shapes)


# -- scenarios ----------------------------------------------------------------------------------


def scenarios(
    app: App,
    workflow: WorkflowType | str,
    arguments: tuple[Any, ...] | st.SearchStrategy[tuple[Any, ...]] = (),
    *,
    runs: int = 3,
    shapes: st.SearchStrategy[ClusterShape] | None = None,
    kinds: Iterable[str] = EVERY_KIND,
    seconds: float | timedelta = 10.0,
    healing_seconds: float | timedelta = 60.0,
    depth: Depth = Depth.CORE,
    invariants: Iterable[Invariant] = (),
    worker_app: App | None = None,
    fakes: Fakes = (),
    real_steps: bool = False,
    setup: Setup | None = None,
    state: StateReader | None = None,
) -> st.SearchStrategy[Scenario]:
    """Complete scenarios: some runs of a workflow on a cluster with faults.

    Each run also gets one of each signal for which arguments can be generated.

    With ``real_steps``, the functions ``setup`` and ``state`` and the invariants may be async.
    ``state`` returns rows, a single value, or a dict of them. The comparison ignores the order of
    rows, timestamps, UUIDs, long hexadecimal ids, gaps in serial keys, and text columns that differ
    between two runs without faults. States are not compared if a fault interrupts an at-most-once
    step, or delays a signal so that the workflow calls other steps. A run that fails because of a
    timeout does not fail the simulation.

    Real steps have these limits:

    - Steps take turns, and only at crash points, so races between threads are not found.
    - A step takes no virtual time unless a crash point holds it, so its timeouts are not tested.
      Its sleeps take real time. The simulation fails if a step takes more than 60 seconds or fails
      25 times.
    - Global variables and the lifespan survive a crash, and ``process=True`` steps run in a thread.
      A crash raises a ``BaseException`` in the step, so ``finally`` blocks run, unlike after ``kill
      -9``.
    - If a workflow branches on a random result of a step, its failures may not repeat or shrink.
    - Only the lifespan of the nodes' app is opened, and simulations cannot run in parallel
      (``--jobs``), because they would share your database.

    Args:
        app: the code.
        workflow: the workflow to start, as a function, a class or the name of its type.
        arguments: the arguments of each run as plain JSON-like values, or a strategy for them.
        runs: the maximum number of runs. Their ids are ``run-1`` and so on.
        shapes: the clusters; the default is ``clusters()`` with three nodes.
        kinds: the kinds of faults.
        seconds: virtual time within which runs start and faults begin.
        healing_seconds: virtual time after that, within which everything must end.
        depth: the depth at which the scenario will run. The order of tasks is only drawn for node
            depth.
        invariants: the user's own checks.
        worker_app: the app of the workers, if ``app`` only declares their steps.
        fakes: a dict from steps, or from the app's lifespan, to the functions that replace them.
        real_steps: run the steps and the lifespan unchanged, against real test systems.
        setup: resets those systems before each example. Real steps require it.
        state: reads those systems after each example. The result must be the same as without
            faults.

    Raises:
        ConfigurationError: the options for real steps are incomplete.
        InvalidInput: the workflow does not accept the arguments.
        UnknownWorkflowType: the app does not have the workflow.
    """
    definition = app.get(workflow_name(workflow))
    given = arguments if isinstance(arguments, st.SearchStrategy) else st.just(arguments)
    given = given.map(lambda chosen: _fitting(definition, chosen))
    cluster_shapes = clusters(sizes=(3,)) if shapes is None else shapes
    wanted = _wanted(kinds)
    checks, workers = tuple(invariants), tuple(worker_names(app, worker_app))
    check_real_steps(real_steps, setup, state)

    @st.composite
    def scenario(draw: st.DrawFn) -> Scenario:
        shape = draw(cluster_shapes)
        schedule = draw(
            fault_schedules(nodes=shape.nodes, seconds=seconds, kinds=wanted, workers=workers)
        )
        count = draw(st.integers(1, runs))
        acts = [
            act
            for number in range(1, count + 1)
            for act in _run(
                draw, definition, f"run-{number}", draw(given), argument_to_seconds(seconds)
            )
        ]
        return Scenario(
            app=app,
            worker_app=worker_app,
            nodes=shape.nodes,
            seed=shape.seed,
            acts=tuple(sorted(acts, key=lambda act: act.at)),
            faults=(*shape.clocks, *schedule),
            seconds=seconds,
            healing_seconds=healing_seconds,
            invariants=checks,
            fakes=fakes,
            real_steps=real_steps,
            setup=setup,
            state=state,
            deviations=draw(deviations()) if depth is Depth.NODE else None,
        )

    return scenario()


def _fitting(definition: WorkflowDefinition, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    """Check the arguments and return them.

    Raises:
        InvalidInput: the workflow does not accept them.
    """
    definition.run.encode_json(list(arguments))
    return arguments


def _run(
    draw: st.DrawFn,
    definition: WorkflowDefinition,
    workflow_id: str,
    arguments: tuple[Any, ...],
    seconds: float,
) -> list[Act]:
    """Draw the start of one run, and a call of each signal and update that can be generated."""
    begin = draw(_seconds(seconds, 0.0))
    acts: list[Act] = [Start(begin, definition.name, workflow_id, arguments)]
    for name, handler in (*definition.signals.items(), *definition.updates.items()):
        kind = Signal if name in definition.signals else Update
        made_up = made_up_arguments(handler.signature, Random(draw(st.integers(0, 99))))
        if made_up is not None:
            acts.append(kind(draw(_seconds(seconds, begin)), workflow_id, name, made_up))
    return acts
