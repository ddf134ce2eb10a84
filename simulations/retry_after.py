"""A workload of steps that set their own retry delay or have a jitter, and take their options at
the call site.
"""

from random import Random
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.levels import RETRY_AFTER, RETRY_JITTER
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World, current_world
from flowactor.workflow import has_level

PREFIX: Final = "throttled/"
HASTY: Final = fa.RetryPolicy(initial_interval=0.01, maximum_interval=0.01, maximum_attempts=6)


@fa.step
async def call_limited_service() -> None:
    """The service always asks for a pause of two seconds."""
    await current_world().ledger("calls").record((fa.step_info().workflow_id, "throttled"))
    raise fa.RetryAfter(2)


@fa.workflow
async def throttled() -> str:
    """With two seconds between attempts, the time runs out long before the attempts do. Both are
    measured in log time, so this holds whatever the clocks of the nodes do.
    """
    if not has_level(RETRY_AFTER):
        return "older run"
    try:
        await call_limited_service.options(retry=HASTY, schedule_to_close=5)()
    except fa.StepTimedOut:
        return "out of time"
    except fa.RetryAfter:
        return "out of attempts"
    return "served"


@fa.step
async def call_broken_service() -> None:
    raise ConnectionError("the service is down")


@fa.workflow
async def jittered() -> str:
    """With up to ten minutes of jitter, the time also runs out long before the attempts do."""
    if not has_level(RETRY_JITTER):
        return "older run"
    try:
        await call_broken_service.options(retry=evolve(HASTY, jitter=600), schedule_to_close=5)()
    except fa.StepTimedOut:
        return "out of time"
    except ConnectionError:
        return "out of attempts"
    return "served"


WORKFLOWS: Final = (throttled, jittered)


def check_retry_after(world: World) -> None:
    """No run has used up its attempts, which it could do only by ignoring the delay."""
    for name, outcome in world.results.items():
        if name.startswith(PREFIX) and outcome not in ("out of time", "older run"):
            raise CheckFailed("throttled", f"{name} ended with {outcome!r}")


def with_retry_after(scenario: Scenario) -> Scenario:
    """Add a few throttled runs, and one with a jitter."""
    random = Random(f"throttled {scenario.seed}")
    starts = [
        Start(round(random.uniform(0, scenario.seconds / 2), 3), "throttled", f"{PREFIX}{number}")
        for number in range(random.randint(1, 3))
    ]
    starts.append(Start(starts[0].at, "jittered", f"{PREFIX}jittered"))
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *starts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_retry_after),
    )
