"""SQL statements to create, check, read and write a declared table.

A ``Table`` declaration can ask for three aids to queries, besides ordinary indexes:

- ``rare``: partial indexes, which contain only the rows that meet a condition.

- ``tallies``: tables that count the rows for each value of some columns, like a stored ``GROUP
  BY``.

- ``derived``: tables that store the result of a query, like a materialized view.

Triggers maintain the last two. A change must preserve these rules, or queries silently give wrong
results (see ``tests/cluster/service/test_listing.py``):

- Write rows only with ``put`` and ``delete``. There are no triggers for ``UPDATE``.
- All three aids are recognized by name and never rebuilt, so a new definition needs a new name.
- ``derived.when`` must begin with a column of the source, because ``NEW.`` or ``OLD.`` is put
  before it. Once it is true for a row, it must stay true until the row is deleted.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final

import apsw

from flowactor.errors import StorageRefused
from flowactor.ports import DerivedTable, Table
from flowactor.storage.rowid_tables import TableConversion

# ruff: noqa: S608  # only names that the machine declares are put into SQL, and they are quoted

_CONVERTED: Final = "_2"
"""Ends the names of a converted table's indexes. They were built while the old indexes existed, and
SQLite cannot rename an index.
"""


def _name(identifier: str) -> str:
    """Quote an identifier for SQL."""
    return '"' + identifier.replace('"', '""') + '"'


class TableSql:
    """The statements of one table. SQLite's statement cache keeps them prepared.

    Attributes:
        get: selects the row with a complete key.
        any_row: selects one row, unless the table is empty.
        key_width: the number of key columns. They are the first columns of every row.
    """

    def __init__(self, table: Table) -> None:
        self._table: Final = _name(table.name)
        self._keys: Final = [_name(column) for column, _ in table.key]
        self.key_width: Final = len(table.key)
        self._row: Final = f"({', '.join('?' * (len(table.key) + len(table.columns)))})"
        self._key: Final = f"({', '.join('?' * len(table.key))})"
        self._scans: Final = [self._scan(width) for width in range(self.key_width + 1)]
        self.get: Final = self._scans[-1]
        self.any_row: Final = f"SELECT 1 FROM {self._table} LIMIT 1"

    def scan(self, width: int) -> str:
        """Selects the rows with given values in the first ``width`` key columns, in key order."""
        return self._scans[width]

    def page(self, width: int) -> str:
        """Like ``scan``, with the lowest value of the next key column and a limit."""
        equal = "".join(f"{column} = ? AND " for column in self._keys[:width])
        where = f"{equal}{self._keys[width]} >= ?"
        order = ", ".join(self._keys)
        # With a bare parameter as its limit, SQLite would compile the statement at each use.
        return f"SELECT * FROM {self._table} WHERE {where} ORDER BY {order} LIMIT ? + 0"

    def put(self, rows: int) -> str:
        """Inserts or replaces this many rows."""
        return f"INSERT OR REPLACE INTO {self._table} VALUES {', '.join([self._row] * rows)}"

    def delete(self, rows: int) -> str:
        """Deletes the rows with this many keys. Missing rows are not an error."""
        keys = ", ".join(self._keys)
        listed = ", ".join([self._key] * rows)
        return f"DELETE FROM {self._table} WHERE ({keys}) IN (VALUES {listed})"

    def _scan(self, width: int) -> str:
        where = " AND ".join(f"{column} = ?" for column in self._keys[:width]) or "TRUE"
        return f"SELECT * FROM {self._table} WHERE {where} ORDER BY {', '.join(self._keys)}"


def create(connection: apsw.Connection, table: Table, where: str) -> None:
    """Create ``table`` with its indexes and tallies if they are missing.

    Raises:
        StorageRefused: the table exists with other columns.
    """
    if connection.table_exists("main", table.name):
        _check_columns(connection, table, where)
        _create_indexes(connection, table)
        _drop_other_tallies(connection, table)
    else:  # nothing to look up, which would take as long as creating it
        _create_table(connection, table, table.name)
        for index, columns in _indexes(table).items():
            _create_index(connection, index, table.name, columns)
    key = ", ".join(_name(name) for name, _ in table.key)
    for name, condition in table.rare:
        connection.execute(
            f"CREATE INDEX IF NOT EXISTS {_name(f'{table.name}_with_{name}')}"
            f" ON {_name(table.name)} ({key}) WHERE {condition}"
        )
    for tally in table.tallies:
        _create_tally(connection, table, tally)
    for derived in table.derived:
        _create_derived(connection, table, derived)


def _check_columns(connection: apsw.Connection, table: Table, where: str) -> None:
    # Each column is (name, type, 1 if it is part of the primary key and else 0).
    declared = [(*column, 1) for column in table.key] + [(*column, 0) for column in table.columns]
    stored = [
        (name, kind, int(bool(key)))
        for name, kind, key in connection.execute(
            "SELECT name, type, pk FROM pragma_table_info(?) ORDER BY cid", (table.name,)
        )
    ]
    if stored != declared:
        raise StorageRefused(
            f"{where}: the table {table.name} has the columns {_listed(stored)}, but this flowactor"
            f" expects {_listed(declared)}: reinstall the version that wrote it"
        )


def conversion(
    connection: apsw.Connection, table: Table, guard: Callable[[], AbstractContextManager[object]]
) -> TableConversion:
    """The conversion that gives a rowid to a table with large rows that an older version has
    created.
    """
    if table.rare:
        raise AssertionError("these indexes would stay with the old table")
    if table.tallies:
        raise AssertionError("their triggers would stay with the old table")
    if table.derived:
        raise AssertionError("their triggers would stay with the old table")

    def create_new(name: str) -> None:
        _create_table(connection, table, name)
        for index, columns in _indexes(table).items():
            _create_index(connection, index + _CONVERTED, name, columns)

    key = [_name(name) for name, _ in table.key]
    return TableConversion(connection, table.name, key, _name(table.large), create_new, guard)


def _create_table(connection: apsw.Connection, table: Table, name: str) -> None:
    columns = [f"{_name(column)} {kind}" for column, kind in table.key + table.columns]
    key = ", ".join(_name(column) for column, _ in table.key)
    # Without STRICT, SQLite could convert a value on one node and not on another.
    # ``large`` names a column with big values, if any. Such rows suit a table with a rowid better.
    options = "STRICT" if table.large else "WITHOUT ROWID, STRICT"
    connection.execute(
        f"CREATE TABLE IF NOT EXISTS {_name(name)}"
        f" ({', '.join(columns)}, PRIMARY KEY ({key})) {options}"
    )


def _indexes(table: Table) -> dict[str, tuple[str, ...]]:
    """Return the columns of each ordinary index by its name, which is ``TABLE_by_COLUMNS``."""
    return {"_".join((table.name, "by", *index)): index for index in table.indexes}


def _create_index(
    connection: apsw.Connection, name: str, table: str, columns: tuple[str, ...]
) -> None:
    listed = ", ".join(map(_name, columns))
    connection.execute(f"CREATE INDEX IF NOT EXISTS {_name(name)} ON {_name(table)} ({listed})")


def _create_indexes(connection: apsw.Connection, table: Table) -> None:
    """Create the declared indexes, and drop those that only other flowactor versions use.

    Unused indexes would slow down every write. Each version recreates its own when it starts.
    """
    wanted = _indexes(table)
    existing: list[Any] = connection.execute(
        "SELECT name FROM pragma_index_list(?)", (table.name,)
    ).fetchall()
    for (name,) in existing:
        if name.startswith(f"{table.name}_by_") and name.removesuffix(_CONVERTED) not in wanted:
            connection.execute(f"DROP INDEX {_name(name)}")
    for name, index in wanted.items():
        if (name + _CONVERTED,) not in existing:
            _create_index(connection, name, table.name, index)


def _drop_other_tallies(connection: apsw.Connection, table: Table) -> None:
    """Drop the tallies of other versions, like their indexes."""
    wanted = {"_".join((table.name, "per", *columns)) for columns in table.tallies}
    sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name GLOB ?"
    existing: list[Any] = connection.execute(sql, (f"{table.name}_per_*",)).fetchall()
    for (name,) in existing:
        if name not in wanted:
            connection.execute(f"""
                DROP TRIGGER {_name(name + "_put")};
                DROP TRIGGER {_name(name + "_delete")};
                DROP TABLE {_name(name)}""")


def _create_tally(connection: apsw.Connection, table: Table, columns: tuple[str, ...]) -> None:
    """Create ``TABLE_per_COLUMNS``, which has these columns and ``count``.

    Triggers keep it right. They are part of the file, so they also work while an older flowactor
    writes to it. Rows are replaced, never updated, and replacing fires no trigger for deletions.
    """
    name = "_".join((table.name, "per", *columns))
    if connection.table_exists("main", name):
        return
    tally = _name(name)
    source = _name(table.name)
    kinds = dict(table.key + table.columns)
    listed = ", ".join(_name(column) for column in columns)
    new = ", ".join("NEW." + _name(column) for column in columns)
    old = ", ".join("OLD." + _name(column) for column in columns)
    same_key = " AND ".join(f"{_name(key)} = NEW.{_name(key)}" for key, _ in table.key)
    # The counted values of the row that an insert is about to replace. If the new row has other
    # values, the trigger moves one count from the old values to the new ones.
    replaced = f"SELECT {listed} FROM {source} WHERE {same_key}"

    def one_less(values: str) -> str:
        """Return SQL that decrements the count of these values, or deletes a count of 1."""
        return f"""
            DELETE FROM {tally} WHERE ({listed}) = ({values}) AND count = 1;
            UPDATE {tally} SET count = count - 1 WHERE ({listed}) = ({values});"""

    declared = ", ".join(f"{_name(column)} {kinds[column]}" for column in columns)
    connection.execute(f"""
        CREATE TABLE {tally} ({declared}, count INTEGER, PRIMARY KEY ({listed}))
            WITHOUT ROWID, STRICT;
        INSERT INTO {tally} SELECT {listed}, count(*) FROM {source} NOT INDEXED GROUP BY {listed};
        CREATE TRIGGER {_name(name + "_put")} BEFORE INSERT ON {source}
        WHEN ({new}) IS NOT ({replaced}) BEGIN {one_less(replaced)}
            INSERT INTO {tally} VALUES ({new}, 1) ON CONFLICT DO UPDATE SET count = count + 1;
        END;
        CREATE TRIGGER {_name(name + "_delete")} AFTER DELETE ON {source} BEGIN {one_less(old)}
        END""")


def _create_derived(connection: apsw.Connection, table: Table, derived: DerivedTable) -> None:
    """Create and fill a derived table. Triggers keep it up to date, as they do for tallies."""
    # The first column is the primary key.
    target = Table(derived.name, derived.columns[:1], derived.columns[1:], derived.indexes)
    if not connection.table_exists("main", target.name):
        _create_table(connection, target, target.name)
        _derive(connection, table, derived)
    _create_indexes(connection, target)


def _derive(connection: apsw.Connection, table: Table, derived: DerivedTable) -> None:
    """Fill a new derived table from ``table``, and create the triggers that maintain it."""
    # ``derived.query`` is a SELECT without WHERE, and ``derived.when`` chooses the source rows.
    name = _name(derived.name)
    source = _name(table.name)
    key_column, _ = derived.columns[0]
    key = _name(key_column)
    same_row = " AND ".join(f"{_name(column)} = NEW.{_name(column)}" for column, _ in table.key)
    connection.execute(f"""
        INSERT INTO {name} {derived.query} WHERE {derived.when};
        CREATE TRIGGER {_name(derived.name + "_put")} AFTER INSERT ON {source}
        WHEN NEW.{derived.when} BEGIN
            INSERT OR REPLACE INTO {name} {derived.query} WHERE {same_row};
        END;
        CREATE TRIGGER {_name(derived.name + "_delete")} AFTER DELETE ON {source}
        WHEN OLD.{derived.when} BEGIN
            DELETE FROM {name} WHERE {key} = OLD.{key};
        END""")


def _listed(columns: list[tuple[Any, ...]]) -> str:
    return ", ".join(f"{name} {kind}" for name, kind, _ in columns)
