"""Builds the primary keys of the outbox's starts, so that they also serve as an index.

The relay reads a start's lane and line from its key. A lane has the starts of one queue whose
priorities have the same sign, or the starts of one workflow type without a queue.

The key begins with digests of both, so the primary key is an index of lanes and lines, and the
table needs no new column. If two digests collide, their starts share a lane or a line, which only
costs time. A key has 32 hexadecimal digits:

=========================  ===========================  ========  ======
start                      lane                         line      random
=========================  ===========================  ========  ======
without a queue            ``fff``, 4 digits            none      25
in a queue                 ``fffe``, 3 digits           5 digits  20
with a negative priority   ``ffff``, 3 digits           5 digits  20
=========================  ===========================  ========  ======

The digests are decimal, because the database compares keys in its own collation. Danish sorts "aa"
after "z", for example, so a key could fall outside the range of a prefix that ends in a letter.

Version 0.6.0 gave every start a key of the first kind. Earlier keys are entirely random, and count
as one lane.
"""

import zlib
from typing import Final

import flowactor as fa
from flowactor.ext import system

LANES: Final = "fff"
_QUEUED_LANES: Final = "fffe"
LOW_LANES: Final = "ffff"
LANE_LENGTH: Final = 7
LINE_LENGTH: Final = 12
_LINES_WITHOUT_KEY: Final = 20_000
"""Line numbers below this are reserved for starts without a queue key. They must not collide with
other lines, because the relay may decide not to keep their order.
"""


def new_key(call: fa.Call) -> str:
    """Return the key for a new start of this call."""
    prefix = line_of(call) or f"{LANES}{_digest(call.name) % 10_000:04}"
    return prefix + system.unique_id()[len(prefix) :]


def line_of(call: fa.Call) -> str:
    """The prefix of all keys in the call's line. It is empty if the call has no queue."""
    if (place := call.place) is None:
        return ""
    lanes = LOW_LANES if place.priority < 0 else _QUEUED_LANES
    lane = _digest((place.queue, place.priority > 0)) % 1000
    lines = range(_LINES_WITHOUT_KEY, 100_000) if place.key else range(_LINES_WITHOUT_KEY)
    line = lines[_digest((place.queue, place.key, place.priority)) % len(lines)]
    return f"{lanes}{lane:03}{line:05}"


def line_in(key: str) -> str:
    """The line that the key of a start names, or an empty string."""
    return key[:LINE_LENGTH] if key > _QUEUED_LANES else ""


def end_of(prefix: str) -> str:
    """A string that sorts directly after all keys with this prefix."""
    return f"{prefix}g"


def _digest(value: object) -> int:
    return zlib.crc32(ascii(value).encode())
