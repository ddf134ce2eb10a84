"""A sync of the leader's disk fails once.

The data may or may not be on disk, and a repeated sync would falsely report success. The node stops
at once, and trusts only what it reads after a restart.

Protects: after a failed sync a process acknowledges nothing more.
Source: cockroachdb/cockroach#37102; Rebello and others, "Can Applications Recover from fsync
Failures?", ATC 2020.
"""

from flowactor.simulation.faults import SyncError
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(10, begin=1.5), *workloads()),
        faults=(*let_lead(1), SyncError(1, 3.0), SyncError(2, 6.0)),
        invariants=INVARIANTS,
    ),
    coverage=("sync failed", "leader changed"),
)
