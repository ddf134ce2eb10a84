"""A workload of queued steps whose bodies keep running after their timeouts or cancellations."""

import math
from random import Random
from typing import Final

import trio
from attrs import evolve

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World, current_world

PREFIX: Final = "deposit/"


async def _record(what: str) -> None:
    info = fa.step_info()
    key = f"{info.idempotency_key} {info.attempt} {what}"
    await current_world().ledger("accounts").record((info.workflow_id, what), key=key, seconds=0.01)


@fa.step(start_to_close=0.3, cancel_timeout=3, retry=fa.RetryPolicy(initial_interval=0.01))
async def book_deposit(first_seconds: float) -> bool:
    """Like a thread, its first attempt cannot be interrupted."""
    with trio.CancelScope(shield=True):
        await _record("began")
        await trio.sleep(first_seconds if fa.step_info().attempt == 1 else 0)
        await _record("ended")
    await trio.lowlevel.checkpoint()
    return True


@fa.workflow
async def deposit(first_seconds: float) -> bool:
    return await book_deposit.options(queue="accounts", key="ann")(first_seconds)


@fa.workflow
async def hasty_deposit(first_seconds: float) -> bool:
    """Its deadline cancels the step, which may still be waiting in the queue."""
    step = book_deposit.options(queue="accounts", key="ann", start_to_close=math.inf)
    with fa.move_on_after(0.8):
        await step(first_seconds)
    return True


app: Final = fa.App(
    [deposit, hasty_deposit], name="deposits", queues=[fa.Queue("accounts", per_key=1)]
)


def check_booked(world: World) -> None:
    """No slot was kept forever."""
    for name, outcome in world.results.items():
        if name.startswith(PREFIX) and outcome is not True:
            raise CheckFailed("results", f"{name} ended with {outcome!r}")


def check_one_at_a_time(world: World) -> None:
    """Only the attempts of one step have overlapped. The loss of a node would allow more."""
    running: list[str] = []
    for name, what in world.ledger("accounts").values:
        if what == "ended":
            running.remove(name)
        elif set(running) <= {name}:
            running.append(name)
        else:
            raise CheckFailed("overstay", f"{name} began while {running[0]} had the only slot")


def with_overstays(scenario: Scenario) -> Scenario:
    """Replace the scenario's workload with a few deposits into one account."""
    rng = Random(f"deposits {scenario.seed}")
    starts = [
        Start(round(rng.uniform(0, 2), 3), name, f"{PREFIX}{number}", (rng.choice((0, 1.5)),))
        for number, name in enumerate(["deposit"] * 5 + ["hasty_deposit"] * 3)
    ]
    is_calm = not (scenario.faults or scenario.changes)
    return evolve(
        scenario,
        app=app,
        old=(),
        acts=tuple(sorted(starts, key=lambda act: act.at)),
        invariants=(check_booked, *[check_one_at_a_time] * is_calm),
    )
