"""Slots move to a new group, and a node is removed, while long tasks and payouts are running.

Each step needs longer than the time that an ordinary step gets, and returns its attempt's number.

Protects: both changes wait for work that must not be repeated, and still finish.
"""

import trio

import flowactor as fa
from flowactor.extending import as_job
from flowactor.simulation.changes import Remove
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.orders import Found, Shift
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from simulations.scenario_test import ScenarioTest

WORK_SECONDS = 10.0


@fa.step
async def send_newsletter() -> int:
    await trio.sleep(WORK_SECONDS)
    return fa.step_info().attempt


@fa.step(at_most_once=True)
async def pay_out() -> int:
    await trio.sleep(WORK_SECONDS)
    return fa.step_info().attempt


@fa.workflow
async def newsletter() -> int:
    return await send_newsletter()


@fa.workflow
async def two_payouts() -> int:
    """Return the highest attempt, or 0 if a payout was interrupted."""
    try:
        return max(await pay_out(), await pay_out())
    except fa.StepOutcomeUnknown:
        return 0


def check_attempts(world: World) -> None:
    """Every step has completed in its first attempt."""
    if set(world.results.values()) != {1}:
        raise CheckFailed("attempts", f"the highest attempts of the runs are {world.results}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([as_job(newsletter, is_task=True), two_payouts]),
        acts=tuple(
            Start(2.0 + number / 20, kind, f"{kind}-{number}")
            for number, kind in enumerate(["newsletter", "two_payouts"] * 6)
        ),
        changes=(Found((1, 2, 3), 1.5), Shift(1, 3.0, every=1), Remove(3, 3.5)),
        seconds=30.0,
        invariants=(check_attempts,),
        sockets=False,
    ),
    coverage=(),
)
