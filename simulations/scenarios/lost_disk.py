"""A voter loses its disk, and with it its votes and acknowledged entries.

Node 3 has voted and helped to commit entries. It restarts with an empty disk. If it were accepted
as before, a majority without the committed entries could form.

Protects: a voter is bound to its disk; a known node with an empty disk is refused.
Source: hashicorp/raft#661, a forgotten vote; flowactor/cluster/bootstrap.py.
"""

from flowactor.simulation.faults import Crash, Wipe
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        nodes=5,
        acts=(*registers(8, begin=1.5), *workloads()),
        faults=(
            *let_lead(1, nodes=5),
            Wipe(3, 3.0, 4.0),
            Crash(1, 5.0, 6.0),
            Crash(2, 6.5, 8.0),
        ),
        invariants=INVARIANTS,
    ),
    coverage=("wiped disk refused",),
)
