"""Slots: how many bodies run at once, in which order others follow."""

import trio
import trio.testing

from flowactor.steps import Slots


async def test_bodies_get_slots_in_the_order_in_which_they_came(nursery):
    """A body that needs several slots is not overtaken by later ones that need fewer."""
    slots, order, held = Slots(3), [], []

    async def body(name: str, count: int) -> None:
        taken = await slots.acquire(count)
        order.append((name, taken.count))
        held.append(taken)

    held.append(await slots.acquire(2))
    for name, count in (("large", 3), ("small", 1)):
        nursery.start_soon(body, name, count)
        await trio.testing.wait_all_tasks_blocked()
    assert order == []
    held[0].release()
    await trio.testing.wait_all_tasks_blocked()
    assert order == [("large", 3)]
    held[1].release()
    await trio.testing.wait_all_tasks_blocked()
    assert order == [("large", 3), ("small", 1)]
    assert slots.taken == 1


async def test_a_body_that_gives_up_lets_the_next_one_in(nursery):
    """A cancelled waiter takes no slot, and others do not wait for it any more."""
    slots = Slots(2)
    await slots.acquire(1)
    scope = trio.CancelScope()

    async def gives_up() -> None:
        with scope:
            await slots.acquire(2)

    nursery.start_soon(gives_up)
    await trio.testing.wait_all_tasks_blocked()
    nursery.start_soon(slots.acquire, 1)
    await trio.testing.wait_all_tasks_blocked()
    assert slots.taken == 1
    scope.cancel()
    await trio.testing.wait_all_tasks_blocked()
    assert slots.taken == 2


async def test_a_body_that_needs_more_than_there_is_runs_alone():
    """It takes all slots, and returns as many as it took."""
    slots = Slots(2)
    taken = await slots.acquire(7)
    assert taken.count == slots.taken == 2
    taken.release()
    assert slots.taken == 0


async def test_draining_waits_for_bodies_that_run(nursery):
    """No further body begins, and abandoned ones are not waited for."""
    slots, drained = Slots(3), trio.Event()
    running, hung = await slots.acquire(1), await slots.acquire(1)

    async def drain() -> None:
        await slots.drain()
        drained.set()

    nursery.start_soon(drain)
    await trio.testing.wait_all_tasks_blocked()
    nursery.start_soon(slots.acquire, 1)
    hung.abandon()
    await trio.testing.wait_all_tasks_blocked()
    assert (slots.taken, drained.is_set()) == (2, False)
    running.release()
    await trio.testing.wait_all_tasks_blocked()
    assert (slots.taken, drained.is_set()) == (1, True)
    hung.release()
    await trio.testing.wait_all_tasks_blocked()
    assert slots.taken == 0
    nursery.cancel_scope.cancel()


async def test_housekeeping_takes_no_slot_but_a_drain_waits_for_it(nursery):
    """During the drain, no more of it begins unless that is allowed."""
    slots, drained = Slots(1), trio.Event()
    relay = slots.admit_housekeeping()
    (await slots.acquire(1)).release()

    async def drain():
        await slots.drain()
        drained.set()

    nursery.start_soon(drain)
    await trio.testing.wait_all_tasks_blocked()
    assert (slots.admit_housekeeping(), drained.is_set()) == (None, False)
    relay.release()
    await drained.wait()
