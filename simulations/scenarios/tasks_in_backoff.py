"""Webhooks fail twice before they succeed, while nodes crash and an operator intervenes.

Six tasks share two slots, and two of them also share a key. During the first backoffs, the operator
pauses one task and cancels another.

Protects: a task holds no slot during a backoff, and each of its attempts has its own admission.
"""

from typing import Final

import trio

import flowactor as fa
from flowactor.extending import as_job
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Cancel, Pause, Resume, Scenario, Start
from simulations.scenario_test import ScenarioTest

QUEUE: Final = fa.Queue("tasks", concurrency=2, per_key=1, rate=fa.Rate(4, per=1))


@fa.step(retry=fa.RetryPolicy(initial_interval=4, maximum_interval=4))
async def call_partner() -> None:
    await trio.sleep(0.5)
    if fa.step_info().attempt < 3:
        raise ConnectionError("the partner is down")


@fa.workflow
async def webhook_task() -> None:
    await call_partner()


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([as_job(webhook_task, is_task=True)], queues=[QUEUE]),
        nodes=3,
        acts=(
            *(Start(3.0, "webhook_task", name, queue="tasks") for name in "abcd"),
            *(Start(3.1, "webhook_task", name, queue="tasks", key="shop") for name in "ef"),
            Pause(6.0, "a"),
            Cancel(6.5, "b"),
            Resume(12.0, "a"),
        ),
        faults=(Crash(1, 7.0, 9.0), Crash(2, 11.0, 13.0)),
        seconds=45.0,
    ),
    coverage=("run stepped aside",),
)
