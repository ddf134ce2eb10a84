"""Every node is killed in turn, and returns before the next one is killed.

This is a fast rolling restart without graceful shutdowns. A majority is always up, and every run
must continue where it was.

Protects: losing a minority loses nothing; the runs of a dead owner continue on other nodes.
"""

from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(*registers(14, begin=1.0), *workloads(every=0.5), *workloads(begin=5.0, number=2)),
        faults=tuple(Crash(turn % 3 + 1, 1.5 + turn, 2.3 + turn) for turn in range(12)),
        seconds=14.0,
        invariants=INVARIANTS,
    ),
    coverage=("leader changed", "owner killed in a step", "step repeated"),
)
