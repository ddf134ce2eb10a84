"""A saga has one step with a compensation and one without. It fails, and is retried after a crash.

The retry must take the refunded deposit again, and must not send the receipt again.

Protects: a saga records which calls it compensates, so a retry repeats exactly those.
"""

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Fork, Scenario, Start
from flowactor.simulation.world import World
from simulations.forks import RIGHT, return_deposit, take_deposit, take_seat
from simulations.scenario_test import ScenarioTest


@fa.step
async def send_receipt() -> str:
    return fa.step_info().run_id


@fa.workflow
async def checkout() -> str:
    """Each step returns the id of the run that has executed it."""
    first = fa.workflow_info().run_id
    await fa.sleep(0.05)
    async with fa.saga() as saga:
        paid_in = await saga.step(take_deposit, undo=return_deposit)
        sent_in = await send_receipt()
        seated_in = await take_seat(first)
    if paid_in != seated_in:
        return "it has a seat, but the deposit was returned"
    return RIGHT if sent_in == first else "it has sent the receipt again"


def check_retry(world: World) -> None:
    """The retry has completed, and has found nothing wrong."""
    if (result := world.results.get("retry")) != RIGHT:
        raise CheckFailed("results", f"the retry ended with {result!r}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([checkout]),
        acts=(Start(0, "checkout", "checkout"), Fork(5.0, "checkout", new_id="retry")),
        faults=(Crash(1, 2.0, 2.5),),
        seconds=6.0,
        invariants=(check_retry,),
    ),
)
