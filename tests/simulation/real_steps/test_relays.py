"""At core depth, the request of a step reaches the node that can answer it."""

import pytest

import flowactor as fa
from flowactor.simulation.faults import Crash
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Scenario, Start


@fa.workflow(standby="cold")
class Desk:
    """Only the owner has its state."""

    def __init__(self) -> None:
        self.visits = 0

    async def run(self) -> None:
        await fa.wait_condition(lambda: self.visits == 3)

    @fa.query
    def count(self) -> int:
        return self.visits

    @fa.update
    def visit(self) -> None:
        self.visits += 1

    @visit.validator
    def _(self) -> None:
        assert self.visits < 3


@fa.step
async def drop_in() -> None:
    desk = fa.step_client().get_handle("desk")
    if (await desk.describe()).status.is_open:
        await desk.query(Desk.count)
        await desk.update(Desk.visit, id=fa.step_info().workflow_id)


@fa.workflow
async def visitor() -> None:
    await drop_in()


@pytest.mark.long
@pytest.mark.parametrize("faults", [(), (Crash(1, 2.002, 3.0),)], ids=["calm", "owner crashes"])
def test_a_step_reaches_a_run_that_its_node_does_not_follow(faults):
    """Its node relays the request to the run's owner, as a real node does."""
    visitors = (Start(2.0, "visitor", f"visitor {n}", client=n) for n in (1, 2, 3))
    acts = (Start(1.0, "Desk", "desk", client=1), *visitors)
    app = fa.App([Desk, visitor])
    assert simulate(Scenario(app=app, acts=acts, faults=faults, seconds=4.0)).failure is None
