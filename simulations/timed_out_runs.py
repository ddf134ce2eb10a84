"""Runs that clean up after their timeouts, for the scenarios in which something gets in the way."""

from contextlib import suppress

import trio

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.world import World, current_world

RELEASE_SECONDS = 2.0


@fa.step
async def release_seat() -> None:
    await trio.sleep(RELEASE_SECONDS)
    info = fa.step_info()
    await current_world().ledger("seats").record("released", key=info.idempotency_key, seconds=0.01)


@fa.workflow
async def held_seat() -> None:
    try:
        await fa.sleep_forever()
    finally:
        await release_seat()


@fa.workflow
async def reservation(seconds: float) -> None:
    """Hold a seat until the timeout."""
    with suppress(fa.WorkflowTimedOut):
        await fa.execute_child(held_seat, timeout=seconds)


def check_released(world: World) -> None:
    """The run has finished its cleanup."""
    if not world.ledger("seats").values:
        raise CheckFailed("effects", "the run has timed out without releasing its seat")
