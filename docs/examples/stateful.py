"""A stateful test with Hypothesis: every order is charged once, despite power cuts.

The rules only build a plan. The complete plan is played as one simulation, and ``check_world`` then
compares the outcome with the model.

Prints::

    every order was charged once
"""

from hypothesis import settings
from hypothesis.stateful import rule, run_state_machine_as_test

import flowactor as fa
from flowactor.simulation.faults import PowerCut
from flowactor.simulation.scenario import Start
from flowactor.testing import SimulatedMachine, World, current_world


@fa.step
async def charge(order: str) -> int:
    raise NotImplementedError("calls the payment provider")


@fa.workflow
async def checkout(order: str) -> int:
    return await charge(order)


async def fake_charge(order: str) -> int:
    key = fa.step_info().idempotency_key
    return await current_world().ledger("payments").record(order, key=key, seconds=0.5)


class Shop(SimulatedMachine):
    app = fa.App([checkout], loop="asyncio")

    def __init__(self) -> None:
        super().__init__()
        self.orders: list[str] = []

    @rule()
    def order(self) -> None:
        name = f"order-{len(self.orders)}"
        self.orders.append(name)
        self.plan(Start(0.0, "checkout", name, (name,)))  # times are relative to this rule

    @rule()
    def power_cut(self) -> None:
        self.plan(PowerCut((1, 2, 3), at=0.5, until=2.0))

    def check_world(self, world: World) -> None:
        assert sorted(world.ledger("payments").values) == sorted(self.orders)


if __name__ == "__main__":
    with charge.replaced(fake_charge):
        run_state_machine_as_test(Shop, settings=settings(max_examples=5, deadline=None))
    print("every order was charged once")
