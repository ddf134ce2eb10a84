"""The leader is removed while it is cut off.

The others remove it by a configuration that it never receives, and continue. Its uncommitted
entries are never committed. When it is connected again, it neither leads nor disturbs the new
leader.

Protects: a removed node does not return to its group.
Source: scylladb#10618.
"""

from flowactor.simulation.changes import Remove
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario
from simulations.expectations import leader_is_replaced
from simulations.fault_scripts import cut_off, let_lead
from simulations.run_record import Record
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads


def one_never_leads_again(record: Record) -> None:
    """Node 1 never becomes leader after its removal."""
    if any(led.node == 1 and led.at > 3.0 for led in record.leaders):
        raise CheckFailed("removed", "node 1 leads again")


STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(10, begin=1.5), *workloads(), *workloads(number=2, begin=6.0)),
        changes=(Remove(1, 3.2),),
        faults=(*let_lead(1), cut_off(1, at=3.0, until=7.0)),
        seconds=10.0,
        healing_seconds=90.0,
        invariants=INVARIANTS,
        sockets=False,
    ),
    coverage=("members changed", "leader changed"),
    expectations=(leader_is_replaced(1, at=3.0, within=3.0), one_never_leads_again),
)
