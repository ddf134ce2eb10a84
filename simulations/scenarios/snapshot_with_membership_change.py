"""A node learns of a membership change from a snapshot, and its vote decides the next election.

Node 3 is cut off while node 4 loses its vote, and while the log entry of that change is compacted.
So node 3 gets the change only in the snapshot. Then nodes 2 and 4 die. Nodes 1 and 3 are a majority
of the three voters. If node 3 still counted four, it would wait for a third node.

Protects: a snapshot contains the configuration of its index, and its receiver uses it.
Source: openraft#1808.
"""

from flowactor.simulation.changes import Reshape
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import ClockDrift, Crash
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import cut_off, let_lead
from simulations.run_record import Record
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

DEAD = 6.0
BACK = 9.0


def the_two_go_on(record: Record) -> None:
    """Node 1 or 3 is elected before nodes 2 and 4 return."""
    if not any(led.node in {1, 3} for led in record.leaders if DEAD < led.at < BACK):
        raise CheckFailed("majority", "nodes 1 and 3 elect nobody")


STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        nodes=4,
        seed=3,  # logs are short
        acts=(*registers(10, begin=1.5), *workloads(), *workloads(number=2, begin=3.0)),
        changes=(Reshape((1, 2, 3), 2.0, 10.0),),
        faults=(
            *let_lead(2, nodes=4),
            cut_off(3, nodes=4, at=1.8, until=4.5),
            *(Crash(node, DEAD, BACK) for node in (2, 4)),
            ClockDrift(3, 2.0, DEAD, BACK),
        ),
        seconds=10.0,
        invariants=INVARIANTS,
    ),
    coverage=("members changed", "leader changed", "snapshot installed"),
    expectations=(the_two_go_on,),
)
