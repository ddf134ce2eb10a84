"""A voter loses its disk, and its machine returns as a new node.

Node 3 has voted and helped to commit, and remembers none of it. Once its silence has been noticed,
the machine joins under a new id, catches up, and only then votes. Meanwhile another node is too
slow to hear of this, and the leader dies.

Protects: a node without its disk gets a new id; every majority consists of nodes that remember.
Source: hashicorp/raft#661, a forgotten vote.
"""

from flowactor.simulation.changes import Replace
from flowactor.simulation.faults import Crash, Pause
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(12, begin=1.5), *workloads(), *workloads(number=2, begin=6.0)),
        changes=(Replace(3, 3.0, 3.5, (1, 2)),),
        faults=(*let_lead(1), Pause(2, 4.5, 5.5), Crash(1, 7.0, 9.0)),
        seconds=12.0,
        healing_seconds=90.0,
        invariants=INVARIANTS,
        sockets=False,
    ),
    coverage=("members changed", "node lost"),
)
