"""One disk is full, and another hangs. Later, every node is cut off from the others.

All nodes keep running, and during the first fault they still answer each other. Nothing can be
committed until the fault ends.

Protects: a group that cannot commit is reported, whatever the cause.
"""

from flowactor.simulation.faults import DiskFull, DiskStall, Partition
from flowactor.simulation.scenario import Scenario
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=registers(10, begin=1.5),
        faults=(
            DiskFull(1, 2.0, 10.0),
            DiskStall(2, 2.0, 10.0),
            Partition(((1,), (2,), (3,)), 13.0, 21.0),
        ),
        seconds=21.0,
        invariants=INVARIANTS,
    ),
)
