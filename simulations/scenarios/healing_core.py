"""Only three of five nodes recover; the other two keep their faults.

Node 1 stays cut off, and node 2 stays paused with a wrong clock. Nodes 3, 4 and 5 must elect a
leader and finish all work without them, in bounded time.

Protects: a healthy majority makes progress, whatever the state of the other nodes.
Source: TigerBeetle, "liveness mode" of its simulator.
"""

from flowactor.simulation.faults import ClockDrift, Crash, DiskStall, Pause
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import cut_off, let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        nodes=5,
        acts=(*registers(8, begin=1.5), *workloads()),
        faults=(
            *let_lead(1, nodes=5),
            cut_off(1, nodes=5, at=3.0),
            ClockDrift(2, 4.0, 3.5),
            Pause(2, 4.0),
            Crash(3, 4.5),
            DiskStall(4, 5.0),
        ),
        core=(3, 4, 5),
        invariants=INVARIANTS,
    ),
    coverage=("leader changed",),
)
