"""Collects the differences between stored values and their current classes during decoding.

A class may have changed since a value was stored. The reader *fills in* a field that was added
since, and *drops* a stored field that the class lacks. It reports both with the ``note_...``
functions, and code that needs to know decodes inside ``with noting_differences()``.

A dropped field may belong to newer code that has been rolled back, so it must survive when the
value is written back. The reader therefore keeps it with its object (``kept_fields``).
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

from attrs import define, field

from flowactor.codec.changes.kept_fields import Kept, KeptFields
from flowactor.codec.changes.moves import Moves
from flowactor.codec.payloads.context import ACTIVE, CALL


@define
class Differences:
    """The differences between some stored values and their current classes.

    Attributes:
        has_dropped: a field was dropped that its class does not declare as removed.
        kept: the dropped fields. Values from before level 8 keep none, because their classes
            may have lost a field long ago.
        filled: the classes and fields for which nothing was stored, in order.
        may_have_filled: Pydantic has validated a dict, and may have called default factories.
        has_ordered_fields: an object was read from a dict that records the order of its keys. Runs
            from before level 13 cannot read that form, so a node stores the object instead.
        has_unknown_extras: input has a field that its model lacks, and that model allows extra
            fields. The node reads the input again with ``adopting_extras``, and stores the result.
        adopts_extras: the block is ``adopting_extras``.
        unnamed: by function, the parameters that have received arguments by position only.
        moves: for each payload whose classes have changed. An enclosing block does not get them.
    """

    has_dropped: bool = False
    kept: KeptFields = field(factory=KeptFields)
    filled: dict[tuple[type, str], None] = field(factory=dict)
    may_have_filled: bool = False
    has_ordered_fields: bool = False
    has_unknown_extras: bool = False
    adopts_extras: bool = False
    unnamed: dict[str, Sequence[str]] = field(factory=dict)
    moves: list[Moves] = field(factory=list)


@contextmanager
def noting_differences() -> Iterator[Differences]:
    """Collect the differences of the values that the block reads, also for an enclosing block."""
    found = Differences()
    before = CALL.differences
    CALL.differences = found
    try:
        yield found
    finally:
        CALL.differences = before
        if before is not None:
            before.has_dropped |= found.has_dropped
            before.kept.update(found.kept)
            before.filled |= found.filled
            before.may_have_filled |= found.may_have_filled
            before.has_ordered_fields |= found.has_ordered_fields
            before.has_unknown_extras |= found.has_unknown_extras
            before.unnamed |= found.unnamed


@contextmanager
def adopting_extras() -> Iterator[None]:
    """Inside the block, a model that allows extra fields takes the fields that its class lacks."""
    with noting_differences() as found:
        found.adopts_extras = True
        yield


def note_unknown_extras() -> None:
    """Report that input has a field which has to become an extra field of its model."""
    if (found := CALL.differences) is not None:
        found.has_unknown_extras = True


def note_filled(cls: type, names: Iterable[str]) -> None:
    """Report that an object was stored without these fields."""
    if (found := CALL.differences) is not None:
        found.filled.update(dict.fromkeys((cls, name) for name in names))


def note_moves(moves: Moves) -> None:
    """Report the losses and gains of a payload. A field may also move between two payloads."""
    if (found := CALL.differences) is not None:
        found.moves.append(moves)


def note_unnamed(where: str, names: Sequence[str]) -> None:
    """Report that these parameters get arguments which were stored without their names."""
    if (found := CALL.differences) is not None:
        found.unnamed[where] = names


def note_dropped() -> None:
    """Report that an object was stored with a field that its class lacks."""
    if (found := CALL.differences) is not None:
        found.has_dropped = True


def note_kept(value: object, fields: Kept) -> None:
    """Keep the fields that an object's class lacks, for the run or message that has read it."""
    if (found := CALL.differences) is not None:
        found.kept.add(value, fields)
    # A scheduler is active only while this thread runs the code of a workflow or an actor.
    if (scheduler := ACTIVE.scheduler) is not None:
        scheduler.kept = scheduler.kept or KeptFields()
        scheduler.kept.add(value, fields)
        if fields.fields and CALL.on_lacking is not None:
            CALL.on_lacking(fields)
