"""Frames that leave without the pump, over real sockets."""

import socket

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from flowactor.codec import records
from flowactor.errors import Unavailable
from flowactor.transport.link import SendQueue, pump
from flowactor.transport.websocket import WebSocketConnection


async def linked(nursery):
    near, far = trio.socket.socketpair()
    near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    sender = WebSocketConnection(trio.SocketStream(near), b"", "far", is_client=True)
    outbox = SendQueue()
    nursery.start_soon(pump, sender, outbox)
    await wait_all_tasks_blocked()
    return outbox, near, far


@pytest.mark.parametrize("sizes", [[9], [200_000], [9, 200_000, 9, 50_000, 9], [700] * 100])
async def test_messages_arrive_whole_and_in_order(sizes):
    """Also if the socket takes only a part of a frame, and no message follows."""
    async with trio.open_nursery() as nursery:
        outbox, near, far = await linked(nursery)
        with near, far, trio.fail_after(30):
            sent = [bytes([number]) * size for number, size in enumerate(sizes)]
            for message in sent:
                outbox.add(records.encode_plain(message))
                outbox.flush()
            assert far.is_readable(), "no task was needed"
            receiver = WebSocketConnection(trio.SocketStream(far), b"", "near", is_client=False)
            received = []
            while len(received) < len(sent):
                received += records.decode_plain(await receiver.receive())
            assert received == sent
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()


async def test_the_pump_reports_a_broken_connection():
    """``flush`` itself never raises."""
    with pytest.RaisesGroup(Unavailable), trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            outbox, near, far = await linked(nursery)
            far.close()
            outbox.add(b"\x01")
            outbox.flush()
    near.close()
