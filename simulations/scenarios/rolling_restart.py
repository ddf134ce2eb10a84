"""Every node is shut down gracefully and restarted in turn, under load.

Each node hands over its runs and leaderships before it stops. So no step waits for a lease and no
client for an election: requests are answered at once, and every run ends. Only if logs are so short
that a restarted node needs a snapshot may some requests take longer.

Protects: a deployment causes no delays.
"""

from flowactor.simulation.changes import Restart
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario
from simulations.run_record import Record
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, WORKLOADS, registers, workloads

PATIENCE_SECONDS = 0.2


def everybody_is_served(record: Record) -> None:
    """No request takes longer than ``PATIENCE_SECONDS``, unless a node needed a snapshot."""
    if record.installed:
        return
    for asked in record.asked:
        if asked.at > 1.0 and asked.answered_at - asked.at > PATIENCE_SECONDS:
            waited = asked.answered_at - asked.at
            raise CheckFailed("served", f"{asked.what} at {asked.at:.3f} s took {waited:.3f} s")


STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(
            *registers(12, begin=1.5, every=0.05),
            *workloads(WORKLOADS, begin=1.5, every=0.2),
            *workloads(number=2, begin=6.0, every=0.2),
        ),
        changes=tuple(Restart(node, 1.5 + 2.5 * node, 2.5 + 2.5 * node) for node in (1, 2, 3)),
        seconds=12.0,
        healing_seconds=90.0,
        invariants=INVARIANTS,
        sockets=False,
    ),
    coverage=("leader changed",),
    expectations=(everybody_is_served,),
)
