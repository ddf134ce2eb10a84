"""Many records in one frame."""

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowactor.codec import records
from flowactor.errors import MalformedDataError
from flowactor.limits import FRAME_BYTES_MAX, FRAME_MESSAGES_MAX
from flowactor.transport import message_batches as frames
from flowactor.transport.hello import Hello, HelloReply


@pytest.mark.long
@given(
    names=st.lists(st.text(max_size=50), min_size=1, max_size=100),
    target=st.integers(1, 5000),
)
def test_packed_messages_come_back_in_order(names, target) -> None:
    """Messages packed to any target size are unpacked equal and in order. Frames respect the target
    unless a single message is larger.
    """
    messages = [records.encode(Hello(cluster=name)) for name in names]
    packed = frames.pack(messages, target)
    got = [item for frame in packed for item in frames.unpack(frame, Hello)]
    assert got == [Hello(cluster=name) for name in names]
    for frame in packed:
        assert len(frame) <= target + 5 or len(frames.unpack(frame, Hello)) == 1


def test_nothing_is_no_frame() -> None:
    """Packing no messages gives no frame; an empty frame contains no messages."""
    assert frames.pack([]) == []
    assert frames.unpack(b"\x80", Hello) == []


@pytest.mark.long
def test_the_number_of_messages_in_a_frame_is_bounded() -> None:
    """More small messages than the limit are packed into two frames; the receiver accepts both."""
    message = records.encode(HelloReply())
    packed = frames.pack([message] * (FRAME_MESSAGES_MAX + 1), FRAME_BYTES_MAX)
    assert [len(frames.unpack(frame, HelloReply)) for frame in packed] == [FRAME_MESSAGES_MAX, 1]


HELLO = records.encode(Hello())


@pytest.mark.parametrize(
    ("frame", "text"),
    [
        (b"", "not an array"),
        (b"garbage", "not an array"),
        (b"\x9f\xff", "not an array"),
        (b"\x9a\xff\xff\xff\xff", "claims to hold 4294967295 messages"),
        (b"\x9b" + b"\xff" * 8, "claims to hold"),
        (b"\x99\x00\x09" + HELLO, "undecodable"),
        (b"\x82" + HELLO, "undecodable"),
        (b"\x81\x01", "not a record"),
        (b"\x81\x81\x19\xff\xff", "no record has the tag"),
        (
            records.join([records.encode(HelloReply())]),
            "a HelloReply is not allowed in this frame",
        ),
        (b"\x81" * 100, "undecodable"),
    ],
)
def test_other_bytes_are_malformed(frame, text) -> None:
    """A wrong count or type, trailing bytes and nesting raise ``MalformedDataError``."""
    with pytest.raises(MalformedDataError, match=text):
        frames.unpack(frame, Hello)


def test_a_frame_above_the_limit_is_not_decoded() -> None:
    """The size is checked before the contents."""
    with pytest.raises(MalformedDataError, match="the limit is"):
        frames.unpack(bytes(FRAME_BYTES_MAX + 1), Hello)


@given(noise=st.binary(max_size=500))
def test_noise_is_malformed_or_records(noise) -> None:
    """Arbitrary bytes raise no other error."""
    try:
        items = frames.unpack(noise, Hello | HelloReply)
    except MalformedDataError:
        return
    assert all(attrs.has(type(item)) for item in items)
