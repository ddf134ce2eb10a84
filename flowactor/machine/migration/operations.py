"""The operations that move hash slots, with all their contents, from one group to another.

The management group numbers each move, and numbers only grow: an operation with a lower number
never changes what a group knows about a slot. Each operation may arrive late, twice or never. Its
preconditions are checked when it is applied (see ``moves``).
"""

from hashlib import blake2b

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record, since
from flowactor.identity import GroupId, Slot
from flowactor.levels import PLANNED_HANDOVERS


@record(81)
@frozen
class FreezeSlots:
    """For the source: stop serving these slots and freeze their contents.

    If steps are in progress, the operation only announces the move. It must then be repeated, and
    takes effect once they have finished, or ``patience_ns`` after the announcement. Since level 13,
    it leaves out the ``busy_slots``, and waits if there are no others.
    """

    move: int
    slots: tuple[Slot, ...]
    source: GroupId
    target: GroupId
    patience_ns: int = since(PLANNED_HANDOVERS, default=0)


@record(82)
@frozen
class ExpectSlots:
    """For the target: expect pages of these slots."""

    move: int
    slots: tuple[Slot, ...]
    source: GroupId
    target: GroupId


@record(83)
@frozen
class CopyProgress:
    """The progress of copying a move. ``place`` is where the next page starts; ``check`` is the
    digest of all pages so far.
    """

    pages: int = 0
    place: NotPayload = b""
    check: NotPayload = b""
    complete: bool = False


@record(84)
@frozen
class ImportRows:
    """For the target: import one page of encoded rows.

    It is valid only if ``after`` equals the target's progress, which then becomes ``then``.
    """

    move: int
    after: CopyProgress
    rows: tuple[NotPayload, ...]
    then: CopyProgress


@record(85)
@frozen
class ActivateSlots:
    """For the target: start to serve the imported slots. After this the move cannot be undone."""

    move: int


@record(86)
@frozen
class ReleaseMove:
    """For both groups: abort the move permanently. The source serves the slots again, and the
    target deletes what it imported. A group in which the move has not begun will never begin it.
    """

    move: int
    slots: tuple[Slot, ...]


@record(87)
@frozen
class ForgetSlots:
    """For a group that still has rows of slots that it no longer serves: delete the next batch."""

    move: int


MoveOperation = FreezeSlots | ExpectSlots | ImportRows | ActivateSlots | ReleaseMove | ForgetSlots


def page_check(
    after: CopyProgress, rows: tuple[bytes, ...], cursor: bytes, complete: bool
) -> bytes:
    """The digest of a page and, through ``after``, of all pages before it."""
    page = (after.pages, after.check, rows, cursor, complete)
    return blake2b(records.encode_plain(page), digest_size=16).digest()
