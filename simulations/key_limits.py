"""Tests the limits of a queue's keys, with steps that wait under the limits of their tenants.

The checker in ``admissions`` verifies the limits and the suspensions of keys, and that every
attempt is admitted.
"""

from contextlib import suppress
from random import Random
from typing import Final

import trio
from attrs import evolve

import flowactor as fa
from flowactor.identity import QUEUE_TYPE, shard_id
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Act, Depth, Pause, Resume, Scenario, Start
from flowactor.simulation.world import World, current_world
from simulations import workflows
from simulations.child_runs import moves_near

PREFIX: Final = "metered/"
ROWS: Final = 3
RATE: Final = fa.Rate(2, per=0.5)
QUICKLY: Final = fa.RetryPolicy(initial_interval=0.01, maximum_interval=0.01)


@fa.step(retry=QUICKLY)
async def push_row(row: int) -> int:
    """On their first attempts, row 0 is throttled and row 1 fails."""
    info = fa.step_info()
    await current_world().ledger("pushes").record(row, key=info.idempotency_key, seconds=0.05)
    if info.attempt == 1 and row < 2:
        raise ConnectionError("try again") if row else fa.RetryAfter(0.8)
    return row


@fa.workflow
async def push_rows(tenant: str) -> list[int]:
    """Also gives up on two calls, which may be waiting or running by then."""
    push = push_row.options(queue="crm", key=tenant)
    with fa.move_on_after(0.1):
        await push(ROWS)
    with suppress(fa.StepTimedOut):
        await push.options(schedule_to_close=0.1)(ROWS)
    return list(await fa.gather(*(push(row) for row in range(ROWS))))


@fa.workflow
async def upgrade_plan(tenant: str, shards: int) -> list[int]:
    """Sends what ``Queues.change`` sends for a key."""
    plan = fa.Queue("crm", per_key=2, rate_per_key=evolve(RATE, count=3))
    for shard in range(shards):
        queue = fa.get_actor(QUEUE_TYPE, shard_id("crm", shard))
        await queue.update("change_key", tenant, plan, ["per_key", "rate_per_key"])
    return await fa.execute_child(push_rows.run, tenant)


@fa.workflow
async def list_rows() -> list[int]:
    """A whole run that counts against the rate of a tenant."""
    return list(range(ROWS))


@fa.step
async def upload() -> list[int]:
    await trio.sleep(2)
    return list(range(ROWS))


@fa.workflow
async def upload_rows() -> list[int]:
    """Is paused during its slow step, which a fault may then cut off."""
    return await upload.options(queue="crm", key="c")()


def crm(rate: int, shards: int) -> fa.App:
    """The app of the swarm with this workload. ``rate`` is per half second; 0 is no limit."""
    limit = evolve(RATE, count=rate) if rate else None
    own = (push_rows, upgrade_plan, list_rows, upload_rows)
    return fa.App(
        [*(known.cls for known in workflows.app.definitions), *own],
        name=f"crm({rate}, {shards})",
        queues=[fa.Queue("crm", per_key=1, rate=limit, rate_per_key=RATE, shards=shards)],
    )


def check_key_limits(world: World) -> None:
    """Every row was pushed, however long it had to wait."""
    for name, rows in world.results.items():
        if name.startswith(PREFIX) and rows != list(range(ROWS)):
            raise CheckFailed("results", f"{name} ended with {rows!r}")


def with_key_limits(scenario: Scenario, depth: Depth) -> Scenario:
    """Add the workload. Older nodes have no limits for keys."""
    if scenario.old:
        return scenario
    rng = Random(f"metered {scenario.seed}")
    rate, shards = rng.choice((0, 4)), rng.choice((1, 1, 2))
    begin = round(rng.uniform(0, scenario.seconds / 3), 3)
    acts: list[Act] = [Start(begin, "upgrade_plan", f"{PREFIX}plan", ("b", shards))]
    for number, key in enumerate("aab"):
        at, client = round(begin + rng.random(), 3), 1 + number
        acts.append(Start(at, "list_rows", f"{PREFIX}list{number}", queue="crm", key=key))
        acts.append(start := Start(at, "push_rows", f"{PREFIX}{number}", (key,), client=client))
        if rng.random() < 0.3:
            acts += [
                Pause(at + 0.3, start.id, client=client),
                Resume(at + 1, start.id, client=client),
            ]
    slow = Start(begin, "upload_rows", f"{PREFIX}upload")
    acts += [slow, Pause(round(begin + rng.random(), 3), slow.id), Resume(begin + 3, slow.id)]
    scenario = evolve(
        scenario,
        app=crm(rate, shards),
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_key_limits),
    )
    if depth is Depth.CORE:
        return evolve(scenario, direct_messages=rng.choice((0, 1, scenario.direct_messages)))
    return evolve(scenario, changes=(*scenario.changes, *moves_near(rng, acts, scenario.seconds)))
