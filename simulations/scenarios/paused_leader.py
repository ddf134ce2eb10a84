"""The leader is paused for longer than any lease, and resumes as if nothing had happened.

A virtual machine is migrated, or a process is stopped by hand. Just after it resumes, the node
still believes that it leads and owns its runs. A read answered from its memory would be stale.

Protects: reads are confirmed by a majority first; changes of runs are fenced by epochs.
Source: Kleppmann, "How to do distributed locking", 2016.
"""

from flowactor.simulation.faults import Pause
from flowactor.simulation.scenario import Scenario
from simulations.expectations import leader_is_replaced
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(
            *registers(10, every=0.06, begin=1.5),
            *workloads(every=0.1),
            *workloads(every=0.1, number=2),
        ),
        faults=(*let_lead(1), Pause(1, 2.5, 6.0)),
        invariants=INVARIANTS,
    ),
    coverage=("leader changed", "step repeated"),
    expectations=(leader_is_replaced(1, at=2.5, within=4.0),),
)
