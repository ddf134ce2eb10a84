"""A group does not go quiet while a live follower is still catching up.

Node 3 is cut off while logs are compacted, so it needs a snapshot when it returns. Its disk is
slow: the transfer takes longer than the others need to become idle. They must stay awake until it
is done.

Protects: replicas go quiet together, and only when no live follower is behind.
Source: cockroachdb/cockroach#104057.
"""

from flowactor.simulation.faults import DiskSlow
from flowactor.simulation.scenario import Scenario, Write
from simulations.fault_scripts import cut_off, let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        seed=2,
        acts=tuple(Write(1.5 + number / 50, "x", number) for number in range(150)),
        faults=(*let_lead(1), cut_off(3, at=1.8, until=5.5), DiskSlow(3, 2.0, 5.0, 25.0)),
        seconds=45.0,
        invariants=INVARIANTS,
    ),
    coverage=("snapshot installed", "group went quiet"),
)
