"""Prepares a variable for tests of direct changes."""

import trio

import flowactor as fa
from flowactor.concurrency.bridge import LoopPortal
from tests.cluster.harness import Cluster


async def direct(c: Cluster, number: int, nursery: trio.Nursery):
    """A variable at version 1, and its session, as a node with a real clock has them."""
    client = fa.Client(c.client(number)._sender._channel, home=LoopPortal(nursery))
    variable = client.variable("v", int)
    assert await variable.set(0) == 1
    return variable, client._sender._session
