"""A run sends dicts to a signal that takes a class, with the keys in every order, while the nodes
crash in turn.

Only one of the six orders is sorted. The others are stored together with their order.

Protects: each dict is read as the object, both when it arrives and when the run is replayed.
"""

from dataclasses import dataclass
from itertools import permutations

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from simulations.scenario_test import ScenarioTest

ORDERS = list(permutations({"name": "pen", "price": 2, "count": 3}.items()))


@dataclass
class Item:
    name: str
    price: int
    count: int


@fa.workflow
class Basket:
    """Returns the cost of each item that it has received."""

    def __init__(self) -> None:
        self.costs: list[int] = []
        self.is_closed = False

    async def run(self) -> list[int]:
        await fa.wait_condition(lambda: self.is_closed)
        return self.costs

    @fa.signal
    def add(self, item: Item) -> None:
        self.costs.append(item.price * item.count)

    @fa.signal
    def close(self) -> None:
        self.is_closed = True


@fa.workflow
async def shopper() -> None:
    basket = await fa.start_child(Basket.run, id="basket")
    for fields in ORDERS:
        await basket.signal("add", dict(fields))
        await fa.sleep(1)
    await basket.signal(Basket.close)
    await basket.result()


def check_costs(world: World) -> None:
    """No dict was dropped."""
    if (costs := world.results["basket"]) != [6] * len(ORDERS):
        raise CheckFailed("results", f"the basket ended with {costs!r}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([Basket, shopper]),
        acts=(Start(0, "shopper", "shopper"),),
        faults=tuple(Crash(node, 1.5 * node, 1.5 * node + 0.5) for node in (1, 2, 3)),
        seconds=8.0,
        invariants=(check_costs,),
    ),
)
