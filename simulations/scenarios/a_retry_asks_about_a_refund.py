"""An ``except`` block returns a deposit. The retry asks, between crashes, and a person starts over.

That person terminates the retry, and forks it from before the deposit.

Protects: a retry makes no call before somebody has looked at what the failed run has undone.
"""

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Fork, Scenario, Start, Terminate
from flowactor.simulation.world import World
from simulations.forks import RIGHT, SoldOut, return_deposit, take_deposit, take_seat
from simulations.scenario_test import ScenarioTest
from simulations.scenarios.a_saga_is_retried import check_retry


@fa.workflow
async def refunded_seat() -> str:
    first = fa.workflow_info().run_id
    await fa.sleep(0.05)
    paid_in = await take_deposit()
    try:
        seated_in = await take_seat(first)
    except SoldOut:
        await return_deposit()
        raise
    return RIGHT if paid_in == seated_in else "it has a seat, but the deposit was returned"


def check_question(world: World) -> None:
    """The first retry has waited until it was terminated."""
    if (result := world.results.get("asking")) != fa.RunStatus.TERMINATED:
        raise CheckFailed("results", f"the first retry ended with {result!r}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([refunded_seat]),
        acts=(
            Start(0, "refunded_seat", "seat"),
            Fork(3.0, "seat", new_id="asking"),
            Terminate(8.0, "asking"),
            Fork(10.0, "asking", before="take_deposit", new_id="retry"),
        ),
        faults=(Crash(1, 4.2, 5.0),),
        seconds=13.0,
        invariants=(check_question, check_retry),
    ),
)
