"""Restarts a cluster with another version of a program."""

import trio


async def deploy(c, program):
    await c.stop()
    await c.start(app=program.app)
    await c.settle()
    await trio.sleep(2)
    return c.client(1)
