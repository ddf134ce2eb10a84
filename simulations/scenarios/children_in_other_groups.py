"""Runs that hold all slots of a queue wait for grandchildren that need one, in two groups.

The runs in between are not queued, and may be in another group than their parents.

Protects: a child learns from its start which ancestors hold slots, so the queue finds the deadlock.
It also gets the searchable keys of its context as attributes.
"""

import flowactor as fa
from flowactor.identity import QUEUE_TYPE
from flowactor.simulation.changes import Join
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.orders import Found, Shift, Tune
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from simulations.scenario_test import ScenarioTest

BOSSES = 6


@fa.workflow
async def helper() -> None:
    pass


@fa.workflow
async def deputy() -> None:
    await fa.execute_child(helper, queue="desk")


@fa.workflow
async def boss() -> None:
    await fa.sleep(1)
    await fa.execute_child(deputy)


@fa.step
async def tenant_of(workflow_id: str) -> object:
    view = await fa.step_client().get_handle(workflow_id).describe()
    return view.attributes.get("tenant")


@fa.workflow
async def director() -> list[object]:
    """Returns the number of deadlocked runs and the tenant of one of them. It then ends them."""
    with fa.context(tenant="acme"):
        for number in range(BOSSES):
            await fa.start_child(boss, id=f"boss{number}", queue="desk")
    await fa.sleep(5)
    view = await fa.get_actor(QUEUE_TYPE, "desk").update("view")
    return [view["deadlocked"], await tenant_of("boss0")]


def check_director(world: World) -> None:
    """All bosses were deadlocked, and had their tenant."""
    if (result := world.results.get("director")) != [BOSSES, "acme"]:
        raise CheckFailed("results", f"the director ended with {result!r}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App(
            [helper, deputy, boss, director],
            queues=[fa.Queue("desk", concurrency=BOSSES)],
            searchable=["tenant"],
        ),
        nodes=1,
        acts=(Start(4.0, "director", "director"),),
        changes=(
            Tune((("automatic", 0), ("balanced", 0)), 0.1),
            Join(2, 1.0),
            Found((2,), 1.5),
            Shift(1, 1.7, every=2),
        ),
        seconds=5.0,
        sockets=False,
        invariants=(check_director,),
    ),
)
