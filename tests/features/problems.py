"""Lists the problems that a cluster reports, and restarts its node with another app."""

import trio


async def found(client):
    await trio.sleep(1)
    return [(each.kind, each.name, each.count) for each in (await client.status()).problems]


async def restart(c, new_app):
    await c.stop(1)
    await c.start(1, app=new_app)
    await c.settle()
