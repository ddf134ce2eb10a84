"""A leader hears all nodes, but none of them hears it.

The others elect a new leader, as if the old one were dead. The old leader learns of the new term
from their vote requests or from the new leader. From then on it commits nothing on its own.

Protects: at most one leader per term; a higher term ends a leadership.
"""

from flowactor.simulation.scenario import Scenario
from simulations.expectations import leader_is_replaced
from simulations.fault_scripts import let_lead, mute
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(10, begin=1.5), *workloads()),
        faults=(*let_lead(1), *mute(1, at=3.0, until=9.0)),
        invariants=INVARIANTS,
    ),
    coverage=("leader changed",),
    expectations=(leader_is_replaced(1, at=3.0, within=4.0),),
)
