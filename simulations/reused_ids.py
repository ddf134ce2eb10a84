"""A workload that uses ids again: after three days, with other arguments, and for another task."""

from contextlib import suppress
from random import Random
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.identity import DEBOUNCE_TYPE, TASK_TYPE
from flowactor.levels import LASTING_IDS
from flowactor.limits import MESSAGE_ID_SECONDS, NANOSECONDS
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from flowactor.workflow.engine.run_level import has_level

NAME: Final = "reused-ids"
WEBHOOK_SECONDS: Final = 3 * 86_400


@fa.actor
class Piggy:
    cents: int = 0

    @fa.signal
    def tip(self, cents: int) -> None:
        self.cents += cents

    @fa.update
    def pay(self, cents: int) -> int:
        self.cents += cents
        return self.cents


@fa.workflow(name=TASK_TYPE)
async def any_task(task: str) -> str:
    """Stands for the one workflow that executes all Django tasks."""
    return task


@fa.workflow
class IdReuser:
    """Returns what has gone wrong."""

    async def run(self) -> list[str]:
        if not has_level(LASTING_IDS):  # a new cluster may still be raising its level
            return []
        return [*await self._two_tasks(), *await self._two_amounts(), *await self._late_webhook()]

    async def _two_tasks(self) -> list[str]:
        debounce, tasks, names = fa.get_actor(DEBOUNCE_TYPE, f"{TASK_TYPE}/page"), "aba", []
        for task in tasks:
            start = fa.call(any_task, task, attributes={"task": task}).to_bytes()
            name, _ = await debounce.update("call", start, 1.0, None)
            names.append(name)
        ran = "".join([await fa.get_handle(name).result() for name in names])
        return [] if ran == tasks else [f"the debounced tasks {tasks} ran as {ran}"]

    async def _two_amounts(self) -> list[str]:
        piggy = fa.get_actor(Piggy, "amounts")
        await piggy.update(Piggy.pay, 1, id="order")
        with suppress(fa.AlreadyExists):
            if await piggy.update(Piggy.pay, 2, id="order") != 3:  # a jump of the clock expires it
                return ["an update with other arguments got the first answer"]
        return []

    async def _late_webhook(self) -> list[str]:
        piggy, began_ns = fa.get_actor(Piggy, "webhook"), fa.time_ns()
        for pause in (WEBHOOK_SECONDS, 0):
            await piggy.signal(Piggy.tip, 1, id="tip")
            await piggy.update(Piggy.pay, 10, id="payment")
            await fa.sleep(pause)
        cents = await piggy.update(Piggy.pay, 0)
        is_in_time = fa.time_ns() - began_ns < MESSAGE_ID_SECONDS * NANOSECONDS
        return [f"a webhook's 11 cents count as {cents}"] if cents != 11 and is_in_time else []


WORKFLOWS: Final = (Piggy, any_task, IdReuser)


def check_reused_ids(world: World) -> None:
    """No call was taken for another one, and no repetition for a new call."""
    if problems := world.results.get(NAME, []):
        raise CheckFailed("results", f"{NAME} ended with {problems!r}")


def with_reused_ids(scenario: Scenario) -> Scenario:
    """Add this workload, unless old nodes keep the cluster at their level."""
    if scenario.old:
        return scenario
    at = round(Random(f"reused ids {scenario.seed}").uniform(0, scenario.seconds / 3), 3)
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, Start(at, "IdReuser", NAME)), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_reused_ids),
    )
