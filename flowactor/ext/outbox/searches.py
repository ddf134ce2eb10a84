"""Searches the outbox's tables at a cost that does not depend on the size of the backlog.

An outbox is empty most of the time, and then suddenly large, so the database's statistics about it
are usually wrong. No search may therefore leave the planner a choice. Each has conditions for one
index only, and hides the other columns from their indexes (``tables.unindexed``). On PostgreSQL,
the transaction also rules out scans of a whole table (``Sessions.begin_own_transaction``).

There are two ways to find the first rows of a part of a table, such as a line. A small part is read
through its own index, and sorted here (``sort_if_few``). For a large part, the search follows the
index that has the wanted order, and stops once it has enough rows (``search``).
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Any, Final

from attrs import Factory, define

import flowactor as fa
from flowactor.ext.outbox import keys
from flowactor.ext.outbox.rows import CONFLICT, Row
from flowactor.ext.outbox.tables import (
    BATCH_BYTES,
    SIZE,
    Condition,
    Table,
    Tables,
    fitting,
    unindexed,
)

_SORTED_PAGES_MAX: Final = 5
"""A part of a table with this many times the wanted rows is too large to sort for every batch."""
_SUMMARY: Final = ("key", "id", "created", SIZE, "due", "error")
COLUMNS: Final = {"starts": _SUMMARY, "messages": (*_SUMMARY, "number")}
"""What a search reads. Payloads are loaded only for the rows that fit into the batch."""


@define(eq=False)
class Pending:
    """A row in the outbox, with what the relay has read about it.

    Attributes:
        position: ``(created, number, key)``, where the number of a start is 0. It sorts the rows of
            both tables in the order in which they were written.
        line: see ``keys``. It is empty if the row has no line.
        row: None if the payload has not been read.
        call: the call of a start, unless it is damaged or has not been read.
        unread: where it may have predecessors that have not been read: in the ``"starts"`` or the
            ``"messages"`` of its workflow id, or in its ``"line"``.
    """

    table: Table
    key: str
    id: str
    position: tuple[float, int, str]
    size: int
    due: float
    error: str
    line: str
    row: Row | None = None
    call: fa.Call | None = None
    unread: set[str] = Factory(lambda: {"starts", "messages", "line"})

    @property
    def has_conflict(self) -> bool:
        """True for a start that was last refused because its id belongs to another run."""
        return self.table == "starts" and self.error.startswith(CONFLICT)


def pending_of(table: Table, found: Sequence[Any]) -> Pending:
    """Describe a row that begins with its ``COLUMNS``."""
    key, workflow_id, created, size, due, error = found[:6]
    number, line = (0, keys.line_in(key)) if table == "starts" else (found[6], "")
    return Pending(table, key, workflow_id, (created, number, key), size, due, error or "", line)


def search(
    tables: Tables,
    table: Table,
    indexed: Sequence[Condition],
    filters: Sequence[Condition],
    order: Sequence[str],
    limit: int,
) -> list[Pending]:
    """Return the first rows that meet all conditions, by following the index that has this
    ``order``. ``indexed`` has the conditions that limit the range of that index.
    """
    where = [*indexed, *map(unindexed, filters)]
    found = tables.select(table, COLUMNS[table], *where, order=order, limit=limit)
    return [pending_of(table, each) for each in found]


def sort_if_few(
    tables: Tables,
    table: Table,
    part: Sequence[Condition],
    filters: Sequence[Condition],
    order: Sequence[str],
    limit: int,
) -> list[Pending] | None:
    """Return the first rows that meet all conditions, by reading all of them through the index of
    ``part``. Return None if there are too many for that.
    """
    many = _SORTED_PAGES_MAX * limit
    columns = COLUMNS[table]
    found = tables.select(table, columns, *part, *map(unindexed, filters), limit=many)
    if len(found) == many:
        return None
    ordered = sorted(found, key=itemgetter(*map(columns.index, order)))
    return [pending_of(table, each) for each in ordered[:limit]]


def first_rows(
    tables: Tables,
    table: Table,
    part: Sequence[Condition],
    filters: Sequence[Condition],
    order: Sequence[str],
    limit: int,
) -> list[Pending]:
    """Like ``sort_if_few``, for a part of any size."""
    found = sort_if_few(tables, table, part, filters, order, limit)
    return search(tables, table, [], [*part, *filters], order, limit) if found is None else found


def between(first: str, end: str) -> list[Condition]:
    """The conditions for a range of keys. An empty string leaves that side open."""
    bounds: list[Condition] = [("key", "gt", first), ("key", "lt", end)]
    return [each for each in bounds if each[2]]


def within_bytes(rows: list[Pending], limit: int = BATCH_BYTES) -> list[Pending]:
    """Return the leading rows whose payloads fit into a batch of ``limit`` bytes."""
    return rows[: fitting([each.size for each in rows], limit)]


def by_id(rows: Iterable[Pending]) -> dict[str, list[Pending]]:
    """Group the rows by their workflow ids, and keep their order."""
    groups = defaultdict[str, list[Pending]](list)
    for each in rows:
        groups[each.id].append(each)
    return groups
