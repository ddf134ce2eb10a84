"""Searches the outbox's tables at a cost that does not depend on the size of the backlog.

An outbox is empty most of the time, and then suddenly large, so the database's statistics about it
are usually wrong. No search may therefore leave the planner a choice. Each has conditions for one
index only, and hides the other columns from their indexes (``tables.unindexed``). On PostgreSQL,
the transaction also rules out scans of a whole table (``Sessions.begin_own_transaction``).

There are two ways to find the first rows of a part of a table, such as a line. A small part is read
through its own index, and sorted here (``sort_if_few``). For a large part, the search follows the
index that has the wanted order, and stops once it has enough rows (``follow_order``).
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Any, Final

from attrs import Factory, define, frozen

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


@frozen
class Search:
    """Finds the first ``limit`` rows of a table in this ``order``.

    Each method takes the conditions that an index should answer, and further ``filters``.
    """

    _tables: Tables
    _table: Table
    _order: Sequence[str]
    _limit: int

    def follow_order(self, indexed: list[Condition], filters: list[Condition]) -> list[Pending]:
        """Follow the index that has the order. ``indexed`` limits the range of that index."""
        found = self._select(indexed, filters, self._order, self._limit)
        return [pending_of(self._table, each) for each in found]

    def sort_if_few(self, part: list[Condition], filters: list[Condition]) -> list[Pending] | None:
        """Read all rows through the index of ``part``, or return None if there are too many."""
        many = _SORTED_PAGES_MAX * self._limit
        found = self._select(part, filters, (), many)
        if len(found) == many:
            return None
        ordered = sorted(found, key=itemgetter(*map(COLUMNS[self._table].index, self._order)))
        return [pending_of(self._table, each) for each in ordered[: self._limit]]

    def first_rows(self, part: list[Condition], filters: list[Condition]) -> list[Pending]:
        """Like ``sort_if_few``, for a part of any size."""
        found = self.sort_if_few(part, filters)
        return self.follow_order([], part + filters) if found is None else found

    def _select(
        self, indexed: list[Condition], filters: list[Condition], order: Sequence[str], limit: int
    ) -> Sequence[Sequence[Any]]:
        table, where = self._table, [*indexed, *map(unindexed, filters)]
        return self._tables.select(table, COLUMNS[table], *where, order=order, limit=limit)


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
