"""The masks of a client's frames, as a proxy sees them."""

import pytest
import trio
import wsproto.frame_protocol as reference
from trio.testing import memory_stream_pair

import flowactor as fa
from flowactor.transport import websocket_frames as framing
from flowactor.transport.websocket import WebSocketConnection


@pytest.mark.parametrize("size", [0, 1, 5, 126, 399, 400, 401, 402, 403, 70_001])
def test_another_implementation_removes_the_mask(size):
    """Both ways of masking agree with wsproto, for every remainder of the length."""
    payload = (bytes(range(251)) * 300)[:size]
    frame = framing.binary(payload, masked=True, mask=b"\x01\x00\x80\xff")
    theirs = reference.FrameProtocol(client=False, extensions=[])
    theirs.receive_bytes(frame)
    assert b"".join(each.payload for each in theirs.received_frames()) == payload
    ours = framing.FrameReader(masked=True, payload_bytes_max=size)
    ours.feed(frame)
    received = ours.next()
    assert (type(received), received) == (bytes, payload)


async def test_each_kind_of_frame_has_a_new_mask(autojump_clock):
    """Messages, pongs and the close frame all do."""
    near, far = memory_stream_pair()
    connection = WebSocketConnection(near, b"\x89\x02hi\x82\x00", "far", is_client=True)
    await connection.send(b"hi")
    await connection.send(b"hi")
    await connection.receive()  # answers the ping
    await connection.aclose()
    wire = bytes(await far.receive_some())
    assert list(wire[::8]) == [0x82, 0x82, 0x8A, 0x88]
    assert len({framing.ZERO_MASK, *(wire[at + 2 : at + 6] for at in range(0, 32, 8))}) == 5


@fa.workflow
class Echo:
    async def run(self, text: str) -> str:
        return text


@pytest.mark.long
async def test_a_proxy_does_not_see_the_bytes_that_a_caller_chose(tmp_path):
    """The arguments of ``fa.connect``'s client arrive intact, but are masked on their way."""
    text, seen = "GET /chosen HTTP/1.1 " * 100, bytearray()

    async def copy(source, target, record):
        async for data in source:
            record += data
            await target.send_all(data)

    async def proxy(inbound):
        host, port = node.address.split(":")
        async with (
            await trio.open_tcp_stream(host, int(port)) as outbound,
            trio.open_nursery() as n,
        ):
            n.start_soon(copy, inbound, outbound, seen)
            n.start_soon(copy, outbound, inbound, bytearray())

    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    async with fa.Node(fa.App([Echo]), config) as node, trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        await nursery.start(trio.serve_listeners, proxy, listeners)
        async with fa.connect(f"127.0.0.1:{listeners[0].socket.getsockname()[1]}") as client:
            assert await client.execute(Echo.run, text) == text
            nursery.cancel_scope.cancel()
    assert len(seen) > len(text)
    assert b"/chosen" not in seen
