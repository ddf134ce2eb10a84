"""1,200 timers fall due at the same moment, while clients write and the leader is killed.

They fire in portions, and the writes wait for them. Another 600 are already due when they are set.

Protects: no operation overtakes a timer that is due.
"""

from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario, Start
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import registers

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(
            *registers(2.9, every=0.5),
            Start(1.5, "Timers", "crowd", ([2.0] * 1200,)),
            Start(2.6, "Timers", "overdue", ([0.000001] * 600,)),
            *registers(3.7, every=0.01, begin=3.45),
        ),
        faults=(*let_lead(1), Crash(1, 3.6, 5.0)),
    ),
    coverage=("leader changed",),
)
