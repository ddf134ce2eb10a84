"""A node returns after a long absence to a cluster with other members.

Node 1 is down while nodes 4 and 5 join and node 2 is removed. Of the nodes it knows, only node 3 is
left. Through node 3 it discovers the others, and follows the new leader.

Protects: a node finds its cluster again after a long absence.
"""

from flowactor.simulation.changes import Join, Remove
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(14, begin=1.5), *workloads(), *workloads(number=2, begin=8.0)),
        changes=(Join(4, 2.5, (2,)), Join(5, 2.5, (3,)), Remove(2, 5.0)),
        faults=(Crash(1, 2.0, 12.0), Crash(3, 8.0, 9.5)),
        seconds=14.0,
        healing_seconds=90.0,
        invariants=INVARIANTS,
        sockets=False,
    ),
    coverage=("members changed", "leader changed", "node left"),
)
