"""Packs many messages into one frame, as a CBOR array of records. Each record is encoded only once.

One message per frame would cost 16 µs on each side, compared with a tenth of that when 64 messages
share a frame. Unlike length-prefixed messages, a single array is decoded by one call in C. The
drawback is that an accepted but hostile peer can send a frame whose decoded form is much larger.
"""

import types
from collections.abc import Sequence
from typing import Any, Final

from flowactor.codec import records
from flowactor.errors import MalformedDataError
from flowactor.limits import FRAME_BYTES_MAX, FRAME_BYTES_TARGET, FRAME_MESSAGES_MAX

ARRAY: Final = 0x80
"""CBOR's major type 4 in the top three bits of the first byte. The other bits encode the count or
its length.
"""
COUNT_BYTES: Final = {24: 1, 25: 2, 26: 4, 27: 8}
"""If the low five bits have one of these values, the count follows in that many bytes. A value
below 24 is the count itself.
"""


def pack(messages: Sequence[bytes], bytes_target: int = FRAME_BYTES_TARGET) -> list[bytes]:
    """Pack encoded records into frames, in order. A frame is complete once it holds
    ``bytes_target``.

    Every message must be smaller than ``FRAME_BYTES_MAX``; the limits of payloads ensure this.
    """
    frames: list[bytes] = []
    batch: list[bytes] = []
    size = 0
    for message in messages:
        if batch and (size + len(message) > bytes_target or len(batch) == FRAME_MESSAGES_MAX):
            frames.append(records.join(batch))
            batch = []
            size = 0
        batch.append(message)
        size += len(message)
    if batch:
        frames.append(records.join(batch))
    return frames


def unpack(frame: bytes, kinds: type | types.UnionType | tuple[type, ...]) -> list[Any]:
    """Decode the records in a frame, in order. Each must be an instance of ``kinds``.

    The count in the header is checked against the size of the frame before anything is decoded.

    Raises:
        MalformedDataError: the frame contains anything else, or exceeds a limit.
    """
    if len(frame) > FRAME_BYTES_MAX:
        raise MalformedDataError(f"a frame of {len(frame)} bytes, the limit is {FRAME_BYTES_MAX}")
    _check_count(frame)
    items = []
    for plain in records.decode_plain(frame):
        item = records.from_plain(plain)
        if not isinstance(item, kinds):
            raise MalformedDataError(f"a {type(item).__name__} is not allowed in this frame")
        items.append(item)
    return items


def _check_count(frame: bytes) -> None:
    """Check that the frame is a CBOR array of plausible length. Each item needs at least a byte."""
    head = frame[0] if frame else 0
    low_bits = head & 0x1F
    if head & 0xE0 != ARRAY or (low_bits >= 24 and low_bits not in COUNT_BYTES):
        raise MalformedDataError("a frame is not an array of messages")
    count = low_bits
    if low_bits >= 24:
        count = int.from_bytes(frame[1 : 1 + COUNT_BYTES[low_bits]])
    if count > FRAME_MESSAGES_MAX or count > len(frame):
        raise MalformedDataError(f"a frame of {len(frame)} bytes claims to hold {count} messages")
