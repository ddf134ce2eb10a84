"""A run times out while the only node waits for a long export before it stops.

The node begins no steps meanwhile, and the time for the run's cleanup passes.

Protects: a run whose owner has left its events waiting gets that time again.
"""

import trio

import flowactor as fa
from flowactor.limits import CLEANUP_SECONDS
from flowactor.simulation.changes import Restart
from flowactor.simulation.scenario import Scenario, Start
from simulations.scenario_test import ScenarioTest
from simulations.timed_out_runs import check_released, held_seat, reservation

EXPORT_SECONDS = CLEANUP_SECONDS + 8.0


@fa.step(at_most_once=True)
async def export_orders() -> None:
    await trio.sleep(EXPORT_SECONDS)


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([reservation, held_seat, export_orders]),
        nodes=1,
        acts=(
            Start(2.0, "export_orders", "export"),
            Start(2.0, "reservation", "reservation", (2.0,)),
        ),
        changes=(Restart(1, 3.0, 4.0, drain=2 * EXPORT_SECONDS),),
        seconds=EXPORT_SECONDS + 5,
        invariants=(check_released,),
        sockets=False,
    ),
)
