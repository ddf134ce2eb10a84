"""A voter returns with an old copy of its data directory, which lacks entries it helped to commit.

Node 3 is down while nodes 1 and 2 commit. Then node 1 is killed, and the directory of node 2 is
replaced by an older copy. If node 2 were accepted, nodes 2 and 3 would be a majority that lacks
acknowledged entries. But node 3 has heard of marks that the copy lacks.

Protects: a voter needs its latest data directory; an older copy is refused.
Source: hashicorp/raft#661, a forgotten vote;
flowactor/cluster/peers/directory_versions.py.
"""

from flowactor.simulation.faults import Crash, OldCopy
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(9, begin=1.5), *workloads()),
        faults=(
            *let_lead(1),
            OldCopy(2, 2.0, 7.0),
            Crash(3, 5.0, 7.2),
            Crash(1, 6.9, 12.0),
        ),
        seconds=13.0,
        invariants=INVARIANTS,
        sockets=False,
    ),
    coverage=("old copy refused",),
)
