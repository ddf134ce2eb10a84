"""Performs a TLS handshake between a server and a client."""

import trio
from trio.testing import memory_stream_pair


async def shake_hands(server, peer, streams=None):
    """The server's end and the client's end of an encrypted connection."""
    ours, theirs = streams or memory_stream_pair()
    ends = []

    async def offer():
        ends.append(await peer.offer(theirs, "server"))

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(offer)
            accepted = await server.accept(ours, "client")
    except ExceptionGroup as group:
        raise group.exceptions[0] from None
    return accepted, ends[0]
