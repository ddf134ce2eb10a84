"""A job ends its process from a background task, beside a healthy job of the same queue.

The flight recorder cannot tell the two apart, so they take turns. The culprit is parked, and gives
its slot back. Later an operator resumes it, and pauses it while it waits for a slot again.

Protects: a poison job parks only itself, and neither blocks its queue nor breaks its limits.
"""

from typing import Final

import trio

import flowactor as fa
from flowactor.limits import SUSPICION_MAX
from flowactor.simulation.scenario import Pause, Resume, Scenario, Start
from flowactor.simulation.world import end_process
from simulations.scenario_test import ScenarioTest

QUEUE: Final = fa.Queue("jobs", concurrency=2, per_key=1, rate=fa.Rate(2, per=1))


async def _crash() -> None:
    await trio.sleep(0.2)
    end_process()


@fa.step
async def poison_job() -> None:
    """Crash the process in the first attempts, and succeed once the run has been resumed."""
    if fa.step_info().attempt <= SUSPICION_MAX:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_crash)


@fa.step
async def healthy_job() -> None:
    await trio.sleep(25)


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([poison_job, healthy_job], queues=[QUEUE]),
        nodes=1,
        acts=(
            Start(1.5, "healthy_job", "first", queue="jobs", key="a"),
            Start(2.0, "poison_job", "poison", queue="jobs", key="b"),
            *(Start(2.1, "healthy_job", key, queue="jobs", key=key) for key in "bcde"),
            Resume(40.0, "poison"),
            Pause(41.0, "poison"),
            Resume(42.0, "poison"),
        ),
        seconds=120.0,
    ),
    coverage=("step repeated", "run stepped aside"),
)
