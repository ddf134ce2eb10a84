"""Slots move to a new group while a saga waits for a booking that has outlived its attempt.

The booking takes longer than the log alone would make the move wait. Only the owner knows of it.

Protects: the owner delays the move, so that the compensation comes after the booking.
"""

import trio

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.orders import Found, Shift
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World, current_world
from simulations.scenario_test import ScenarioTest

BOOKING_SECONDS = 75.0


async def _record(what: str) -> None:
    await current_world().ledger("hotel").record(what, key=what, seconds=0.01)


@fa.step(start_to_close=0.5, cancel_timeout=2 * BOOKING_SECONDS, retry=fa.FAIL_ON_ERROR)
async def book_room() -> None:
    """Like a thread, it cannot be interrupted."""
    with trio.CancelScope(shield=True):
        await trio.sleep(BOOKING_SECONDS)
        await _record("book")
    await trio.lowlevel.checkpoint()


@fa.step
async def release_room() -> None:
    await _record("release")


@fa.workflow
async def stay() -> None:
    async with fa.saga() as saga:
        await saga.step(book_room, undo=release_room)


def check_order(world: World) -> None:
    """The room is free in the end."""
    if (effects := list(world.ledger("hotel").values)) != ["book", "release"]:
        raise CheckFailed("effects", f"the hotel has seen {effects}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([stay]),
        nodes=1,
        acts=(Start(2.0, "stay", "stay"),),
        changes=(Found((1,), 1.5), Shift(1, 4.0, every=1)),
        seconds=BOOKING_SECONDS + 5,
        invariants=(check_order,),
        sockets=False,
    ),
)
