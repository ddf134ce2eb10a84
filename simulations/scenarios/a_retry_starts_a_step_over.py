"""A step with a checkpoint fails, and two retries call it in another context, between crashes.

The first retry has new keys. The second keeps its keys, so it asks, and gets a new one.

Protects: other work gets neither the checkpoints nor the original key of the call in its place.
"""

import trio

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Fork, Resume, Scenario, Start
from flowactor.simulation.world import World
from simulations.scenario_test import ScenarioTest


async def current_customer() -> str:
    return str(fa.current_context()["customer"])


@fa.step(retry=fa.FAIL_ON_ERROR)
async def credit_customer() -> None:
    """Fail with an error that contains the recorded customer and the original key."""
    customer = await fa.compute("customer", current_customer)
    await trio.sleep(0.5)
    raise fa.NonRetryableError(f"|{customer}|{fa.step_info().original_key}|")


@fa.workflow
async def credit_for_each_run() -> None:
    with fa.context(customer=fa.workflow_info().workflow_id):
        await credit_customer()


def check_credits(world: World) -> None:
    """Each run has its own customer and its own key."""
    names = ("first", "new", "asked")
    customers, keys = zip(*(str(world.results[x]).split("|")[1:3] for x in names), strict=True)
    if customers != names or len(set(keys)) < len(names):
        raise CheckFailed("results", f"the credits for {customers} had the keys {keys}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([credit_for_each_run]),
        acts=(
            Start(0, "credit_for_each_run", "first"),
            Fork(3.0, "first", new_id="new"),
            Fork(8.0, "new", new_id="asked", keys="keep"),
            Resume(10.0, "asked", 3, "rerun"),
        ),
        faults=tuple(Crash(node, at, at + 0.5) for node in (1, 2, 3) for at in (3.3, 10.3)),
        seconds=14.0,
        invariants=(check_credits,),
    ),
)
