"""Converts a table ``WITHOUT ROWID`` to an ordinary table, while it stays in use.

Released versions keep log entries and histories in tables without a rowid. Such a table moves all
but the first kilobyte of a row to pages of its own, and a search reads every large row that it
passes. An ordinary table appends its rows, and is searched through a small index.

The rows are copied to ``TABLE_new`` in small transactions, and temporary triggers repeat all other
writes there. One transaction then exchanges the tables, and ``TABLE_old`` is emptied in slices. So
``TABLE`` is complete at every moment, also in a snapshot. If the conversion is interrupted, the
next one starts by deleting what it left behind.

Released versions cannot open a converted log, so a new log starts in the old form too, and the
conversion waits until a group has reached level 6. A rollback to those versions is impossible by
then anyway.

Converting at startup would keep a node with a long history down for minutes. A conversion needs
space for a second copy of its table. If the disk fills up, the copy is deleted, and the node uses
the old table until its next start.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, closing
from typing import Any, Final

import apsw

from flowactor._support.lazy_classes import frozen
from flowactor.errors import StorageFull
from flowactor.storage.background_jobs import Work
from flowactor.storage.open_database import transaction

# ruff: noqa: S608  # only names that flowactor declares are put into SQL

SLICE_ROWS: Final = 1000
SLICE_BYTES: Final = 1024 * 1024
"""The limits of one transaction, which takes a few milliseconds. It has at least one row."""


def leftovers(table: str) -> tuple[str, str]:
    """The names of the tables that exist only during a conversion."""
    return f"{table}_new", f"{table}_old"


def has_rowid(connection: apsw.Connection, table: str) -> bool:
    """Whether the table exists and is an ordinary table."""
    # The column ``wr`` means WITHOUT ROWID.
    return bool(connection.execute("SELECT 1 FROM pragma_table_list(?) WHERE NOT wr", (table,)).get)


@frozen
class TableConversion:
    """The conversion of one table. Its rows must be inserted, replaced or deleted, never updated.

    Attributes:
        connection: the only connection that writes the table.
        table, key: the names of the table and of its primary key's columns.
        large: the column that determines the size of a row.
        create: creates the new table with the given name.
        before_exchange, after_exchange: SQL for the transaction that exchanges the tables.
        guard: entered around each transaction. It raises SQLite's errors as ``StorageError``.
    """

    connection: apsw.Connection
    table: str
    key: Sequence[str]
    large: str
    create: Callable[[str], object]
    guard: Callable[[], AbstractContextManager[object]]
    before_exchange: str = ""
    after_exchange: str = ""

    def run(self, checkpoint: Callable[[], object]) -> Work[None]:
        """Convert the table unless that is done. ``checkpoint`` is called between transactions.

        Raises:
            StorageFull: the table stays as it is. The space of the copy is free again, if the disk
                allowed it to be deleted.
            StorageError: the file has failed.
        """
        with closing(self._transactions()) as transactions:
            for _ in transactions:
                checkpoint()
                yield

    def _transactions(self) -> Work[None]:
        """Perform the whole conversion. It yields between transactions, so other writes can run."""
        new, old = leftovers(self.table)
        yield from self._drop(new)
        with self.guard():
            is_converted = has_rowid(self.connection, self.table)
        if not is_converted:
            try:
                yield from self._copy(new)
                self._exchange(new, old)
            except StorageFull:
                with self.guard():
                    self._stop_mirroring()
                yield from self._drop(new)
                raise
        yield from self._drop(old)

    def _copy(self, new: str) -> Work[None]:
        """Create the table ``new``, mirror later writes to it, and copy the rows in slices."""
        execute = self.connection.execute
        table = self.table
        key = ", ".join(self.key)
        same_key = " AND ".join(f"{column} = OLD.{column}" for column in self.key)
        with self.guard(), transaction(self.connection):
            self.create(new)
            columns: list[Any] = execute("SELECT name FROM pragma_table_info(?)", (new,)).fetchall()
            values = ", ".join(f"NEW.{name}" for (name,) in columns)
            execute(f"""
                CREATE TEMP TRIGGER {table}_inserted AFTER INSERT ON main.{table}
                BEGIN INSERT OR REPLACE INTO {new} VALUES ({values}); END;
                CREATE TEMP TRIGGER {table}_deleted AFTER DELETE ON main.{table}
                BEGIN DELETE FROM {new} WHERE {same_key}; END""")
        after: tuple[Any, ...] = ()  # the key of the last row that was copied
        while True:
            yield
            with self.guard():
                last_key, is_last_slice = self._slice(table, after)
                if last_key:
                    in_slice = f"{self._beyond(after)} AND ({key}) <= ({self._marks})"
                    copy = f"INSERT OR REPLACE INTO {new} SELECT * FROM {table} WHERE {in_slice}"
                    execute(copy, after + last_key)
            if is_last_slice:
                return
            after = last_key

    def _exchange(self, new: str, old: str) -> None:
        with self.guard(), transaction(self.connection):
            self._stop_mirroring()
            self.connection.execute(f"""{self.before_exchange};
                ALTER TABLE {self.table} RENAME TO {old};
                ALTER TABLE {new} RENAME TO {self.table};
                {self.after_exchange}""")

    def _stop_mirroring(self) -> None:
        for event in ("inserted", "deleted"):
            self.connection.execute(f"DROP TRIGGER IF EXISTS temp.{self.table}_{event}")

    def _drop(self, table: str) -> Work[None]:
        """Drop a table if it exists. Doing that at once would block other writes for long."""
        while True:
            with self.guard():
                if not self.connection.table_exists("main", table):
                    return
                last_key, is_last_slice = self._slice(table, ())
                if is_last_slice:
                    self.connection.execute(f"DROP TABLE {table}")
                else:
                    in_slice = f"({', '.join(self.key)}) <= ({self._marks})"
                    self.connection.execute(f"DELETE FROM {table} WHERE {in_slice}", last_key)
            yield

    def _slice(self, table: str, after: tuple[Any, ...]) -> tuple[tuple[Any, ...], bool]:
        """Choose the next slice of rows. Return its last key, and whether the table ends with it.

        The slice follows the key ``after``, or starts at the first row if ``after`` is empty. The
        returned key is empty if there are no more rows.
        """
        key = ", ".join(self.key)
        sql = f"SELECT {key}, length({self.large}) FROM {table} WHERE {self._beyond(after)}"
        cursor: Any = self.connection.execute(f"{sql} ORDER BY {key}", after)
        last_key = ()
        size_bytes = 0
        with closing(cursor):
            for count, row in enumerate(cursor, 1):
                # A row has the key columns, followed by the length of the large column.
                last_key = row[:-1]
                size_bytes = size_bytes + (row[-1] or 0)
                if count == SLICE_ROWS or size_bytes >= SLICE_BYTES:
                    return last_key, False
        return last_key, True

    def _beyond(self, after: tuple[Any, ...]) -> str:
        """Return the SQL condition for rows after a key. Pass ``after`` as its parameters."""
        return f"({', '.join(self.key)}) > ({self._marks})" if after else "TRUE"

    @property
    def _marks(self) -> str:
        """One SQL placeholder for each column of the key, such as ``?, ?``."""
        return ", ".join("?" * len(self.key))
