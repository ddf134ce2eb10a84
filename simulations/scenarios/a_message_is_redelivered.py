"""An actor's handler pays, and then fails. It is redelivered while nodes crash.

Each step returns the number of its delivery, which shows whether its result was reused. A second
handler fails inside a step, after a checkpoint.

Protects: a redelivered message gets the results of its finished calls, and its checkpoints.
"""

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Redeliver, Scenario, Signal, Start
from flowactor.simulation.world import World, current_world
from simulations.forks import RIGHT, SoldOut
from simulations.scenario_test import ScenarioTest


async def _number_of_delivery() -> int:
    (number,), _, _ = fa.step_info().step
    return number


pay_for_seat = fa.step(name="pay_for_seat")(_number_of_delivery)
claim_seat = fa.step(name="claim_seat")(_number_of_delivery)


@fa.step(retry=fa.FAIL_ON_ERROR)
async def pay_for_meal() -> bool:
    """Fail in the first delivery. Return True if a later one has reused its payment."""
    paid_in = await fa.compute("pay", _number_of_delivery)
    if not current_world().ledger("kitchen").values:
        raise SoldOut
    return paid_in < await _number_of_delivery()


@fa.step
async def open_kitchen() -> None:
    await current_world().ledger("kitchen").record("open", key="open", seconds=0.01)


@fa.actor
class Kitchen:
    verdict: str = "it has not completed"

    @fa.signal
    async def open(self) -> None:
        await open_kitchen()

    @fa.signal
    async def buy(self) -> None:
        self.verdict = RIGHT if await pay_for_meal() else "it has lost its checkpoint"

    @fa.update
    def report(self) -> str:
        return self.verdict


@fa.actor
class Counter:
    is_open: bool = False
    verdict: str = "it has not completed"

    @fa.signal
    def open(self) -> None:
        self.is_open = True

    @fa.signal
    async def buy(self) -> None:
        paid_in = await pay_for_seat()
        if not self.is_open:
            raise SoldOut
        self.verdict = RIGHT if paid_in < await claim_seat() else "it has paid twice"

    @fa.update
    def report(self) -> str:
        return self.verdict


@fa.workflow
async def inspection() -> str:
    verdict = await fa.get_actor(Counter, "1").update(Counter.report)
    return await fa.get_actor(Kitchen, "1").update(Kitchen.report) if verdict == RIGHT else verdict


def check_inspection(world: World) -> None:
    """Each message has completed with its first payment."""
    if (result := world.results.get("inspection")) != RIGHT:
        raise CheckFailed("results", f"the actor says that {result}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([Counter, Kitchen, inspection]),
        acts=(
            Signal(2.0, "Counter/1", "buy"),
            Signal(2.0, "Kitchen/1", "buy"),
            Signal(3.0, "Counter/1", "open"),
            Signal(3.0, "Kitchen/1", "open"),
            Redeliver(6.0, "Counter/1"),
            Redeliver(6.0, "Kitchen/1"),
            Start(12.0, "inspection", "inspection"),
        ),
        faults=(Crash(1, 4.0, 4.8), Crash(2, 6.02, 7.0)),
        seconds=14.0,
        invariants=(check_inspection,),
    ),
)
