"""Runs are cancelled while the nodes that own them are killed.

Each run holds a table and returns it in a ``finally`` block. That clean-up is an ordinary step: it
is completed on whichever node is left, and only then is the run cancelled.

Protects: a cancellation and its clean-up are both recorded.
"""

from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, workload

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=tuple(
            act
            for number in range(1, 17)
            for act in workload("table", 1 + number / 16, number=number, client=number % 4 + 1)
        ),
        faults=(*let_lead(1), Crash(1, 4.25, 6.0), Crash(2, 6.3, 8.0)),
        invariants=INVARIANTS,
    ),
    coverage=("owner killed in a step",),
)
