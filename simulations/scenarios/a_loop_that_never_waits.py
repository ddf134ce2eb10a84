"""Runs whose code loops without waiting for anything, and catches whatever is raised in the loop.

One gets the signal that ends the loop in time. The other fails. Owners are killed meanwhile, and
the runs beside them come to their results.

Protects: no code of a run can stop a node. An endless loop has the same end everywhere, and no
acknowledged signal is lost by it.
"""

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario, Signal, Start
from flowactor.simulation.world import World
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, workloads

POLLERS = (1, 2)


def check_pollers(world: World) -> None:
    """Each failed because of its loop, or returned because of its signal."""
    for number in POLLERS:
        outcome = world.results.get(f"poller/{number}")
        if outcome != number and not isinstance(outcome, fa.EndlessLoop):
            raise CheckFailed("pollers", f"poller/{number} came to {outcome!r}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(
            *(Start(1.5, "Poller", f"poller/{n}", (n,), client=n) for n in POLLERS),
            Signal(1.5, "poller/1", "finish"),
            *workloads(begin=1.6, every=0.1),
        ),
        faults=(*let_lead(1), Crash(1, 1.7, 4.0), Crash(2, 4.5, 6.0)),
        invariants=(check_pollers, *INVARIANTS),
    ),
    coverage=("leader changed",),
)
