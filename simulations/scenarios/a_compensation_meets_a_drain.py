"""A run has timed out, and its compensation is waiting for a retry when the only node drains.

The node waits for a long export, and the time for the run's cleanup passes.

Protects: a run whose stopping owner has left its steps waiting gets that time again.
"""

from contextlib import suppress

import flowactor as fa
from flowactor.simulation.changes import Restart
from flowactor.simulation.scenario import Scenario, Start
from simulations.scenario_test import ScenarioTest
from simulations.scenarios.cleanup_meets_a_drain import EXPORT_SECONDS, export_orders
from simulations.timed_out_runs import check_released, release_seat


@fa.step
async def release_when_possible() -> None:
    if fa.step_info().attempt == 1:
        raise fa.RetryAfter(3)
    await release_seat.function()


@fa.workflow
async def booked_seat() -> None:
    async with fa.saga() as saga:
        saga.on_failure(release_when_possible)
        await fa.sleep_forever()


@fa.workflow
async def booking() -> None:
    with suppress(fa.WorkflowTimedOut):
        await fa.execute_child(booked_seat, timeout=1)


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([booking, booked_seat, export_orders]),
        nodes=1,
        acts=(Start(2.0, "export_orders", "export"), Start(2.0, "booking", "booking")),
        changes=(Restart(1, 4.5, 5.5, drain=2 * EXPORT_SECONDS),),
        seconds=EXPORT_SECONDS + 5,
        invariants=(check_released,),
        sockets=False,
    ),
)
