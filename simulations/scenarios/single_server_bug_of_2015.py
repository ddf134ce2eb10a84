"""Two leaders each remove another voter, in different terms, without knowing of each other.

Node 1 leads four voters, is cut off, and removes node 4; only its own log has that entry. The
others elect node 2, which is to remove node 1. Node 3 has a slow disk. It dies after voting for
node 2, but before node 2's first entry is durable there. When it returns, nodes 1 and 3 are
separated from nodes 2 and 4. Each pair is a majority of the three voters that nodes 1 and 2 would
count, so both sides could commit without a common node, if node 2 had changed the members before an
entry of its own term was committed. That commit needs three of the four nodes. So node 1 leads
again, and nothing is lost.

Protects: a leader changes members only after an entry of its own term is committed.
Source: Ongaro, "Bug in single-server membership changes", raft-dev, July 2015; hydro#3192.
"""

from flowactor.simulation.changes import Reshape
from flowactor.simulation.faults import ClockDrift, Crash, DiskSlow
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import cut_off, let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        nodes=4,
        seed=135,  # node 2 is elected at 2.045 s, with the vote of node 3
        acts=(*registers(5, begin=0.8), *workloads()),
        changes=(Reshape((1, 2, 3), 1.53, 1.7), Reshape((2, 3, 4), 1.75, 4.0)),
        faults=(
            *let_lead(1, nodes=4),
            cut_off(1, nodes=4, at=1.5, until=4.0),
            ClockDrift(2, 2.0, 1.5, 4.0),
            DiskSlow(3, 0.2, 1.5, 4.0),
            Crash(3, 2.06, 4.0),
            cut_off(1, 3, nodes=4, at=4.0, until=6.0),
            ClockDrift(1, 2.0, 4.0, 6.0),
        ),
        seconds=6.0,
        invariants=INVARIANTS,
    ),
    coverage=("members changed", "leader changed", "follower truncated"),
)
