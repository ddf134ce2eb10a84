"""Logs differ in every possible way: some are too short, some too long, some have other entries.

Five nodes are partitioned repeatedly. Each time another leader is on the smaller side and appends
entries that can never be committed. When all nodes are connected again, the leader makes every log
equal to its own. Uncommitted entries are removed, committed ones stay.

Protects: log matching; a follower truncates its log only at a conflict.
Source: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", figure 7.
"""

from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import cut_off, let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        nodes=5,
        acts=(*registers(10, every=0.05, begin=1.0), *workloads()),
        faults=(
            *let_lead(1, nodes=5),
            cut_off(1, 2, nodes=5, at=2.0, until=4.0),
            *let_lead(3, nodes=5, at=2.0),
            Crash(2, 2.3, 5.0),
            cut_off(3, nodes=5, at=4.5, until=6.5),
            *let_lead(4, nodes=5, at=4.5),
            Crash(5, 4.7, 7.5),
            cut_off(4, 5, nodes=5, at=7.0, until=9.0),
        ),
        invariants=INVARIANTS,
    ),
    coverage=("follower truncated", "leader changed"),
)
