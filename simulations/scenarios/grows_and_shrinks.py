"""A cluster grows from one node to three and five, and shrinks to three, while nodes are killed.

Runs are in progress all the time. After the first change the leader is not known in advance, so the
first three nodes are killed in turn during each change. A majority always survives, and the leader
is among the killed nodes unless it is about to be removed.

Protects: a membership change completes or is abandoned, or the next leader completes it; nothing is
lost or done twice.
"""

from flowactor.simulation.changes import Join, Remove
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario
from simulations.expectations import signals_in_order
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, WORKLOADS, registers, workloads


def kill_each(at: float) -> tuple[Crash, ...]:
    """Kill each of the first three nodes, one after the other."""
    return tuple(Crash(node, at + 0.7 * node, at + 0.7 * node + 0.6) for node in (1, 2, 3))


STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        nodes=1,
        acts=(
            *registers(22, begin=1.0),
            *workloads(WORKLOADS, every=0.1),
            *workloads(number=2, begin=8.0),
            *workloads(number=3, begin=14.5),
        ),
        changes=(
            Join(2, 2.0),
            Join(3, 2.0),
            Join(4, 8.5, (1, 2)),
            Join(5, 8.5, (3,)),
            Remove(4, 15.0),
            Remove(5, 15.2),
        ),
        faults=(Crash(1, 2.03, 2.5), *kill_each(7.85), *kill_each(14.4)),
        seconds=22.0,
        healing_seconds=90.0,
        invariants=INVARIANTS,
        sockets=False,
    ),
    coverage=("members changed", "leader changed", "node left", "removed node stopped"),
    expectations=(signals_in_order,),
)
