"""Upgrades the nodes of a test cluster, one after another."""

import trio

from flowactor.limits import LEVEL


async def upgrade(c, *numbers):
    for number in numbers:
        await c.stop(number)
        c.members[number].level = LEVEL
        await c.start(number)
        await c.settle()
    await trio.sleep(2)
