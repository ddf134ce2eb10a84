"""WebSocket frames without I/O."""

import pytest
import wsproto.frame_protocol as reference
from hypothesis import given
from hypothesis import strategies as st

from flowactor.transport import websocket_frames as framing
from flowactor.transport.websocket_frames import Close, FrameReader, Ping, ProtocolViolation

LIMIT = 200_000
payloads = st.one_of(
    st.binary(max_size=300),
    st.sampled_from([125, 126, 127, 65_535, 65_536]).map(lambda size: b"\x07" * size),
)


def read_all(reader: FrameReader) -> list[bytes | Ping | Close]:
    items = []
    while (item := reader.next()) is not None:
        items.append(item)
    return items


@pytest.mark.long
@given(messages=st.lists(payloads, max_size=6), masked=st.booleans(), data=st.data())
def test_messages_do_not_depend_on_how_the_stream_is_split(messages, masked, data) -> None:
    """However the stream is split, messages are complete, in order, and of type ``bytes``."""
    stream = b"".join(framing.binary(message, masked=masked) for message in messages)
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=12)))
    reader = FrameReader(masked=masked, payload_bytes_max=LIMIT)
    got: list[bytes | Ping | Close] = []
    for begin, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
        reader.feed(stream[begin:end])
        got += read_all(reader)
    assert got == messages
    assert all(type(item) is bytes for item in got)


@pytest.mark.long
@given(message=payloads, pieces=st.integers(1, 4), masked=st.booleans())
def test_frames_of_another_implementation_are_understood(message, pieces, masked) -> None:
    """Reads wsproto's frames: masked or not, fragmented, with pings in between."""
    sender = reference.FrameProtocol(client=masked, extensions=[])
    size = len(message) // pieces + 1
    parts = [message[at : at + size] for at in range(0, len(message), size)] or [b""]
    stream = b""
    for number, part in enumerate(parts):
        stream += sender.send_data(part, fin=number == len(parts) - 1)
        stream += sender.ping(b"are you there")
    stream += sender.close(1000, "bye")
    reader = FrameReader(masked=masked, payload_bytes_max=LIMIT)
    reader.feed(stream)
    pings: list[bytes | Ping | Close] = [Ping(b"are you there")] * len(parts)
    assert read_all(reader) == [*pings[:-1], message, pings[-1], Close(1000, "bye")]


@pytest.mark.long
@given(message=payloads, masked=st.booleans())
def test_another_implementation_understands_our_frames(message, masked) -> None:
    """wsproto reads messages, pongs and close frames correctly."""
    receiver = reference.FrameProtocol(client=not masked, extensions=[])
    receiver.receive_bytes(framing.binary(message, masked=masked))
    receiver.receive_bytes(framing.pong(b"yes", masked=masked))
    receiver.receive_bytes(framing.close(1008, "who are you?", masked=masked))
    frames = list(receiver.received_frames())
    assert b"".join(frame.payload for frame in frames[:-2]) == message
    assert [frame.opcode for frame in frames[-2:]] == [
        reference.Opcode.PONG,
        reference.Opcode.CLOSE,
    ]
    assert frames[-2].payload == b"yes"
    assert frames[-1].payload == (1008, "who are you?")


@given(noise=st.binary(max_size=2000), masked=st.booleans())
def test_noise_is_a_violation_or_waits_for_more(noise, masked) -> None:
    """Arbitrary bytes raise only ``ProtocolViolation`` and never give more data than was fed."""
    reader = FrameReader(masked=masked, payload_bytes_max=1000)
    reader.feed(noise)
    try:
        items = read_all(reader)
    except ProtocolViolation:
        return
    assert sum(len(item) for item in items if isinstance(item, bytes)) <= len(noise)


@pytest.mark.parametrize(
    ("frame", "code", "text"),
    [
        (b"\x82\xff" + (2**32 - 1).to_bytes(8), 1009, "4294967295 bytes, the limit is 1000"),
        (b"\x82\xff" + (2**64 - 1).to_bytes(8), 1009, "the limit is 1000"),
        (b"\x82\xfe" + (1001).to_bytes(2), 1009, "1001 bytes, the limit is 1000"),
        (b"\x02\xfe" + (1000).to_bytes(2) + bytes(1004) + b"\x00\x81", 1009, "1001 bytes"),
        (b"\x81\x85", 1003, "only binary"),
        (b"\x82\x05", 1002, "does not mask its frames"),
        (b"\xc2\x85", 1002, "extensions"),
        (b"\x83\x80", 1002, "unknown kind 3"),
        (b"\x8b\x80", 1002, "unknown kind 11"),
        (b"\x80\x80", 1002, "unexpected fragment"),
        (b"\x02\x80" + bytes(4) + b"\x82\x80", 1002, "unexpected fragment"),
        (b"\x09\x80", 1002, "frame is fragmented"),
        (b"\x89\xfe\x00\x7e", 1002, "fragmented or too long"),
        (b"\x88\x81" + bytes(5), 1002, "incomplete status code"),
    ],
)
def test_invalid_frames_are_rejected_by_their_header(frame, code, text) -> None:
    """Each invalid frame is rejected with its status code once its header is complete."""
    reader = FrameReader(masked=True, payload_bytes_max=1000)
    reader.feed(frame)
    with pytest.raises(ProtocolViolation, match=text) as caught:
        read_all(reader)
    assert caught.value.code == code


def test_a_server_must_not_mask() -> None:
    """Masked frames from a server are rejected too."""
    reader = FrameReader(masked=False, payload_bytes_max=1000)
    reader.feed(framing.binary(b"x", masked=True))
    with pytest.raises(ProtocolViolation, match="masks its frames"):
        reader.next()


def test_endless_empty_pieces_cost_no_memory() -> None:
    """A message of endless empty fragments never completes, but uses no memory."""
    reader = FrameReader(masked=False, payload_bytes_max=1000)
    reader.feed(b"\x02\x00" + b"\x00\x00" * 10_000)
    assert reader.next() is None
    reader.feed(b"\x80\x01!")
    assert reader.next() == b"!"


def test_reasons_are_truncated_to_printable_text() -> None:
    """Truncated reasons are valid UTF-8, and control characters are replaced."""
    reader = FrameReader(masked=False, payload_bytes_max=1000)
    reader.feed(framing.close(1000, "a" + "я" * 100, masked=False))
    assert reader.next() == Close(1000, "a" + "я" * 59)
    reader.feed(framing.close(1000, "red\x1b[31m\n\xff", masked=False))
    assert reader.next() == Close(1000, "red?[31m?\xff")
    reader.feed(b"\x88\x00")
    assert reader.next() == Close(1005, "")
