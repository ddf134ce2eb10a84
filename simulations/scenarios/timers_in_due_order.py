"""Several runs have 200 timers in total while nodes are killed.

Each timer fires once, in the order of due times, on whichever node owns the run by then.

Protects: timers fire in order of their due time, whatever the order in which they were set.
"""

from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, workload

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=tuple(
            act
            for number in range(1, 5)
            for act in workload("timers", 1.5, number=number, client=number)
        ),
        faults=(*let_lead(1), Crash(1, 2.5, 4.0), Crash(2, 4.5, 6.0)),
        invariants=INVARIANTS,
    ),
    coverage=("leader changed",),
)
