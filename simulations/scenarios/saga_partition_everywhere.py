"""The owner of a trip is cut off at every point of the run, also while bookings are undone.

Another node continues with the compensations. The old owner also continues until it learns of that.
Still each booking is made once and undone once, in reverse order.

Protects: compensations are ordinary steps, executed once and in reverse order.
"""

from flowactor.simulation.scenario import Scenario
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, workload

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=workload("trip", 1.5),
        seconds=8.0,
        invariants=INVARIANTS,
    ),
    coverage=("step repeated",),
    strike="partition",
)
