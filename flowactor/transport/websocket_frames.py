"""Builds and parses WebSocket frames (RFC 6455, section 5), without I/O.

Optimized for what two flowactor processes exchange: unfragmented binary messages. All other parts
of the protocol (fragments, pings, masks) are supported too, so that programs in other languages can
use any WebSocket library.

A client must mask each frame with an unpredictable key (5.3), so that the author of a payload
cannot choose the bytes that a proxy sees (10.3). The caller supplies that key. A key of zero leaves
the payload unchanged, and costs neither side any time.

Nodes connect to each other directly and use a zero key, because masking would be the largest cost
of replicating a large frame. That deviates from the standard, so use TLS if there is an HTTP proxy
between nodes.

**Why our own frames.** trio-websocket needs a task and a channel for each connection, and masks
frames byte by byte. With both sides on one core, a round trip of 100 bytes took 324 µs there and
114 µs here, and a frame of 64 KiB about 570 µs there and 85 µs here. In return, this code must
handle hostile input, so it checks sizes before buffering and is tested against trio-websocket and
wsproto.
"""

from functools import cache
from typing import Final

import attrs

from flowactor.errors import MalformedDataError

# The opcodes. ``_frame`` describes the layout of a frame.
CONTINUATION: Final = 0
TEXT: Final = 1
BINARY: Final = 2
CLOSE: Final = 8
PING: Final = 9
PONG: Final = 10

FINAL: Final = 0x80  # in the first byte of a frame
MASKED: Final = 0x80  # the top bit of the second byte, so ``second >= MASKED`` tests it
_EXTENSION_BITS: Final = 0x70
_OPCODE_BITS: Final = 0x0F
ZERO_MASK: Final = bytes(4)
CONTROL_BYTES_MAX: Final = 125
_TABLES_FROM_BYTES: Final = 400
"""From this size on, masking with translation tables is faster than with long integers."""
_LARGE_FRAME_BYTES: Final = 256 * 1024
REASON_BYTES_MAX: Final = 120
"""123 bytes fit; ``ports.Connection`` promises this many."""

# The status codes of close frames.
NORMAL: Final = 1000
PROTOCOL_ERROR: Final = 1002
UNSUPPORTED: Final = 1003
NO_CODE: Final = 1005
TOO_BIG: Final = 1009


@attrs.frozen
class Ping:
    """Must be answered by a pong with the same payload."""

    payload: bytes


@attrs.frozen
class Close:
    """The other side sends no more frames. ``reason`` contains printable characters only."""

    code: int
    reason: str


class ProtocolViolation(MalformedDataError):
    """The other side violated the protocol or a limit. ``code`` is the status code to close
    with.
    """

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code


def binary(payload: bytes, *, masked: bool, mask: bytes = ZERO_MASK) -> bytes:
    """An unfragmented binary message. If it is ``masked``, ``mask`` is its four-byte key."""
    return _frame(BINARY, payload, masked, mask)


def pong(payload: bytes, *, masked: bool, mask: bytes = ZERO_MASK) -> bytes:
    """The answer to a ping."""
    return _frame(PONG, payload, masked, mask)


def close(code: int, reason: str, *, masked: bool, mask: bytes = ZERO_MASK) -> bytes:
    """A close frame. The reason is truncated to what fits."""
    # Decoding and encoding again drops a character that the cut has split.
    text = reason.encode()[:REASON_BYTES_MAX].decode(errors="ignore").encode()
    return _frame(CLOSE, code.to_bytes(2) + text, masked, mask)


def _frame(opcode: int, payload: bytes, masked: bool, mask: bytes) -> bytes:
    """Encode a frame: two header bytes, an optional long length and mask, and the payload.

    The first byte has the final flag and the opcode. The second has the mask flag and a 7-bit
    length, where 126 and 127 mean that the real length follows in 2 or 8 bytes.
    """
    length = len(payload)
    bit = MASKED if masked else 0
    if length < 126:
        head = bytes((FINAL | opcode, bit | length))
    elif length < 0x10000:
        head = bytes((FINAL | opcode, bit | 126)) + length.to_bytes(2)
    else:
        head = bytes((FINAL | opcode, bit | 127)) + length.to_bytes(8)
    if not masked:
        return head + payload
    return b"".join((head, mask, payload if mask == ZERO_MASK else _apply_mask(payload, mask)))


class FrameReader:
    """Parses received bytes into messages.

    Buffers at most ``payload_bytes_max`` plus the last ``feed``. A frame that announces more is
    rejected by its header, before any of it is stored.
    """

    def __init__(self, *, masked: bool, payload_bytes_max: int) -> None:
        """``masked``: frames must be masked, because the other side is a client."""
        self.payload_bytes_max = payload_bytes_max
        self._masked = masked
        # Unparsed bytes start at _at. The buffer is the object passed to ``feed`` as long as frames
        # end where reads end; only remainders are copied.
        self._buffer: bytes | bytearray = b""
        self._at = 0
        # The payload so far of a fragmented message, or None between messages.
        self._fragments: bytearray | None = None

    def feed(self, data: bytes) -> None:
        """Append received bytes."""
        buffer = self._buffer
        if self._at == len(buffer):
            self._buffer = data
        else:
            if isinstance(buffer, bytes):
                buffer = bytearray(memoryview(buffer)[self._at :])
            else:
                del buffer[: self._at]
            buffer += data
            self._buffer = buffer
        self._at = 0

    @property
    def buffered_bytes(self) -> int:
        """The received bytes that are not parsed yet."""
        return len(self._buffer) - self._at

    @property
    def has_large_frame(self) -> bool:
        """True if the next frame is complete, and so large that unmasking it takes milliseconds.
        Frames of nodes, whose mask is zero, do not count.
        """
        buffer = self._buffer
        at = self._at
        if len(buffer) - at < _LARGE_FRAME_BYTES or buffer[at + 1] != MASKED | 127:
            return False
        # Such a frame has a header of 14 bytes: 2 fixed bytes, 8 for the length and 4 for the mask.
        length = int.from_bytes(buffer[at + 2 : at + 10])
        return len(buffer) >= at + 14 + length and buffer[at + 10 : at + 14] != ZERO_MASK

    def next(self) -> bytes | Ping | Close | None:
        """The next message or control frame, or None if more bytes are needed.

        Raises:
            ProtocolViolation: the connection must be closed.
        """
        while True:
            found = self._next_frame()
            if found is None:
                return None
            first, payload = found
            if first == FINAL | BINARY:
                return payload
            item = self._interpret(first, payload)
            if item is not None:
                return item

    def _next_frame(self) -> tuple[int, bytes] | None:
        """The first byte and the unmasked payload of the next complete frame."""
        buffer = self._buffer
        at = self._at
        have = len(buffer) - at
        if have < 2:
            return None
        first, second = buffer[at], buffer[at + 1]
        length = second & 0x7F
        begin = at + 2
        if length >= 126:  # the real length follows, in 2 bytes for 126 and 8 bytes for 127
            begin = at + (4 if length == 126 else 10)
            if len(buffer) < begin:
                return None
            length = int.from_bytes(buffer[at + 2 : begin])
        # The usual frame, a whole binary message within the limit, needs no further checks.
        if (
            first != FINAL | BINARY
            or self._fragments is not None
            or length > self.payload_bytes_max
            or (second >= MASKED) is not self._masked
        ):
            self._check(first, second, length)
        mask = ZERO_MASK
        if self._masked:
            mask = bytes(buffer[begin : begin + 4])
            begin += 4
        end = begin + length
        if len(buffer) < end:
            return None
        self._at = end
        if isinstance(buffer, bytes):
            payload = buffer[begin:end]
        else:
            payload = bytes(memoryview(buffer)[begin:end])
            if end == len(buffer):  # an idle connection must not keep its last large frame
                self._buffer = b""
                self._at = 0
        return first, payload if mask == ZERO_MASK else bytes(_apply_mask(payload, mask))

    def _check(self, first: int, second: int, length: int) -> None:
        """Reject frames that are invalid according to their header."""
        final = first & FINAL
        opcode = first & _OPCODE_BITS
        if first & _EXTENSION_BITS:
            raise ProtocolViolation(
                PROTOCOL_ERROR, "a frame uses extensions, and none were agreed on"
            )
        if (second >= MASKED) is not self._masked:
            wrong = "does not mask" if self._masked else "masks"
            raise ProtocolViolation(PROTOCOL_ERROR, f"the other side {wrong} its frames")
        if opcode >= CLOSE:
            if opcode > PONG:
                raise ProtocolViolation(PROTOCOL_ERROR, f"a frame of unknown kind {opcode}")
            if not final or length > CONTROL_BYTES_MAX:
                raise ProtocolViolation(PROTOCOL_ERROR, "a control frame is fragmented or too long")
            return
        if opcode == TEXT:
            raise ProtocolViolation(UNSUPPORTED, "a text message: only binary ones are understood")
        if opcode > BINARY:
            raise ProtocolViolation(PROTOCOL_ERROR, f"a frame of unknown kind {opcode}")
        is_continuation = opcode == CONTINUATION
        expects_continuation = self._fragments is not None
        if is_continuation != expects_continuation:
            raise ProtocolViolation(PROTOCOL_ERROR, "an unexpected fragment of a message")
        length += len(self._fragments or b"")
        if length > self.payload_bytes_max:
            raise ProtocolViolation(
                TOO_BIG, f"a message of {length} bytes, the limit is {self.payload_bytes_max}"
            )

    def _interpret(self, first: int, payload: bytes) -> bytes | Ping | Close | None:
        """Handle a valid frame that is not an unfragmented message. Returns None if it completes
        nothing.
        """
        opcode = first & _OPCODE_BITS
        if opcode == PING:
            return Ping(payload)
        if opcode == PONG:
            return None
        if opcode == CLOSE:
            return _parse_close(payload)
        fragments = self._fragments = self._fragments or bytearray()
        fragments += payload
        if not first & FINAL:
            return None
        self._fragments = None
        return bytes(fragments)


def _parse_close(payload: bytes) -> Close:
    if not payload:
        return Close(NO_CODE, "")
    if len(payload) == 1:
        raise ProtocolViolation(PROTOCOL_ERROR, "a close frame has an incomplete status code")
    text = payload[2:].decode(errors="replace")
    # The other side wrote this text, and it will be shown in logs and terminals.
    reason = "".join(letter if letter.isprintable() else "?" for letter in text)
    return Close(int.from_bytes(payload[:2]), reason)


def _apply_mask(payload: bytes, mask: bytes) -> bytes | bytearray:
    """XOR the payload with the repeated mask, without a Python loop over its bytes. This both masks
    and unmasks.
    """
    length = len(payload)
    if length < _TABLES_FROM_BYTES:
        stream = (mask * (length // 4 + 1))[:length]
        return (int.from_bytes(payload) ^ int.from_bytes(stream)).to_bytes(length)
    data = bytearray(payload)
    for offset, key in enumerate(mask):
        data[offset::4] = data[offset::4].translate(_xor_table(key))
    return data


@cache
def _xor_table(key: int) -> bytes:
    return bytes(byte ^ key for byte in range(256))
