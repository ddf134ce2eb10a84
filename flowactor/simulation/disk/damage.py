"""Selects bits on a node's disk whose corruption must be detected.

A flipped bit must either cause ``StorageCorrupt`` or do no harm. Bits are chosen from::

    log.db-wal   header | transaction | ... | transaction | last transaction | stale frames
                 <------------- chosen from ------------> <--------- not chosen ---------->
    log.db       every byte that is not zero: the unused part of a page is zero

A corrupted last transaction looks like one torn by a power cut, so an engine may drop it
(``flowactor.storage.wal_check``). Data that is not synced may be lost anyway.
"""

import re
import struct
from collections.abc import Mapping
from typing import Final

from flowactor.simulation.disk.sectors import SectorFile
from flowactor.storage.file_names import LOG_FILE

WAL_FILE: Final = f"{LOG_FILE}-wal"
HEADER_BYTES: Final = 32
FRAME_HEADER_BYTES: Final = 24
_USED: Final = re.compile(rb"[^\0]")


def guarded_bit(files: Mapping[str, SectorFile], fraction: float) -> tuple[str, int, int] | None:
    """Map ``fraction`` (0 to 1) to a file name, offset and bit; None if no bit is suitable."""
    # Treat the eligible bytes of both files as one sequence, with the WAL first.
    spans = [
        (name, size)
        for name, size in ((WAL_FILE, _guarded_wal_bytes(files)), (LOG_FILE, _size(files)))
        if size
    ]
    bit_index = int(fraction * 8 * sum(size for _, size in spans))
    for name, size in spans:
        if bit_index < 8 * size:
            offset = bit_index // 8
            if name == LOG_FILE:
                offset = _next_used(files[name].content, offset)
            return (name, offset, bit_index % 8) if files[name].is_durable(offset) else None
        bit_index -= 8 * size
    return None


def _size(files: Mapping[str, SectorFile]) -> int:
    return len(files[LOG_FILE].content) if LOG_FILE in files else 0


def _guarded_wal_bytes(files: Mapping[str, SectorFile]) -> int:
    """Size of the WAL without its last transaction."""
    if WAL_FILE not in files or len(files[WAL_FILE].content) < HEADER_BYTES:
        return 0
    content = files[WAL_FILE].content
    # In SQLite's WAL format, the header has the page size at byte 8 and the salts at byte 16. A
    # frame repeats the salts at its byte 8, unless it is left over from an earlier use of the file.
    # Its bytes 4 to 7 are nonzero only if it commits a transaction.
    page_bytes: int = struct.unpack_from(">I", content, 8)[0]
    salts = content[16:24]
    frame_bytes = FRAME_HEADER_BYTES + page_bytes
    # The two zeros make the result 0 if there are fewer than two commits.
    commit_ends = [0, 0]
    for frame in range(HEADER_BYTES, len(content) - frame_bytes + 1, frame_bytes):
        if content[frame + 8 : frame + 16] != salts:
            break
        is_commit = content[frame + 4 : frame + 8] != bytes(4)
        if is_commit:
            commit_ends.append(frame + frame_bytes)
    return commit_ends[-2]


def _next_used(content: bytearray, offset: int) -> int:
    """Return the offset of the next nonzero byte, wrapping around at the end of the file."""
    found = _USED.search(content, offset) or _USED.search(content)
    return found.start() if found else offset
