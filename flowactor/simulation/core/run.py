"""Sets up a simulation at core depth: only Raft, the state machine and workflow code."""

from functools import partial

import trio

from flowactor.errors import ConfigurationError
from flowactor.simulation.changes import Reshape
from flowactor.simulation.core.all_clients import CoreClients
from flowactor.simulation.core.cluster import CoreCluster
from flowactor.simulation.core.heap import SLOTS_NS, Heap
from flowactor.simulation.core.step_tasks import StepTasks
from flowactor.simulation.core.workers import CorePools
from flowactor.simulation.generate.limits import draw_windows
from flowactor.simulation.outcome import Outcome
from flowactor.simulation.run_context import RunContext
from flowactor.simulation.run_phases import SimulationRun, perform
from flowactor.simulation.runtime.random_streams import stream
from flowactor.simulation.runtime.running import Runtime
from flowactor.simulation.scenario import Scenario
from flowactor.simulation.strike import Strike
from flowactor.simulation.trace import Trace
from flowactor.simulation.workers.fleet import Fleet, FleetPlan


def simulate_core(
    scenario: Scenario, *, keep: bool = False, strike: Strike | None = None
) -> Outcome:
    """Simulate ``scenario`` at core depth.

    Args:
        scenario: what to simulate.
        keep: keep the lines of the trace, for a timeline.
        strike: one extra fault at one point.

    Raises:
        ConfigurationError: the scenario changes the set of nodes.
        RuntimeError: called from inside another simulation.
    """
    for change in scenario.changes:
        # A ``Reshape`` only changes which of the existing nodes vote.
        if not isinstance(change, Reshape):
            raise ConfigurationError(
                f"{change}: core depth has a fixed set of nodes; simulate this scenario at node"
                " depth"
            )
    return perform(scenario, partial(_make, scenario, strike), keep=keep)


def _make(
    scenario: Scenario,
    strike: Strike | None,
    runtime: Runtime,
    nursery: trio.Nursery,
    trace: Trace,
) -> SimulationRun:
    """Create the event queue, the nodes, the workers and the clients, for ``perform`` to run."""

    # The heap and the cluster need each other, so ``cluster`` is looked up only on each call.
    def settle() -> None:
        cluster.settle()

    slot_ns = runtime.random("slots").choice(SLOTS_NS)
    heap = Heap(runtime.time, settle, slot_ns)
    # Some simulations get very small buffer limits, so that they reach those limits.
    windows = draw_windows(stream(scenario.seed, "limits"))
    context = RunContext(scenario, heap, trace, strike, windows)
    bodies = StepTasks(nursery, runtime.random("bodies"))
    if not scenario.real_steps:
        bodies.open_lifespan(scenario.app, runtime.fail)
    plan = FleetPlan.of(scenario)
    pools = None
    if plan.has_workers:
        pools = CorePools(runtime, nursery, scenario.nodes, tuple(scenario.app.executors))
    cluster = CoreCluster(
        scenario.app,
        scenario.nodes,
        scenario.seed,
        heap,
        context.checkers,
        bodies,
        context.world,
        windows,
        scenario.level_of,
        scenario.idle_runs,
        scenario.waiting_runs,
        scenario.late_code,
        scenario.warm_seconds,
        scenario.direct_messages,
        pools,
    )
    if pools is not None:
        cluster.fleet = Fleet(plan, pools.site, runtime, nursery, context.checkers, context.world)
    clients = CoreClients(cluster, scenario.app, heap, runtime.random, trace)
    # Counts messages, requests, writes and timers, plus everything that actors handled.
    return SimulationRun(context, cluster, clients, heap, lambda: heap.happened + cluster.handled)
