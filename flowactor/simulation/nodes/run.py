"""Sets up a simulation at node depth: complete nodes on simulated disks and networks."""

from functools import partial

import trio

from flowactor.errors import ConfigurationError
from flowactor.simulation.changes import Reshape
from flowactor.simulation.checks.status import StatusChecker
from flowactor.simulation.faults import Disaster
from flowactor.simulation.generate.limits import draw_windows
from flowactor.simulation.nodes.clients import NodeClients
from flowactor.simulation.nodes.cluster import NodeCluster
from flowactor.simulation.nodes.disaster import OPERATOR, DisasterDrill
from flowactor.simulation.outcome import Outcome
from flowactor.simulation.run_context import RunContext
from flowactor.simulation.run_phases import SimulationRun, perform
from flowactor.simulation.runtime.running import Runtime
from flowactor.simulation.scenario import Scenario
from flowactor.simulation.strike import Strike
from flowactor.simulation.trace import Trace
from flowactor.simulation.workers.fleet import FleetPlan


def simulate_nodes(
    scenario: Scenario, *, keep: bool = False, strike: Strike | None = None
) -> Outcome:
    """Simulate ``scenario`` with whole nodes.

    Args:
        scenario: what to simulate.
        keep: keep the lines of the trace, for a timeline.
        strike: one extra fault at one point.

    Raises:
        ConfigurationError: the scenario contains a ``Reshape``.
        RuntimeError: called from inside another simulation.
    """
    for change in scenario.changes:
        if isinstance(change, Reshape):
            raise ConfigurationError(
                f"{change}: at node depth the management group decides who votes; simulate this"
                " scenario at core depth, or let nodes leave and join"
            )
    return perform(scenario, partial(_make, scenario, strike), keep=keep)


def _make(
    scenario: Scenario,
    strike: Strike | None,
    runtime: Runtime,
    nursery: trio.Nursery,
    trace: Trace,
) -> SimulationRun:
    """Create the nodes, the workers and the clients, for ``perform`` to run."""
    # Some simulations get very small buffer limits, so that they reach those limits.
    windows = draw_windows(runtime.random("limits"))
    context = RunContext(scenario, runtime.time, trace, strike, windows)
    cluster = NodeCluster(
        runtime,
        scenario.app_of,
        scenario.nodes,
        context.checkers,
        context.world,
        sockets=scenario.sockets,
        nursery=nursery,
        joining=scenario.machines - scenario.nodes,
        windows=windows,
        level_of=scenario.level_of,
        idle_runs=scenario.idle_runs,
        waiting_runs=scenario.waiting_runs,
        late_code=scenario.late_code,
        warm_seconds=scenario.warm_seconds,
        zones=scenario.zones,
    )
    cluster.add_workers(FleetPlan.of(scenario))
    StatusChecker(context.checkers, runtime, cluster.serving).check()
    clients = NodeClients(
        runtime,
        nursery,
        cluster.network,
        cluster.addresses,
        context.checkers,
        serving=cluster.serving,
        sockets=scenario.sockets,
        # Clients give up half-way through recovery, so that liveness includes their giving up.
        patience_seconds=scenario.seconds + scenario.healing_seconds / 2,
    )
    # An operator's commands, such as splitting a group, go through the clients.
    cluster.order = lambda order: clients.order(order, until=scenario.seconds)
    cluster.remove = lambda node: clients.remove(node, cluster.removed)
    # A ``Disaster`` adds backups, and a last phase that loses the cluster and restores it.
    afterwards = None
    if disasters := [fault for fault in scenario.faults if isinstance(fault, Disaster)]:
        drill = DisasterDrill(runtime, context, cluster)
        afterwards = drill.lose_all_and_restore
        with runtime.processes.of(OPERATOR):
            for fault in disasters:
                nursery.start_soon(drill.make_backups, fault, name="backups")
    # Counts task steps and scheduled events.
    return SimulationRun(context, cluster, clients, runtime.time, lambda: runtime.steps, afterwards)
