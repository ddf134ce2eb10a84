"""Two links fail in one direction each, and the leader keeps no follower.

Node 2 no longer hears leader 1, but its vote requests still reach it. Node 3 still hears the leader
and sends it answers that never arrive. So nothing can be committed, and node 3 refuses to vote for
node 2 as long as heartbeats come. The leader must step down by itself: a vote request shows that
its sender is alive, not that it follows.

Protects: only answers to appends and heartbeats keep a leader in office.
"""

from flowactor.simulation.faults import Block
from flowactor.simulation.scenario import Scenario
from simulations.expectations import leader_is_replaced
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(10, begin=1.5), *workloads()),
        faults=(*let_lead(1), Block(1, 2, 3.0, 9.0), Block(3, 1, 3.0, 9.0)),
        invariants=INVARIANTS,
    ),
    coverage=("leader changed", "leader without a quorum"),
    expectations=(leader_is_replaced(1, at=3.0, within=5.0),),
)
