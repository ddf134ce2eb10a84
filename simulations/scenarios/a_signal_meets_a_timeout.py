"""A customer adds an item with a signal and a start, while the last basket's run is timing out.

That run is still open for its cleanup, but will not read the item any more.

Protects: the signal waits for the end of that run, and then starts the next one.
"""

from contextlib import suppress

import trio

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.orders import Found
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from simulations.scenario_test import ScenarioTest


@fa.step
async def save_basket() -> None:
    await trio.sleep(3)


@fa.workflow
class Basket:
    def __init__(self) -> None:
        self.items: list[str] = []

    async def run(self) -> list[str]:
        try:
            await fa.wait_condition(lambda: self.items)
            return self.items
        finally:
            await save_basket()

    @fa.signal
    def add(self, item: str) -> None:
        self.items.append(item)


@fa.step
async def buy_tea() -> list[str]:
    """Return what has been bought."""
    basket = fa.step_client().get_handle("basket")
    await basket.signal(Basket.add, "tea", start=fa.call(Basket.run))
    with suppress(fa.WorkflowTimedOut):
        return list(await basket.result())
    return []


@fa.workflow
async def visit() -> list[str]:
    await fa.start_child(Basket.run, id="basket", timeout=1, on_parent_close="abandon")
    await fa.sleep(2)
    return await buy_tea()


def check_bought(world: World) -> None:
    """The item has reached a run that could use it."""
    if (bought := world.results.get("visit")) != ["tea"]:
        raise CheckFailed("results", f"the customer has bought {bought!r}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([visit, Basket]),
        acts=(Start(2.0, "visit", "visit"),),
        changes=(Found((1, 2, 3), 1.5),),  # only whole nodes give a step a client
        seconds=12.0,
        invariants=(check_bought,),
        sockets=False,
    ),
)
