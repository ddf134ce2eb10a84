"""Keyed actors and continue-as-new on three processes, while nodes are killed."""

import pytest
import trio

import flowactor as fa
from simulations.continue_as_new import Tally, Teller
from tests.features.actors.shop import Cart, Counter

pytestmark = [pytest.mark.processes, pytest.mark.long]

app = fa.App([Cart, Counter, Tally, Teller])
APP = "tests.processes.test_keyed_actors:app"


async def test_no_message_is_lost_or_doubled_by_kill_9(new_cluster):
    """Each node is killed once. Every query sees the update that was answered before it."""
    cluster, counts = new_cluster, []

    async def add(number):
        await trio.sleep(number / 30)
        counts.append(count := await counter.update(Counter.add_slowly))
        assert await counter.query(Counter.value) >= count

    cluster.start(app=APP)
    await cluster.settle()
    async with cluster.client() as client:
        counter, cart = client.get_actor(Counter, "k"), client.get_actor(Cart, "ann")
        await cart.update(Cart.fill, 500)
        await cart.update(Cart.later, "reminded", 1)
        tally = await client.start(Tally.run, [3] * 15)
        with cluster.awaiting("all answers", 100):
            async with trio.open_nursery() as nursery:
                for number in range(200):
                    nursery.start_soon(add, number)
                for number in sorted(cluster.nodes):
                    await trio.sleep(0.5)
                    cluster.nodes[number].kill()
                    await trio.sleep(1)
                    cluster.start(number, app=APP)
                    await cluster.leader()
            assert sorted(counts) == list(range(1, 201))
            await cart.update(Cart.double, 400)
            assert await cart.query(Cart.spent) == sum(range(500)) + 400
            assert await cart.query(Cart.noted) == ["reminded"]
            await tally.result()
