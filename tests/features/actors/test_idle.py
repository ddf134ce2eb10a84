"""Idle actors are only rows. Messages and reminders bring them back, wherever they have moved."""

import pytest
import trio

from flowactor.identity import slot_of
from flowactor.machine.actors import lifecycle
from flowactor.placement.operations import MoveSlots
from tests.cluster.harness import OUTSIDE, cluster
from tests.cluster.moving import topology, two_groups
from tests.features.actors.shop import TEA, Cart, Counter, app


def in_memory(c):
    return [len(c.node(number).group.machine.runs) for number in c.running]


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
async def test_no_message_is_lost_around_passivation(autojump_clock, tmp_path, size):
    """They come just before, at and after the moment at which the actor becomes idle."""
    async with cluster(tmp_path, app, size) as c:
        counter = c.client(size).get_actor(Counter, "k")
        for number, pause in enumerate((0.99, 0.999, 1, 1.001, 1.01, 1.1, 2), 1):
            assert await counter.update(Counter.add) == number
            await trio.sleep(pause)
        assert await counter.query(Counter.value) == 7
        assert (in_memory(c), (await counter.describe()).reason) == ([0] * size, "idle")
        await c.stop()
        await c.start()
        assert in_memory(c) == [0] * size
        assert await c.client(1).get_actor(Counter, "k").update(Counter.add) == 8
        await c.converge()


@pytest.mark.long
async def test_only_so_many_rest_in_memory(autojump_clock, tmp_path, monkeypatch):
    """Beyond the limit actors become idle before their time."""
    monkeypatch.setattr(lifecycle, "ACTORS_RESTING_MAX", 5)
    async with cluster(tmp_path, app, 1) as c:
        counters = [c.client(1).get_actor(Counter, str(key)) for key in range(40)]
        async with trio.open_nursery() as nursery:
            for counter in counters:
                nursery.start_soon(counter.update, Counter.add)
        assert in_memory(c) == [5]
        assert {await counter.update(Counter.add) for counter in counters} == {2}


@pytest.mark.long
async def test_reminders_come_once_after_a_crash(autojump_clock, tmp_path):
    """The same key replaces a reminder, None removes it, and one that fails is not repeated."""
    async with cluster(tmp_path, app, 1) as c:
        cart = c.client(1).get_actor(Cart, "ann")
        for reminder in (
            ("old", 10),
            ("new", 30),
            ("b", 20, "b"),
            ("c", 9, "c"),
            ("", None, "c"),
            ("", 15, "d"),
        ):
            await cart.update(Cart.later, *reminder)
        await trio.sleep(8)
        assert in_memory(c) == [0]
        c.kill(1)
        await c.dead(1)
        await c.start()
        cart = c.client(1).get_actor(Cart, "ann")
        await trio.sleep(17)
        assert await cart.query(Cart.noted) == ["b"]
        await trio.sleep(15)
        assert (await cart.query(Cart.noted), (await cart.describe()).timers) == (["b", "new"], ())


async def test_a_reminder_in_the_inbox_can_be_removed(autojump_clock, tmp_path):
    """It falls due behind the message that removes it."""
    async with cluster(tmp_path, app, 1) as c:
        cart = c.client(1).get_actor(Cart, "ann")
        await cart.update(Cart.later, "too late", 1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cart.update, Cart.buy)
            await trio.sleep(2)
            assert (await cart.describe()).inbox == 1
            OUTSIDE.open("charge")
        await cart.update(Cart.add, TEA)
        assert await cart.query(Cart.noted) == []


@pytest.mark.long
async def test_delete_removes_entries_and_reminders(autojump_clock, tmp_path):
    """The next message finds a new actor."""
    async with cluster(tmp_path, app, 1) as c:
        cart, group = c.client(1).get_actor(Cart, "ann"), c.node(1).group
        await cart.update(Cart.fill, 200)
        await cart.update(Cart.later, "never", 60)
        assert (await cart.delete(), await cart.delete()) == (True, False)
        group.hand_over_rows()
        assert group.state.scan("actor_state") == group.state.scan("reminders") == []
        assert await cart.update(Cart.fill, 2) == 2


@pytest.mark.long
async def test_an_idle_actor_moves_with_its_slot(autojump_clock, tmp_path):
    """With more entries than fit a page, a history that was cut, answers and a reminder."""
    async with cluster(tmp_path, app) as c:
        await two_groups(c)
        key = next(k for k in "abcdefgh" if topology(c).slots[slot_of(f"Cart/{k}")] == 1)
        cart, group = c.client(1).get_actor(Cart, key), c.node(1).group
        await cart.update(Cart.fill, 2500)
        for _ in range(110):
            await cart.update(Cart.later, "moved", 15)
        await cart.update(Cart.double, 2000, id="once")
        await c.until(lambda: not any(in_memory(c)))
        await c.client(1).manage(MoveSlots((slot_of(cart.id),), 2))
        await trio.sleep(15)
        assert await cart.query(Cart.noted) == ["moved"]
        await cart.update(Cart.double, 2000, id="once")
        assert await cart.query(Cart.spent) == sum(range(2500)) + 2000
        group.hand_over_rows()
        for table in ("actor_state", "reminders", "history", "actors", "actor_answers"):
            assert group.state.scan(table) == []
