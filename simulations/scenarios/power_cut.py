"""All nodes lose power at once, three times, during group commits.

Everything acknowledged to a client is on a majority of disks and survives. A write that had not
been synced may survive on some nodes, but only completely.

Protects: nothing is acknowledged before it is durable; a torn tail is truncated.
Source: Pillai and others, "All File Systems Are Not Created Equal", OSDI 2014.
"""

from flowactor.simulation.faults import DiskSlow, PowerCut
from flowactor.simulation.scenario import Scenario
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(9, every=0.02, begin=1.0), *workloads()),
        faults=(
            *(DiskSlow(node, 0.06, 1.0) for node in (1, 2, 3)),
            *(PowerCut((1, 2, 3), at, at + 0.5) for at in (3.0, 5.5, 8.0)),
        ),
        invariants=INVARIANTS,
    ),
    coverage=("torn tail", "unsynced write survived"),
)
