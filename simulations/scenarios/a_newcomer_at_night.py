"""A node joins, all groups go quiet, and then one node after the other is paused.

The new node leads a group until its first pause. In the management group it is a learner, and its
second pause must be noticed there. No connection breaks and no client sends anything, so silence is
the only sign of a failure. The affected replicas must wake by themselves, whichever node is paused.

Protects: a leader monitors every member, and every member its leader, from the moment it joined.
Source: cockroachdb/cockroach#104057.
"""

from flowactor.simulation.changes import Join
from flowactor.simulation.faults import Pause
from flowactor.simulation.scenario import Scenario, Start, Write
from simulations.scenario_test import ScenarioTest
from simulations.workflows import MONTH_SECONDS, app
from simulations.workloads import INVARIANTS

ASLEEP = 28.0
"""All groups are quiet, and the new node has received its slots."""
EVERY = 16.0
MORNING = ASLEEP + 5 * EVERY

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(Start(1.6, "Month", "night/1", (MONTH_SECONDS,)), Write(MORNING, "morning", 1)),
        changes=(Join(4, 2.0),),
        faults=tuple(
            Pause(node, ASLEEP + EVERY * number, ASLEEP + EVERY * (number + 0.5))
            for number, node in enumerate((4, 4, 1, 2, 3))
        ),
        seconds=MORNING,
        healing_seconds=60.0,
        invariants=INVARIANTS,
        sockets=False,
    ),
    coverage=("group went quiet", "quiet group woken by a silence"),
)
