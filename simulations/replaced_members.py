"""Tests that a cluster whose members and app were replaced behaves like a fresh one.

The nodes that leave run another release, with a short retention, a higher version of a workflow, an
actor type, a failure handler, a queue and a schedule. Afterwards, some *inspections* find out what
the cluster decides. Each must report the same as in a fresh cluster.
"""

from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from functools import cache, partial
from random import Random
from typing import Any, Final

from attrs import frozen

import flowactor as fa
from flowactor.simulation.changes import Change, Join, Remove
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.orders import Split, Tune
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.simulation.world import World, current_world
from flowactor.workflow import App

REGION: Final = ContextVar("region", default="unknown")
INSPECTIONS: Final = tuple(f"inspection-{number}" for number in range(4))
INSPECTED_AT: Final = 40.0
"""The changes begin in the first 20 seconds, and are over long before this time."""


@asynccontextmanager
async def lifespan() -> AsyncIterator[str]:
    REGION.set("eu")
    yield "pool"


@fa.step
async def surroundings() -> str:
    return f"{REGION.get()} {fa.resources(str)}"


@fa.step
async def note(ledger: str, value: str) -> None:
    await current_world().ledger(ledger).record(value, key=fa.step_info().idempotency_key)


@fa.workflow(name="order", version=1)
async def order() -> int:
    await note("charges", fa.workflow_info().workflow_id)
    return 1


@fa.workflow(name="order", version=2)
async def newer_order() -> int:
    return 2


@fa.actor
class Cart:
    @fa.signal
    def clear(self) -> None:
        pass


@fa.workflow(name="notify")
async def departed_handler(failed: fa.FailedRun) -> None:
    pass


@fa.workflow
async def notify() -> None:
    """In the current release, this is an ordinary workflow, whose failures are reported."""
    raise ValueError("nobody to notify")


@fa.workflow
async def handler(failed: fa.FailedRun) -> None:
    await note("alerts", failed.workflow_id)


async def _outcome(call: Awaitable[Any]) -> str:
    try:
        return str(await call)
    except (fa.FlowactorError, fa.StepFailed) as error:
        return type(error).__name__


@fa.workflow
async def inspection() -> dict[str, str]:
    name = fa.workflow_info().workflow_id
    found = {
        "surroundings": await _outcome(surroundings()),
        "version": await _outcome(fa.execute_child("order", id=f"{name} by name")),
        "id of an actor": await _outcome(fa.execute_child(order, id=f"Cart/{name}")),
        "retired queue": await _outcome(surroundings.options(queue="mails")()),
        "failure": await _outcome(fa.execute_child(notify, id=f"{name} fails")),
    }
    await fa.execute_child(order, id=f"{name} twice")
    await fa.sleep(4)
    found["repeated start"] = await _outcome(fa.execute_child(order, id=f"{name} twice"))
    return found


WORKFLOWS: Final = (inspection, order, notify)
MAILS: Final = fa.Queue("mails", concurrency=2)
app: Final = fa.App(WORKFLOWS, lifespan=lifespan, on_failure=handler, release=2)
fresh_app: Final = fa.App(WORKFLOWS, lifespan=lifespan, on_failure=handler, queues=[MAILS])
"""A queue continues to exist when apps drop it, so the fresh cluster has to declare it."""
departed_app: Final = fa.App(
    [inspection, order, newer_order, Cart],
    retention=fa.Retention(completed=1, failed=1),
    on_failure=departed_handler,
    queues=[MAILS],
    schedules=[fa.Schedule("rarely", fa.call(order), every=1000 * 86_400)],
    release=1,
)


@frozen(kw_only=True)
class ScenarioWithPast(Scenario):
    """The nodes that the scenario removes run ``departed_app``."""

    def app_of(self, node: int) -> App:
        leaves = any(isinstance(each, Remove) and each.node == node for each in self.changes)
        return departed_app if leaves else self.app


def _decisions(world: World) -> dict[str, Any]:
    results = {name: world.results.get(name) for name in INSPECTIONS}
    return results | {name: sorted(world.ledger(name).values) for name in ("charges", "alerts")}


@cache
def _fresh_decisions() -> dict[str, Any]:
    found: dict[str, Any] = {}
    scenario = Scenario(
        app=fresh_app,
        nodes=1,
        acts=tuple(Start(1, "inspection", name) for name in INSPECTIONS),
        invariants=(lambda world: found.update(_decisions(world)),),
    )
    failure = simulate(scenario, Depth.CORE).failure
    assert failure is None, failure
    return found


def check_like_fresh(fresh: dict[str, Any], world: World) -> None:
    """The cluster has made the same decisions as a fresh one."""
    for name, found in _decisions(world).items():
        if found != fresh[name]:
            message = f"{name} is {found}, but a fresh cluster gives {fresh[name]}"
            raise CheckFailed("like a fresh cluster", message)


def draw_replaced_members(seed: int) -> Scenario:
    """Draw a cluster for node depth, which replaces its founder or removes a canary.

    A group is split before, during or after that, and a node crashes. A founder that stays may
    begin with an older version of flowactor, so that an upgrade has to repair the cluster.
    """
    rng = Random(f"past {seed}")
    machines = rng.choice((2, 4))
    departed = rng.choice((1, 2))
    stays = 3 - departed
    is_upgraded = stays == 1 and rng.random() < 0.5
    crash_at = 14.0 if is_upgraded else round(rng.uniform(6, 12), 3)
    # Older versions do not copy declarations, so their groups are split after the upgrade.
    split_at = 20.0 if is_upgraded else round(rng.uniform(5, 12), 3)
    changes: list[Change] = [
        Tune((("group_size_min", 1), ("slots_per_move", 1024)), 0.5),
        Join(2, 1.0),
        *(Join(node, rng.uniform(3, 6), (1, 2)) for node in range(3, machines + 1)),
        Remove(departed, round(rng.uniform(5, 8), 3)),
        Split(0, split_at),
    ]
    return ScenarioWithPast(
        app=app,
        nodes=1,
        seed=seed,
        old=(1,) if is_upgraded else (),
        changes=tuple(changes),
        faults=(Crash(stays, crash_at, crash_at + 1),),
        acts=tuple(Start(INSPECTED_AT, "inspection", name) for name in INSPECTIONS),
        seconds=INSPECTED_AT + 1,
        horizon_seconds=60,  # the departed schedule may still exist, but must not start a run
        invariants=(partial(check_like_fresh, _fresh_decisions()),),
        sockets=False,
    )
