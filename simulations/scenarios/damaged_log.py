"""A bit flips in the log of a voter.

Node 3 is killed and finds the damage when it restarts. It refuses to run with a log that it cannot
trust: truncating the log there would revoke what it had acknowledged.

Protects: damage inside a log is distinguished from a torn tail, and never repaired by truncation.
Source: Alagappan and others, "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018.
"""

from flowactor.simulation.faults import BitFlip, Crash
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(8, begin=1.5), *workloads()),
        faults=(*let_lead(1), BitFlip(3, 0.5, 3.0), Crash(3, 3.5, 4.0), Crash(1, 6.0)),
        invariants=INVARIANTS,
    ),
    coverage=("damage found",),
)
