"""Distinguishes a torn tail of a WAL from damage inside it (rule *torn_tail_vs_corruption*).

SQLite replays a WAL up to the first frame with a wrong checksum and drops the rest. After a power
cut that is correct, because only the last transaction was not synced. But if an earlier frame is
damaged, SQLite silently drops acknowledged transactions. So the dropped frames are checked here::

    header | frame | frame | commit | frame | commit | frame | commit |
                            ^ SQLite stopped here      ^ but this follows a commit: damage

The checksum of each frame continues the previous frame's checksum, and a transaction is written
only after the previous one was synced. So a frame that continues a commit frame after the stop
proves that the dropped transaction was durable. This does not detect damage to the very last
transaction. Its loss is noticed only if the commit index in the hard state, or the applied index of
the state, is beyond the end of the log.

A frame is a header (page number, size, salts, checksum) followed by a page. The *size* is the size
of the database in a commit frame, and 0 in other frames. ``lost_commit`` asks two questions about
each dropped frame, and both answers must allow for damage to that very frame:

1. Was it a commit (``_is_commit``)? Its size normally tells, but can mislead in two ways. A flipped
   bit can turn a commit's size into 0. And a torn write can leave the size of an older commit in a
   frame that is not a commit (``may_be_old``). To recognize both cases, ``_original_header`` runs
   the checksum backwards, which yields the size that was really written if the page is intact.
2. Does the next frame continue its checksum? If the frame's content is damaged, its stored checksum
   is still right. If the stored checksum is damaged, the checksum computed from the content is
   right. So ``_continues`` is tried with both.

The layout is described in section 4 of SQLite's documentation of its file format.
"""

import struct
from collections.abc import Callable
from typing import Final

Reader = Callable[[int, int], bytes]
"""(offset, size in bytes) -> the bytes there."""
_Sums = tuple[int, int]
"""A checksum, which consists of two 32-bit numbers."""

HEADER_BYTES: Final = 32
FRAME_HEADER_BYTES: Final = 24
PAGE_BYTES: Final = 4096
"""The page size of flowactor's files. It is used only if the header of the WAL is damaged."""
SECTOR_BYTES: Final = 512
"""The smallest unit that a disk writes atomically."""
_SPLIT_BYTES_MIN, _SPLIT_BYTES_MAX = 8, 16
"""The header of a frame has page number and size, the salts, and the checksum, with 8 bytes each.
If a sector ends after 8 to 16 bytes, size and checksum are in two sectors."""

# The fields of the WAL's header.
_MAGIC: Final = slice(0, 4)
_PAGE_SIZE: Final = slice(8, 12)
_SALTS: Final = slice(16, 24)
_CHECKSUM_OFFSET: Final = 24
# The fields of a frame's header.
_FRAME_PAGE_AND_SIZE: Final = slice(0, 8)
_FRAME_SALTS: Final = slice(8, 16)
_FRAME_CHECKSUM_OFFSET: Final = 16

_BIG_ENDIAN_MAGIC: Final = 0x377F0683


def lost_commit(read: Reader, size_bytes: int, frames_replayed: int) -> int | None:
    """The number (from 1) of a durable commit frame that SQLite has dropped, or None.

    Args:
        read: reads the WAL file.
        size_bytes: the size of the WAL file.
        frames_replayed: the number of frames that SQLite has replayed.
    """
    if size_bytes < HEADER_BYTES + FRAME_HEADER_BYTES:
        return None
    header = read(0, HEADER_BYTES)
    magic = int.from_bytes(header[_MAGIC])
    page_bytes = int.from_bytes(header[_PAGE_SIZE])
    order = ">" if magic == _BIG_ENDIAN_MAGIC else "<"  # how checksums read the data's words
    header_sums: _Sums = struct.unpack_from(">II", header, _CHECKSUM_OFFSET)
    if _checksum(header[:_CHECKSUM_OFFSET], (0, 0), order) != header_sums:
        # The header is synced before the first frame is written. So if there is a frame, a wrong
        # header is damage and not a torn write.
        return 1 if size_bytes >= HEADER_BYTES + FRAME_HEADER_BYTES + PAGE_BYTES else None
    frame_bytes = FRAME_HEADER_BYTES + page_bytes
    # SQLite changes the salts whenever it restarts the WAL, and copies them into each frame.
    salts = header[_SALTS]

    def start(number: int) -> int:
        return HEADER_BYTES + (number - 1) * frame_bytes

    def frame(number: int) -> bytes:
        return read(start(number), frame_bytes)

    # ``sums`` is the checksum that the current frame continues. The first value is in the last 8
    # bytes of the preceding header, which belongs either to the WAL or to the last replayed frame.
    preceding_header = (
        header if frames_replayed == 0 else frame(frames_replayed)[:FRAME_HEADER_BYTES]
    )
    sums: _Sums = struct.unpack_from(">II", preceding_header, len(preceding_header) - 8)
    last_frame = (size_bytes - HEADER_BYTES) // frame_bytes
    # The last frame is skipped, because no frame follows that could prove it durable.
    for number in range(frames_replayed + 1, last_frame):
        this = frame(number)
        stored: _Sums = struct.unpack_from(">II", this, _FRAME_CHECKSUM_OFFSET)
        following = frame(number + 1)
        bytes_to_next_sector = -start(number) % SECTOR_BYTES
        may_be_old = _SPLIT_BYTES_MIN <= bytes_to_next_sector <= _SPLIT_BYTES_MAX
        # A frame with other salts is left over from an earlier use of the file.
        if following[_FRAME_SALTS] == salts and _is_commit(this, sums, stored, order, may_be_old):
            computed = _checksum(_checksummed_part(this), sums, order)
            if _continues(following, stored, order) or _continues(following, computed, order):
                return number
        sums = stored
    return None


def _checksummed_part(frame: bytes) -> bytes:
    """Return the frame without its salts and its checksum."""
    return frame[_FRAME_PAGE_AND_SIZE] + frame[FRAME_HEADER_BYTES:]


def _continues(frame: bytes, sums: _Sums, order: str) -> bool:
    """Return True if the frame is intact, and was written after a frame with this checksum."""
    stored = struct.unpack_from(">II", frame, _FRAME_CHECKSUM_OFFSET)
    return _checksum(_checksummed_part(frame), sums, order) == stored


def _is_commit(frame: bytes, sums: _Sums, stored: _Sums, order: str, may_be_old: bool) -> bool:
    """Return True if the frame probably ended a transaction when it was written.

    ``sums`` is the previous frame's checksum, and ``stored`` is the checksum in this frame. With
    ``may_be_old``, size and checksum are in different sectors, so after a torn write the size may
    belong to an older frame.
    """
    page_number, size = struct.unpack_from(">II", frame)
    original_number, original_size = _original_header(
        frame[FRAME_HEADER_BYTES:], sums, stored, order
    )
    if size == 0:
        # It does not look like a commit, but was one if a flipped bit has cleared its size. With
        # any other difference, the page itself is damaged, and the computed header means nothing.
        return original_number == page_number and original_size.bit_count() == 1
    has_size_of_older_frame = may_be_old and original_size == 0
    return not has_size_of_older_frame


def _original_header(page: bytes, sums: _Sums, stored: _Sums, order: str) -> tuple[int, int]:
    """The page number and database size that result in the frame's stored checksum."""
    first, second = stored
    words = struct.unpack(f"{order}{len(page) // 4}I", page)
    # Undo the rounds of ``_checksum`` for the page, from its last pair of words to its first.
    for even, odd in zip(words[-2::-2], words[::-2], strict=True):
        second = (second - odd - first) & 0xFFFFFFFF
        first = (first - even - second) & 0xFFFFFFFF
    # One round remains, which added the page number and the size to ``sums``. Solve it for them.
    even = (first - sums[0] - sums[1]) & 0xFFFFFFFF
    odd = (second - sums[1] - first) & 0xFFFFFFFF
    number, size = struct.unpack(">II", struct.pack(f"{order}II", even, odd))
    return number, size


def _checksum(content: bytes, sums: _Sums, order: str) -> _Sums:
    """SQLite's running checksum over 32-bit words, continued from ``sums``."""
    first, second = sums
    words = struct.unpack(f"{order}{len(content) // 4}I", content)
    for even, odd in zip(words[::2], words[1::2], strict=True):
        first = (first + even + second) & 0xFFFFFFFF
        second = (second + odd + first) & 0xFFFFFFFF
    return first, second
