"""Every disk takes up to 2 seconds for a write, and then the leader dies.

All nodes share a slow storage system. The leader is no slower than the others, so a new election
would gain nothing, and the group continues at the speed of its disks. When the leader is killed,
votes also take that long to become durable, and the election must still succeed.

Protects: a slow disk costs the leadership only if a quorum has durable what the leader has not.
"""

from flowactor.simulation.faults import Crash, DiskSlow
from flowactor.simulation.scenario import Scenario
from simulations.expectations import leader_is_replaced, term_stays
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(24, every=0.5, begin=1.5), *workloads()),
        faults=(
            *let_lead(1),
            *(DiskSlow(node, 2.0, 3.0, 29.0) for node in (1, 2, 3)),
            Crash(1, 15.0, 27.0),
        ),
        seconds=30.0,
        invariants=INVARIANTS,
    ),
    coverage=("leader changed",),
    expectations=(term_stays(3.0, until=15.0), leader_is_replaced(1, at=14.9, within=10.0)),
)
