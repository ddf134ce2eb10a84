"""Two nodes join through the same seed node at the same time, under load.

The seed asks the management group to admit both, and is killed meanwhile. The new nodes get
different ids, become members of execution groups and take over work.

Protects: an id is assigned once; an admitted node becomes a member even if its seed dies.
"""

from flowactor.simulation.changes import Join
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario
from simulations.expectations import signals_in_order
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, WORKLOADS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(
            *registers(10, begin=1.5),
            *workloads(WORKLOADS, every=0.1),
            *workloads(number=2, begin=5.0),
        ),
        changes=(Join(4, 2.0, (2,)), Join(5, 2.0, (2,))),
        faults=(Crash(2, 2.02, 3.0),),
        seconds=10.0,
        healing_seconds=90.0,
        invariants=INVARIANTS,
        sockets=False,
    ),
    coverage=("members changed",),
    expectations=(signals_in_order,),
)
