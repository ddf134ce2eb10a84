"""Keeps delivered rows, so that a restored cluster can deliver again what its backup lacks.

The relay advances a counter in the cluster before and after each batch, and stores both values with
the batch's rows. A backup is one instant of the whole cluster, so its counter tells exactly where
each row stands, without any clock:

- ``last <= counter``: the backup has the delivery.
- ``counter < first``: it does not.
- Otherwise it was taken during the batch, and the row is like one whose relay has died.

A batch of starts that are safe to repeat reuses the previous counter as its ``first``.

A row that is delivered again after a restore keeps its ``first``, because a backup of the earlier
cluster may still be restored. So if a backup was taken while a restored cluster had yet to repeat
a row, the journal cannot tell that it lacks the row. That row, too, counts as interrupted.

While the group with the counter is stopped, entries are *provisional*: they have an origin of their
own, and ``last`` only numbers their batches. They get their counter once the group is back. That
must wait while a cluster has yet to recover from a takeover, or new rows could overtake lost ones.

A restored cluster could instead repeat the rows since the time of its backup, with a margin for
clocks. But once the backup is a day old, it no longer recognizes the signals within that margin.
``tests/ext/outbox/model.py`` runs the relay through crashes and restores.
"""

from collections.abc import Sequence
from typing import Any, Final

from attrs import asdict, evolve, field, frozen

from flowactor.ext.outbox.rows import Message, Row, Start
from flowactor.ext.outbox.tables import (
    BATCH_BYTES,
    SIZE,
    Condition,
    Subquery,
    Tables,
    fitting,
    insert_all,
    load,
)

PAGE_ROWS: Final = 200
_PROVISIONAL: Final = "provisional "
_RECOVERING: Final = "recovering"
"""The key and the origin of an entry that stands for no row."""


@frozen
class Entry:
    """A delivered row. ``key`` to ``attempted`` are the fields of that row.

    Attributes:
        number: 0 for a start.
        origin: shared by a cluster and all that were restored from it. They also share the counter.
        first: the counter before the row's first delivery; 0 if that is unknown.
        last, at: the counter and the time after its last delivery.
    """

    key: str
    id: str
    data: bytes = field(converter=bytes)
    number: int
    created: float
    not_before: float
    attempted: float
    origin: str
    first: int
    last: int
    at: float

    def row(self, counter: int, patience: float) -> Row:
        """The row to deliver to a cluster that was restored with this counter."""
        attempted = self.attempted if self.first <= counter else 0.0
        if not self.number:
            return Start(self.key, self.id, self.data, self.created, self.not_before, attempted)
        return Message(
            self.key, self.id, self.data, self.created, attempted, self.number, patience=patience
        )


@frozen
class Span:
    """The counter and the time before and after the deliveries of a batch."""

    origin: str
    first: int
    began: float
    last: int
    ended: float


def record(tables: Tables, rows: Sequence[Row], span: Span) -> None:
    """Add delivered rows. If one was delivered before, another backup may have that delivery."""
    is_listed: Condition = ("key", "in", [row.key for row in rows])
    if not span.last:
        origin = _PROVISIONAL + span.origin
        # A number is not used again, because a slow relay may still be about to confirm it.
        number = max(newest(tables, origin) + 1, int(span.ended * 1e6))
        span = evolve(span, origin=origin, last=number)
    known: set[str] = set()
    if tables.update("journal", is_listed, origin=span.origin, last=span.last, at=span.ended):
        known = {key for (key,) in tables.select("journal", ["key"], is_listed)}
    attempts: dict[str, float] = {}  # an overlapping relay may have marked a row, or removed it
    for table in sorted({row.table for row in rows}):
        attempts |= {
            row[0]: row[1] for row in tables.select(table, ["key", "attempted"], is_listed)
        }
    new = [row for row in rows if row.key in attempts and row.key not in known]
    insert_all(
        tables,
        "journal",
        [asdict(_entry(row, attempts[row.key], span), recurse=False) for row in new],
    )


def _entry(row: Row, attempted: float, span: Span) -> Entry:
    data, number, not_before = (
        (row.call, 0, row.not_before) if isinstance(row, Start) else (row.message, row.number, 0.0)
    )
    first = span.first if attempted == span.began else 0
    return Entry(
        row.key,
        row.id,
        data,
        number,
        row.created,
        not_before,
        attempted or span.began,
        span.origin,
        first,
        span.last,
        span.ended,
    )


def newest(tables: Tables, origin: str) -> int:
    """The highest counter with which a cluster of this origin has recorded a row."""
    found = tables.select(
        "journal", ["last"], ("origin", "exact", origin), order=["-last"], limit=1
    )
    return int(found[0][0]) if found else 0


def provisional_batches(tables: Tables, origin: str) -> list[int]:
    """The numbers of the first batches that have no counter yet."""
    where: Condition = ("origin", "exact", _PROVISIONAL + origin)
    found = tables.select("journal", ["last"], where, order=["last"], limit=PAGE_ROWS)
    return sorted({last for (last,) in found})


def confirm(tables: Tables, origin: str, batches: Sequence[int], last: int, now: float) -> None:
    """Give provisional batches the counters up to ``last``."""
    where: Condition = ("origin", "exact", _PROVISIONAL + origin)
    for counter, batch in enumerate(batches, last - len(batches) + 1):
        tables.update(
            "journal", where, ("last", "exact", batch), origin=origin, last=counter, at=now
        )


def is_recovering(tables: Tables) -> bool:
    """True from a takeover until the new holder has put back what its backup lacks."""
    return bool(tables.count("journal", ("key", "exact", _RECOVERING)))


def set_recovering(tables: Tables, since: float | None) -> None:
    """Note a takeover, or with None the end of its recovery."""
    tables.delete("journal", [_RECOVERING])
    if since is not None:
        entry = Entry(_RECOVERING, "", b"", 0, since, 0.0, 0.0, _RECOVERING, 0, 0, since)
        tables.insert("journal", [asdict(entry)])


def counter_at(tables: Tables, origin: str, time: float, counter: int) -> int:
    """A counter that precedes all rows which were delivered after ``time``, at most ``counter``."""
    where: list[Condition] = [("origin", "exact", origin), ("at", "gt", time)]
    found = tables.select("journal", ["last"], *where, order=["last"], limit=1)
    return min([counter, *(last - 1 for (last,) in found)])


def requeue(tables: Tables, origin: str, missing: range, counter: int, now: float) -> int:
    """Copy the first rows whose ``last`` is in ``missing`` back to the outbox, and return the start
    of the range that remains. A repetition is harmless.
    """
    is_own: Condition = ("origin", "exact", origin)
    where: list[Condition] = [
        is_own,
        ("last", "gt", missing.start - 1),
        ("last", "lt", missing.stop),
    ]
    page = tables.select("journal", ["last", SIZE], *where, order=["last"], limit=PAGE_ROWS)
    if not page:
        return missing.stop
    count = fitting((size for _, size in page), BATCH_BYTES)
    until: int = page[count - 1][0]  # whole batches, which share their counter
    entries = load(tables, "journal", Entry, *where, ("last", "lte", until))
    # A run that starts over may need as long as before to reach a promise or to start a child.
    oldest = tables.select(
        "journal", ["at"], is_own, ("last", "gt", counter), order=["last"], limit=1
    )
    patience = max([0.0, *(now - at for (at,) in oldest)])
    rows = [entry.row(counter, patience) for entry in entries]
    for table in sorted({row.table for row in rows}):
        keys = [row.key for row in rows if row.table == table]
        there = {key for (key,) in tables.select(table, ["key"], ("key", "in", keys))}
        absent: list[Any] = [asdict(x) for x in rows if x.table == table and x.key not in there]
        insert_all(tables, table, absent)
    return until + 1


def note_attempts(tables: Tables, origin: str, counter: int) -> None:
    """Mark the waiting rows that a backup with this counter may have. A cluster that was restored
    from an older backup may have put them back.
    """
    where: list[Condition] = [("origin", "exact", origin), ("first", "lte", counter)]
    for table in (Start.table, Message.table):
        is_waiting: Condition = ("key", "in", Subquery(table, "key"))
        for key, attempted in tables.select("journal", ["key", "attempted"], *where, is_waiting):
            tables.update(table, ("key", "exact", key), attempted=attempted)


def prune(tables: Tables, before: float) -> list[tuple[str, int]]:
    """Delete a page of old rows, and return the origin and ``last`` of each."""
    old = tables.select("journal", ["key", "origin", "last"], ("at", "lt", before), limit=PAGE_ROWS)
    if old:
        tables.delete("journal", [key for key, _, _ in old], ("at", "lt", before))
    return [(origin, last) for _, origin, last in old]
