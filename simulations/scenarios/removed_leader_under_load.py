"""The leader is removed from the voters while clients keep it busy.

There is always an entry that no follower has yet. So the leader stops accepting proposals once its
removal is committed, waits until a follower has the whole log, and lets it campaign. Clients wait
for a round trip, not for an election timeout.

Protects: a removed leader transfers its leadership, whatever the load.
"""

from flowactor.simulation.changes import Reshape
from flowactor.simulation.scenario import Scenario
from simulations.expectations import leader_is_replaced
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(6, every=0.002, begin=2.5), *workloads()),
        changes=(Reshape((2, 3), 3.0),),
        faults=let_lead(1),
        seconds=6.0,
        invariants=INVARIANTS,
    ),
    coverage=("members changed", "leader changed"),
    expectations=(leader_is_replaced(1, at=3.0, within=0.3),),
)
