"""An actor's handler pays, and then fails. It is redelivered while nodes crash.

Each step returns the number of its delivery, which shows whether its result was reused.

Protects: a redelivered message gets the results of its finished calls.
"""

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Redeliver, Scenario, Signal, Start
from flowactor.simulation.world import World
from simulations.forks import RIGHT, SoldOut
from simulations.scenario_test import ScenarioTest


async def _number_of_delivery() -> int:
    (number,), _, _ = fa.step_info().step
    return number


pay_for_seat = fa.step(name="pay_for_seat")(_number_of_delivery)
claim_seat = fa.step(name="claim_seat")(_number_of_delivery)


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
    return await fa.get_actor(Counter, "1").update(Counter.report)


def check_inspection(world: World) -> None:
    """The message has completed with its first payment."""
    if (result := world.results.get("inspection")) != RIGHT:
        raise CheckFailed("results", f"the actor says that {result}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([Counter, inspection]),
        acts=(
            Signal(2.0, "Counter/1", "buy"),
            Signal(3.0, "Counter/1", "open"),
            Redeliver(6.0, "Counter/1"),
            Start(12.0, "inspection", "inspection"),
        ),
        faults=(Crash(1, 4.0, 4.8), Crash(2, 6.02, 7.0)),
        seconds=14.0,
        invariants=(check_inspection,),
    ),
)
