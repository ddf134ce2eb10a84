"""Kills the node and starts it with new code."""

import trio


async def deploy(c, new):
    c.kill(1)
    await c.dead(1)
    await c.start(app=new)
    await c.settle()
    await trio.sleep(1)
    return c.client(1).get_actor("Cart", "ann")
