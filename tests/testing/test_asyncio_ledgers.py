"""Steps that run under asyncio can use ledgers."""

import asyncio

import pytest

import flowactor as fa
from flowactor.simulation.scenario import Start
from flowactor.testing import Depth, Scenario, check, current_world


@fa.step(retry=fa.FAIL_ON_ERROR)
async def charge() -> None:
    ledger = current_world().ledger("payments")
    await asyncio.gather(ledger.record("slow", seconds=0.5), ledger.record("fast"))


@fa.workflow
async def pay() -> None:
    await charge()


@pytest.mark.parametrize("depth", [Depth.CORE, pytest.param(Depth.NODE, marks=pytest.mark.long)])
def test_an_asyncio_step_records_effects(depth):
    """Both effects reach the ledger, in the order of their durations."""
    recorded = []
    scenario = Scenario(
        app=fa.App([pay], loop="asyncio"),
        nodes=1,
        seed=0,
        acts=(Start(at=0.5, workflow="pay", id="run-1", arguments=()),),
        seconds=2.0,
        invariants=(lambda world: recorded.extend(world.ledger("payments").values),),
    )
    check(scenario, depth)
    assert recorded == ["fast", "slow"]
