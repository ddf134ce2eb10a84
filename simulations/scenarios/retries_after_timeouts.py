"""The first attempts of many runs time out, and their retries fall due on unevenly loaded nodes.

The checker of balancing fails if a run changes its owner for such a retry.

Protects: balancing leaves such a run with the node on which its first attempt may still be running.
"""

import trio

import flowactor as fa
from flowactor.simulation.scenario import Scenario, Start
from simulations.scenario_test import ScenarioTest


@fa.step(start_to_close=2, retry=fa.RetryPolicy(initial_interval=1))
async def slow_at_first() -> None:
    await trio.sleep(10 if fa.step_info().attempt == 1 else 1)


@fa.workflow
async def booking() -> None:
    await slow_at_first()


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([booking]),
        acts=tuple(Start(2.0 + number / 5, "booking", f"run-{number}") for number in range(30)),
        seconds=15.0,
        sockets=False,
    ),
    coverage=(),
)
