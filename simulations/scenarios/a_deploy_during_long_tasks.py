"""A node is stopped while its tasks, and the steps of other runs, need much longer than its drain.

Tasks and workflows call the same step, which returns the number of its attempt.

Protects: the node keeps the runs of its tasks until they end, and hands the other runs over.
"""

import trio

import flowactor as fa
from flowactor.extending import as_job
from flowactor.simulation.changes import Restart
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from simulations.scenario_test import ScenarioTest

DRAIN_SECONDS = 1.0
WORK_SECONDS = 8.0


@fa.step
async def long_work() -> int:
    await trio.sleep(WORK_SECONDS)
    return fa.step_info().attempt


@fa.workflow
async def long_task() -> int:
    return await long_work()


@fa.workflow
async def long_workflow() -> int:
    return await long_work()


def check_attempts(world: World) -> None:
    """No task was repeated, but the steps on the stopped node have continued elsewhere."""
    attempts = {
        kind: {result for name, result in world.results.items() if name.startswith(kind)}
        for kind in ("long_task", "long_workflow")
    }
    if attempts != {"long_task": {1}, "long_workflow": {1, 2}}:
        raise CheckFailed("attempts", f"the runs have needed the attempts {world.results}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([as_job(long_task, is_task=True), long_workflow]),
        acts=tuple(
            Start(2.0 + number / 20, kind, f"{kind}-{number}")
            for number, kind in enumerate(["long_task"] * 6 + ["long_workflow"] * 6)
        ),
        changes=(Restart(1, 4.0, 5.0, drain=DRAIN_SECONDS),),
        seconds=15.0,
        invariants=(check_attempts,),
        sockets=False,
    ),
    coverage=(),
)
