"""A cluster that an operator holds at an old level."""

import flowactor as fa
from tests.released.recordings import recording


@recording(fa.App([]), level=10)
async def held_level(c):
    await c.client(1).cluster.hold_level()
