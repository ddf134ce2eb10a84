"""The leader's disk is full.

It can write nothing more, so it cannot lead. Another node takes over. When there is space again,
the node continues with its existing log.

Protects: a failed write is never taken for durable, and costs only the leadership.
Source: etcd-io/etcd#3068.
"""

from flowactor.simulation.faults import DiskFull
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
        faults=(*let_lead(1), DiskFull(1, 3.0, 9.5)),
        invariants=INVARIANTS,
    ),
    coverage=("leader changed",),
    expectations=(leader_is_replaced(1, at=3.0, within=6.0),),
)
