"""Recordings of rare events whose rows depend on the level. ``test_data_rows.py`` applies them."""

from contextlib import suppress

import pytest
import trio

import flowactor as fa
from tests.released.recordings import recording
from tests.released.workflows_killed import Ledger, Seating
from tests.released.workflows_v4 import Cart

LINE = fa.Queue("line", concurrency=1)


@recording(fa.App([Cart]), level=4)
async def actor_without_its_code(c):
    await c.client(1).get_actor(Cart, "ann").signal(Cart.think)
    await c.stop()
    await c.start(app=fa.App([]))
    await trio.sleep(30)


@recording(fa.App([Ledger, Seating], queues=[LINE]), level=9)
async def parked_run_that_gets_a_slot(c):
    await c.client(1).start(Ledger.run, id="holder", queue=LINE)
    await c.client(1).start(Seating.run, 1, id="parked", queue=LINE)
    await c.stop()
    await c.start(app=fa.App([Ledger], queues=[LINE]))
    await trio.sleep(30)
    await c.client(1).get_handle("holder").terminate()
    await trio.sleep(3)


@recording(fa.App([]), level=2, size=3)
async def move_to_a_group_without_a_leader(c):
    await c.stop(3)
    with trio.move_on_after(1), suppress(fa.FlowactorError):
        await c.client(1).cluster.create([3])
    with pytest.raises(fa.InvalidInput, match="has no leader"):
        await c.client(1).cluster.move([0], 2)
