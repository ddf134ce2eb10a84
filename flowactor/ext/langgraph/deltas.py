"""Saves space by storing a channel's value as its difference from an earlier version.

LangGraph saves the whole value of a channel whenever it changes, although a list of messages only
grows. A delta is a ``Blob`` too. Its format names the base, which is a version of a channel in the
same namespace. A thread is only ever deleted as a whole, so a delta cannot lose its base.
"""

import json
from typing import Final, NamedTuple

from flowactor.extending import make_delta

Blob = tuple[str, bytes]
"""A value from LangGraph's serializer: its format and its data."""

BYTES_MIN: Final = 4 * 1024
"""A smaller value is neither a delta nor the base of one."""
_BYTES_MAX: Final = 4 * 1024 * 1024 - 1024
"""A larger value might not fit into an answer. It is sent whole, so that the node can refuse it."""
_FORMAT: Final = "flowactor.delta "


class Delta(NamedTuple):
    """The header of a delta, which is stored as JSON in the blob's format string.

    ``channel`` and ``version`` identify the base. ``format`` and ``size`` describe the restored
    value. ``number`` counts the versions since the last whole value, to keep chains short.
    """

    channel: str
    version: str
    number: int
    format: str
    size: int


def delta_of(blob: Blob) -> Delta | None:
    """Return the header of a delta, or None if the blob is a whole value."""
    return Delta(*json.loads(blob[0][len(_FORMAT) :])) if blob[0].startswith(_FORMAT) else None


def as_delta(blob: Blob, base: bytes, channel: str, version: str, number: int = 0) -> Blob:
    """Return a whole value as a delta against ``base``, or unchanged if that saves too little."""
    size = len(blob[1])
    if min(size, len(base)) < BYTES_MIN or len(base) > 2 * size or size > _BYTES_MAX:
        return blob
    data = make_delta(blob[1], base)
    delta = Delta(channel, version, number, blob[0], size)
    return (_FORMAT + json.dumps(delta), data) if len(data) <= size * 3 // 4 else blob
