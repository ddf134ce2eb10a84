"""Lets the state machine read rows that it has written, but has not yet handed to the store.

A write whose ``values`` are None is a deletion, and hides the stored row.
"""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from flowactor._support.unflushed_rows import UnflushedRows
from flowactor.machine.rows.schema import all_tables
from flowactor.ports import RowReader, RowWrite, merged_page


class RowOverlay:
    """A row reader on top of the group's stored rows. Added rows take precedence until they are
    taken for the store. It is usually empty.
    """

    def __init__(self, rows: RowReader) -> None:
        self._rows = rows
        self._key_width = {table.name: len(table.key) for table in all_tables()}
        # The added writes, by table name and then by key.
        self._waiting: dict[str, UnflushedRows[RowWrite]] = {}

    def __bool__(self) -> bool:
        """True if it contains rows."""
        return bool(self._waiting)

    def add(self, writes: Iterable[RowWrite]) -> None:
        """Add rows; the last write of a key wins."""
        for write in writes:
            rows = self._waiting.get(write.table)
            if rows is None:
                rows = self._waiting[write.table] = UnflushedRows()
            rows[write.key] = write

    def take(self) -> list[RowWrite]:
        """Remove and return all added rows, once each. The underlying reader must return them from
        now on.
        """
        waiting = self._waiting
        self._waiting = {}
        return [write for rows in waiting.values() for write in rows.values()]

    def get(self, table: str, key: Sequence[Any]) -> tuple[Any, ...] | None:
        """Return the value columns of the row with this key, or None if there is no such row."""
        rows = self._waiting.get(table)
        write = rows.get(tuple(key)) if rows else None
        return self._rows.get(table, key) if write is None else write.values

    def scan(self, table: str, prefix: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """Return the whole rows whose keys begin with ``prefix``, in key order."""
        rows = self._rows.scan(table, prefix)
        if table not in self._waiting:
            return rows
        newer = self._waiting[table].under(prefix)
        if not newer:
            return rows
        key_width = self._key_width[table]
        merged: dict[tuple[Any, ...], tuple[Any, ...] | None] = {
            row[:key_width]: row[key_width:] for row in rows
        }
        merged.update((key, write.values) for key, write in newer)
        return [(*key, *values) for key, values in sorted(merged.items()) if values is not None]

    def candidates(self, prefixes: Mapping[str, tuple[Any, ...]]) -> set[str]:
        """Return the tables that may have rows under their given key prefix. Some may have none."""
        return self._rows.candidates(prefixes) | (prefixes.keys() & self._waiting)

    def page(
        self, table: str, prefix: Sequence[Any], start: Any, limit: int
    ) -> list[tuple[Any, ...]]:
        """Like ``scan``, but return at most ``limit`` rows, whose next key column is at least
        ``start``.
        """
        rows = self._waiting.get(table)
        newer = [(key, write.values) for key, write in rows.under(prefix)] if rows else []
        older = partial(self._rows.page, table, prefix, start)
        # ``older`` reads stored rows up to a limit. The writes in ``newer`` replace or hide them.
        return merged_page(older, newer, (*prefix, start), limit)
