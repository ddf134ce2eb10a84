"""Keeps delivered rows, so that a restored cluster can deliver again what its backup lacks.

If the cluster is restored from a backup, it forgets the latest deliveries, while the application's
database still has the transactions that caused them. So each delivered row becomes a
``JournalEntry`` in that database.

**The counter.** The relay advances a counter in the cluster before and after each batch, and stores
the two values with the batch's entries as ``first`` and ``last``. A backup is one instant of the
whole cluster, so its counter tells where each row stands, without any clock. For an entry with
``first`` 7 and ``last`` 8, the restored counter may be:

- 8 or more: the backup has the delivery, and nothing needs to be done.
- 6 or less: the backup lacks it. ``requeue`` puts the row back into the outbox as a new row.
- 7: the backup was taken during the batch. The row goes back marked as ``attempted``, as if its
  relay had crashed, so ``delivery`` checks whether it is safe to repeat.

In both of the last two cases, at-most-once work waits for an operator instead (``repeats``).

A ``first`` that is too low is therefore safe: it only turns the second case into the third. A batch
of starts that are safe to repeat uses that to save a commit, and takes the previous counter as its
``first``. A row that is delivered again after a restore keeps its original ``first``, because a
backup of the earlier cluster may still be restored.

Counters can be compared only between clusters with the same cluster origin.

**Provisional entries.** The counter lives in one Raft group. If that group is stopped, the relay
still delivers to the other groups. It records these entries under the origin
``"provisional ORIGIN"``, where ``last`` only numbers the batches. Once the group is back,
``confirm`` gives them real counters.

**The recovery marker.** Delivering without the counter would be wrong right after a restore:

1. Signal A is delivered to a run. The cluster is lost, and is restored from an earlier backup.
2. The new cluster takes over the outbox, but the counter's group stops before A is put back.
3. The application writes signal B for the same run, and the relay delivers it provisionally.
4. The group comes back, and A is delivered again. The run gets B before A.

So the takeover in step 2 writes a marker into the journal (``set_recovering``), and the relay does
not deliver without its counter until the marker is gone.

**Rejected alternative.** A restored cluster could repeat the rows since the time of its backup,
with a margin for clocks. But once the backup is some days old, it no longer recognizes the signals
within that margin as duplicates.

``tests/ext/outbox/model.py`` runs the relay through crashes and restores.
"""

from collections.abc import Callable, Sequence
from typing import Final

from attrs import asdict, evolve, field, frozen

from flowactor.ext.outbox.repeats import DELIVERED_BEFORE
from flowactor.ext.outbox.rows import Message, Row, Start
from flowactor.ext.outbox.tables import (
    BATCH_BYTES,
    NEVER,
    PAYLOADS,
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
"""The recovery marker is a note (see ``add_note``) with this string as its key and its origin."""


@frozen
class JournalEntry:
    """A delivered row. The fields from ``key`` to ``attempted`` are copied from that row.

    Attributes:
        data: the serialized call or message. It may be encrypted, and is requeued as it is.
        number: the sequence number of a message, or 0 if the row is a start.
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
        """The outbox row for a cluster that was restored with this ``counter``. A refused message
        is retried for ``patience`` seconds longer than usual.
        """
        attempted = self.attempted if self.first <= counter else 0.0
        if not self.number:
            return Start(self.key, self.id, self.data, self.created, self.not_before, attempted)
        return Message(
            self.key, self.id, self.data, self.created, attempted, self.number, patience=patience
        )


@frozen
class BatchSpan:
    """The counter and the time before a batch (``first``, ``began``) and after it (``last``,
    ``ended``). ``last`` is 0 if the counter's group is stopped.
    """

    origin: str
    first: int
    began: float
    last: int
    ended: float


def record(
    tables: Tables, rows: Sequence[Row], span: BatchSpan, seal: Callable[[bytes], bytes] | None
) -> None:
    """Add delivered rows to the journal, before they are deleted from the outbox. A row that is
    already in the journal keeps its ``first``, because another backup may have that delivery.
    ``seal`` returns the stored form of a payload. Without it, the payloads need not leave the
    database.
    """
    is_listed: Condition = ("key", "in", [row.key for row in rows])
    if not span.last:
        # The counter's group is stopped, so these entries are provisional.
        origin = _PROVISIONAL + span.origin
        # A number is not used again, because a slow relay may still be about to confirm it.
        number = max(newest(tables, origin) + 1, int(span.ended * 1e6))
        span = evolve(span, origin=origin, last=number)
    present = tables.update("journal", is_listed, origin=span.origin, last=span.last, at=span.ended)
    if not (present or seal):
        present = _copy_first_deliveries(tables, rows, span, is_listed)
        if present == len(rows):
            return
    journaled_keys: set[str] = set()
    if present:
        journaled_keys = {key for (key,) in tables.select("journal", ["key"], is_listed)}
    attempts: dict[str, float] = {}  # an overlapping relay may have marked a row, or removed it
    for table in sorted({row.table for row in rows}):
        for key, attempted in tables.select(table, ["key", "attempted"], is_listed):
            attempts[key] = attempted  # noqa: PERF403  # the rows are not typed as pairs
    new = [row for row in rows if row.key in attempts and row.key not in journaled_keys]
    entries = [_entry(row, (seal or bytes)(row.payload), attempts[row.key], span) for row in new]
    insert_all(tables, "journal", [asdict(entry, recurse=False) for entry in entries])


def _copy_first_deliveries(
    tables: Tables, rows: Sequence[Row], span: BatchSpan, is_listed: Condition
) -> int:
    """Copy the rows that no earlier batch has attempted, and return their number."""
    count = 0
    for table in sorted({row.table for row in rows}):
        own, absent = ("not_before", "number") if table == "starts" else ("number", "not_before")
        columns = {name: name for name in ("key", "id", "created", "attempted", own)}
        count += tables.copy(
            table,
            "journal",
            columns | {"data": PAYLOADS[table]},
            is_listed,
            ("attempted", "exact", span.began),
            origin=span.origin,
            first=span.first,
            last=span.last,
            at=span.ended,
            **{absent: 0},
        )
    return count


def _entry(row: Row, data: bytes, attempted: float, span: BatchSpan) -> JournalEntry:
    if isinstance(row, Start):
        number = 0
        not_before = row.not_before
    else:
        number = row.number
        not_before = 0.0
    # If an earlier batch has attempted the row, it may have arrived at any lower counter.
    first = span.first if attempted == span.began else 0
    return JournalEntry(
        key=row.key,
        id=row.id,
        data=data,
        number=number,
        created=row.created,
        not_before=not_before,
        attempted=attempted or span.began,
        origin=span.origin,
        first=first,
        last=span.last,
        at=span.ended,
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
    """Give these provisional batches consecutive counters, of which the highest is ``last``."""
    where: Condition = ("origin", "exact", _PROVISIONAL + origin)
    for counter, batch in enumerate(batches, last - len(batches) + 1):
        tables.update(
            "journal", where, ("last", "exact", batch), origin=origin, last=counter, at=now
        )


def is_recovering(tables: Tables) -> bool:
    """True from a takeover until the new cluster has requeued the rows that its backup lacks."""
    return bool(tables.count("journal", ("key", "exact", _RECOVERING)))


def set_recovering(tables: Tables, since: float | None) -> None:
    """Write the recovery marker with the time of the takeover, or remove it if ``since`` is
    None.
    """
    tables.delete("journal", [_RECOVERING])
    if since is not None:
        add_note(tables, _RECOVERING, _RECOVERING, since)


def add_note(
    tables: Tables, key: str, origin: str, created: float, *, number: int = 0, text: str = ""
) -> None:
    """Insert a note: an entry that is not a delivered row, and that stays until it is deleted.

    ``origin`` names the kind of note. No cluster has such an origin, so queries for delivered rows
    never find it, even in earlier versions.
    """
    entry = JournalEntry(
        key=key,
        id="",
        data=text.encode(),
        number=number,
        created=created,
        not_before=0.0,
        attempted=0.0,
        origin=origin,
        first=0,
        last=0,
        at=NEVER,
    )
    tables.insert("journal", [asdict(entry)])


def counter_at(tables: Tables, origin: str, time: float, counter: int) -> int:
    """A counter that precedes all rows which were delivered after ``time``, at most ``counter``."""
    where: list[Condition] = [("origin", "exact", origin), ("at", "gt", time)]
    found = tables.select("journal", ["last"], *where, order=["last"], limit=1)
    return min([counter, *(last - 1 for (last,) in found)])


def requeue(
    tables: Tables,
    origin: str,
    missing: range,
    counter: int,
    now: float,
    needs_decision: Callable[[Row], bool],
) -> int:
    """Copy one page of the entries whose ``last`` is in ``missing`` back to the outbox.

    ``counter`` is the restored cluster's counter. Returns the start of the range that remains. Rows
    that are already in the outbox are skipped, so the call can be repeated after a crash. A row
    that ``needs_decision`` is given up at once, with an error that says how to release it.
    """
    has_origin: Condition = ("origin", "exact", origin)
    where: list[Condition] = [
        has_origin,
        ("last", "gt", missing.start - 1),
        ("last", "lt", missing.stop),
    ]
    # ``SIZE`` is a computed column: the length of the payload.
    page = tables.select("journal", ["last", SIZE], *where, order=["last"], limit=PAGE_ROWS)
    if not page:
        return missing.stop
    count = fitting((size for _, size in page), BATCH_BYTES)
    until: int = page[count - 1][0]  # whole batches, which share their counter
    entries = load(tables, "journal", JournalEntry, *where, ("last", "lte", until))
    # A run that starts over may need as long as before to reach a promise or to start a child.
    oldest = tables.select(
        "journal", ["at"], has_origin, ("last", "gt", counter), order=["last"], limit=1
    )
    patience = max([0.0, *(now - at for (at,) in oldest)])
    rows = [entry.row(counter, patience) for entry in entries]
    for table in sorted({row.table for row in rows}):
        keys = [row.key for row in rows if row.table == table]
        in_outbox = {key for (key,) in tables.select(table, ["key"], ("key", "in", keys))}
        absent = [row for row in rows if row.table == table and row.key not in in_outbox]
        insert_all(tables, table, [asdict(row) for row in absent])
        if held := [row.key for row in absent if needs_decision(row)]:
            tables.update(table, ("key", "in", held), error=DELIVERED_BEFORE, due=NEVER)
    return until + 1


def note_attempts(tables: Tables, origin: str, counter: int) -> None:
    """Mark the rows in the outbox as attempted that a backup with this counter may contain.

    This matters after two restores. A cluster from an older backup puts a row back as new. If a
    newer backup is restored next, that row is still waiting, although this backup may have it.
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
