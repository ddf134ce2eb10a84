"""The leader is killed every 5 seconds for a minute, under a mixed load.

Acknowledged data survives, every run ends, no step exceeds its number of attempts, and the
variables are linearizable throughout.

Protects: all guarantees together.
"""

from flowactor.simulation.scenario import Scenario
from simulations.expectations import signals_in_order
from simulations.fault_scripts import kill_in_turn, let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, WORKLOADS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(
            *registers(60, every=0.25, begin=1.5),
            *workloads(WORKLOADS, every=2.5),
            # Shortly before a kill, so that some kills interrupt a step.
            *workloads(number=2, begin=19.7, every=0.1),
            *workloads(number=3, begin=39.7, every=0.1),
            *workloads(number=4, begin=49.7, every=0.1),
        ),
        faults=(*let_lead(1), *kill_in_turn(range(5, 61, 5))),
        seconds=62.0,
        invariants=INVARIANTS,
    ),
    coverage=("leader changed", "owner killed in a step", "step repeated"),
    expectations=(signals_in_order,),
)
