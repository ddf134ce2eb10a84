"""The owner of an order is killed at every point of its history, in one run for each point.

These points are before and after each commit, and before, during and after each step. Each time
another node takes over and returns the same receipt, with one charge, one shipment and two
messages.

Protects: a step's outcome is recorded once, and is not visible before that.
"""

from flowactor.simulation.scenario import Scenario
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, workload

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=workload("order-express", 1.5),
        seconds=8.0,
        invariants=INVARIANTS,
    ),
    coverage=("owner killed in a step", "step repeated"),
    strike="owner-crash",
)
