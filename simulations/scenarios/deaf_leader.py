"""A leader can send to all nodes but receives nothing.

Its heartbeats keep the others from standing for election, but no acknowledgement arrives, so
nothing can be committed. It must notice this itself and step down, or the cluster stays blocked.

Protects: a leader that hears no majority for an election timeout steps down.
Source: etcd-io/etcd#13527, an isolated leader that did not step down.
"""

from flowactor.simulation.scenario import Scenario
from simulations.expectations import leader_is_replaced
from simulations.fault_scripts import deafen, let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(10, begin=1.5), *workloads()),
        faults=(*let_lead(1), *deafen(1, at=3.0, until=9.0)),
        invariants=INVARIANTS,
    ),
    coverage=("leader changed", "leader without a quorum"),
    expectations=(leader_is_replaced(1, at=3.0, within=5.0),),
)
