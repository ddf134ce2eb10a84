"""The leader is isolated together with the clients connected to it.

It can neither commit nor read. Its clients get no answer, or an answer of the majority after a
retry, but never a stale value. The majority elects another leader and continues. In the end all
logs are equal.

Protects: reads are linearizable, and no answer contains uncommitted data.
Source: aphyr.com/posts/316-jepsen-etcd-and-consul, stale reads.
"""

from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario
from simulations.expectations import leader_is_replaced
from simulations.fault_scripts import cut_off, let_lead
from simulations.run_record import Record
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads


def nothing_is_committed_alone(record: Record) -> None:
    """Node 1 applies nothing while it is isolated."""
    if last := record.last_commit(1, since=3.1, until=8.9):
        raise CheckFailed("isolation", f"node 1 applied entry {last} while it was isolated")


STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(10, every=0.06, begin=1.5), *workloads()),
        faults=(*let_lead(1), cut_off(1, at=3.0, until=9.0)),
        invariants=INVARIANTS,
    ),
    coverage=("leader changed", "leader without a quorum", "follower truncated"),
    expectations=(leader_is_replaced(1, at=3.0, within=4.0), nothing_is_committed_alone),
)
