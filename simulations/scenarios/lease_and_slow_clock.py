"""Two nodes believe that they own a run, and only one of them does.

Node 1 owns runs. Its clock runs at a quarter of the true speed, and then the process is paused for
longer than its lease, so the leader reassigns its runs. When node 1 resumes, it cannot know that
time has passed, and continues. Its proposals carry an old epoch and are refused.

Protects: the owner's epoch fences all changes of a run; no clock is trusted.
Source: Kleppmann, "How to do distributed locking", 2016.
"""

from flowactor.simulation.faults import ClockDrift, Pause
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, WORKLOADS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(
            *registers(8, begin=1.5),
            *workloads(WORKLOADS, every=0.1),
            *workloads(every=0.1, number=2),
        ),
        faults=(
            *let_lead(2),
            ClockDrift(1, 0.25, 1.6, 9.0),
            Pause(1, 2.3, 5.3),
            Pause(3, 6.0, 8.5),
        ),
        invariants=INVARIANTS,
    ),
    coverage=("stale epoch refused", "step repeated"),
)
