"""Every node drains and restarts in turn, and then a new group takes half of the slots.

Each run has two branches, so one step is usually in progress when the next one falls due.

Protects: a planned handover neither cuts a step off nor uses up an attempt.
"""

import trio

import flowactor as fa
from flowactor.simulation.changes import Restart
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.orders import Found
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from simulations.scenario_test import ScenarioTest


@fa.step
async def short_step(seconds: float) -> int:
    await trio.sleep(seconds)
    return fa.step_info().attempt


@fa.workflow
async def two_branches() -> int:
    """Return the highest attempt that any step has needed."""

    async def branch(seconds: float) -> int:
        return max([await short_step(seconds) for _ in range(14)])

    return max(await fa.gather(branch(0.7), branch(1.0)))


def check_attempts(world: World) -> None:
    """Every step has completed in its first attempt."""
    if set(world.results.values()) != {1}:
        raise CheckFailed("attempts", f"the highest attempts of the runs are {world.results}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([two_branches]),
        acts=tuple(
            Start(1.5 + number / 10, "two_branches", f"run-{number}") for number in range(6)
        ),
        changes=(
            *(Restart(node, 3.0 * node, 3.0 * node + 1.5, drain=7) for node in (1, 2, 3)),
            Found((1, 2, 3), 12.0),
        ),
        seconds=20.0,
        invariants=(check_attempts,),
        sockets=False,
    ),
    coverage=("leader changed",),
)
