"""The leader's disk hangs while its network works.

Its heartbeats are sent on time, so no other node stands for election, but it can make nothing
durable. It must notice that its own disk is late, and step down.

Protects: a leader with a stalled disk gives up the leadership.
Source: hashicorp/raft#503 and #683.
"""

from flowactor.simulation.faults import DiskStall
from flowactor.simulation.scenario import Scenario
from simulations.expectations import leader_is_replaced
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(10, begin=1.5), *workloads()),
        faults=(*let_lead(1), DiskStall(1, 3.0, 9.5)),
        invariants=INVARIANTS,
    ),
    coverage=("leader changed", "leader over its disk"),
    expectations=(leader_is_replaced(1, at=3.0, within=6.0),),
)
