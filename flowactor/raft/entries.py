"""The entries of a Raft log."""

import enum

from flowactor._support.fast_frozen import fast_frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record


class EntryKind(enum.IntEnum):
    """``BLANK`` is the no-op of a new leader. The data of ``CONFIGURATION`` is an encoded
    ``Configuration``.
    """

    PAYLOAD = 0
    BLANK = 1
    CONFIGURATION = 2


@record(100)
@fast_frozen
class Entry:
    """One log entry. ``data`` is opaque to this package."""

    term: int
    index: int
    kind: EntryKind
    data: NotPayload
