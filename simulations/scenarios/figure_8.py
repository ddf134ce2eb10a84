"""An entry of an older term is on a majority of nodes, but not committed.

Leader 1 is cut off together with node 2, receives large signals that only these two store, and
dies. Node 2 becomes leader and replicates them, one per message because of their size. Now a
majority has them, but they are of an older term, so node 2 must not commit them by counting copies.
An entry of its own term commits them. Then node 2 dies as well, and whatever was committed must
survive.

Protects: a leader commits by counting only entries of its own term.
Source: logcabin/logcabin#44; Ongaro and Ousterhout, "In Search of an Understandable Consensus
Algorithm", figure 8.
"""

from flowactor.limits import APPEND_BYTES_MAX
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario, Signal, Start
from simulations.fault_scripts import cut_off, let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

CLIENTS = (1, 2, 3, 4, 5, 6)
LONG = "x" * APPEND_BYTES_MAX

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        nodes=5,
        seed=1,
        acts=(
            *registers(8, begin=1.5),
            *(Start(1.4, "Patience", f"long-{client}", client=client) for client in CLIENTS),
            *(Signal(2.1, f"long-{client}", "reply", (LONG,), client) for client in CLIENTS),
            *workloads(begin=3.0),
        ),
        faults=(
            *let_lead(1, nodes=5),
            cut_off(1, 2, nodes=5, at=2.0, until=2.5),
            *let_lead(2, nodes=5, at=2.0),
            Crash(1, 2.45, 6.0),
            Crash(2, 4.6, 6.5),
        ),
        invariants=INVARIANTS,
    ),
    coverage=("figure 8", "leader changed"),
)
