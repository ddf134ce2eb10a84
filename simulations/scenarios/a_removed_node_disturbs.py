"""A removed node that has not heard of its removal stands for election.

Node 3 is cut off while the others remove it. It returns without having seen that entry, hears no
leader and campaigns. Nodes that hear the leader refuse their votes, and the leader tells node 3
that it has been removed. Then it stays silent.

Protects: a removed node deposes no leader.
Source: Ongaro, "Consensus: Bridging Theory and Practice", section 4.2.3.
"""

from flowactor.simulation.changes import Reshape
from flowactor.simulation.scenario import Scenario
from simulations.expectations import term_stays
from simulations.fault_scripts import cut_off, let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(10, begin=1.5), *workloads()),
        changes=(Reshape((1, 2), 2.0, 10.0, alone=True),),
        faults=(*let_lead(1), cut_off(3, at=1.9, until=5.0)),
        seconds=10.0,
        invariants=INVARIANTS,
    ),
    coverage=("members changed", "stranger asked for votes"),
    expectations=(term_stays(1.5),),
)
