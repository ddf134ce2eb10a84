"""Lets the crash test observe ``sqlite3``: the statements of a step, and the resulting tables.

Statements are passed to ``sql``, which decides which of them commit. The tables are read so that
the data after a crash and a retry can be compared with the data without a crash.

The classes of ``sqlite3`` are written in C and cannot be patched, so ``connect`` is replaced by a
function that creates subclasses.
"""

import functools
import re
import sqlite3
import sys
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, closing, nullcontext
from pathlib import Path
from typing import Any, Final

from flowactor.testing.crashes.effects import (
    UNOBSERVED,
    Store,
    callers,
    current_attempt,
)
from flowactor.testing.crashes.observers import sql
from flowactor.testing.crashes.patching import replace, when_imported
from flowactor.testing.crashes.sources import is_users_file

_BEGINS_IMPLICITLY: Final = re.compile(r"(insert|update|delete|replace)\b", re.IGNORECASE)
"""The statements before which ``sqlite3`` opens a transaction by default."""
_FACTORY_INDEX: Final = 5
"""The position of ``factory`` among the arguments of ``sqlite3.connect``."""
_SHADOWS: Final = (
    *("data", "idx", "content", "docsize", "config", "segments", "segdir", "stat"),
    *("node", "parent", "rowid"),
)
"""The tables in which full-text and spatial indexes keep their pages, which depend on history."""


def _query(db: sqlite3.Connection, text: str, *values: object) -> list[Any]:
    cursor = sqlite3.Cursor(db)  # neither observed, nor subject to the user's row factory
    return cursor.execute(text, values).fetchall()


def _tables(db: sqlite3.Connection) -> dict[str, Any]:
    """Read the user's tables for comparison. Serial keys, and the foreign keys that refer to them,
    are masked, because a harmless retry may give the same row another id.
    """
    listed = _query(db, "SELECT name, rootpage FROM sqlite_master WHERE type = 'table'")
    virtual = [name for name, page in listed if not page]  # virtual tables have no root page
    shadows = {f"{name}_{suffix}" for name in virtual for suffix in _SHADOWS}
    names = [x for x, _ in listed if not x.startswith(sql.OWN_TABLES) and x not in shadows]
    # These are the columns of ``SELECT *``. 1 marks a hidden column of a virtual table.
    visible = "SELECT name, type, pk FROM pragma_table_xinfo(?) WHERE hidden <> 1"
    columns = {name: _query(db, visible, name) for name in names}
    serials = {}
    for table, table_columns in columns.items():
        keys = [(name, kind.upper()) for name, kind, is_key in table_columns if is_key]
        if len(keys) == 1:
            [(key_name, key_type)] = keys
            if key_type == "INTEGER":  # SQLite generates the values of such a primary key
                serials[table] = key_name
    tables: dict[str, Any] = {}
    if any(name == "sqlite_sequence" for name, _ in listed):
        # A ``range`` in place of rows tells the trial which numbers a sequence has handed out.
        used = _query(db, "SELECT name, seq FROM sqlite_sequence")
        tables |= {f"{name} (sequence)": range(1, last + 1) for name, last in used}
    for table, table_columns in columns.items():
        foreign_keys = _query(db, 'SELECT "from", "table" FROM pragma_foreign_key_list(?)', table)
        masked = {serials.get(table), *(name for name, target in foreign_keys if target in serials)}
        rows = _query(db, 'SELECT * FROM "{}"'.format(table.replace('"', '""')))  # noqa: S608
        tables[table] = [
            {
                column: sql.SERIAL if column in masked and value else value
                for (column, _, _), value in zip(table_columns, row, strict=False)
            }
            for row in rows
        ]
    return tables


def _read_files(paths: Mapping[str, str]) -> dict[str, Any]:
    """Read a database and those that are attached to it, given their paths by name."""
    tables: dict[str, Any] = {}
    for name, path in paths.items():
        prefix = "" if name == "main" else f"{name}."
        # This mode does not create a file that the test has deleted.
        with closing(sqlite3.Connection(f"{Path(path).as_uri()}?mode=rw", uri=True)) as db:
            tables |= {prefix + table: rows for table, rows in _tables(db).items()}
    return tables


def _store(db: sqlite3.Connection, is_private: bool) -> Store:
    """Describe how to read this database: from its files if possible, and otherwise through this
    connection. If ``is_private``, the writes are in the test's open transaction, which no other
    connection can see.
    """
    paths = {name: path for _, name, path in _query(db, "PRAGMA database_list") if path}
    if "main" in paths and not is_private:
        return Store(tuple(paths.values()), functools.partial(_read_files, paths))
    identity = (paths.get("main") or getattr(db, "flowactor_identity", None),)
    return Store(identity, sql.DatabaseSnapshot(functools.partial(_tables, db)))


def _autocommits(db: sqlite3.Connection, text: str) -> bool:
    """True if this statement commits by itself when no transaction is open."""
    is_explicit = db.isolation_level is None or getattr(db, "autocommit", None) is True
    return is_explicit or not _BEGINS_IMPLICITLY.match(text)


def _undo(db: sqlite3.Connection, text: str) -> None:
    """Execute a rollback statement unobserved. With ``autocommit=True``, the ``rollback`` method
    does nothing, so SQL is used.
    """
    if text == "ROLLBACK" and getattr(db, "autocommit", None) is not True:
        sqlite3.Connection.rollback(db)
    else:
        _query(db, text)


def _observed(db: sqlite3.Connection, text: object) -> AbstractContextManager[None]:
    """Return the context in which to execute SQL. Outside a step, it does nothing."""
    if (attempt := current_attempt()) is None or not isinstance(text, str):
        return nullcontext()
    connection = sql.DriverConnection(
        raw=db,
        in_transaction=lambda: db.in_transaction,
        autocommits=functools.partial(_autocommits, db),
        undo=functools.partial(_undo, db),
        store=functools.partial(_store, db),
        is_always_open=getattr(db, "autocommit", None) is False,
        has_functions=False,
    )
    return sql.statements(attempt, connection, text)


class _Cursor(sqlite3.Cursor):
    def execute(self, text: str, /, *args: Any) -> Any:
        with _observed(self.connection, text):
            return super().execute(text, *args)

    def executemany(self, text: str, /, *args: Any) -> Any:
        with _observed(self.connection, text):
            return super().executemany(text, *args)

    def executescript(self, text: str, /) -> Any:
        # The added "commit" is not executed. It makes ``sql`` count the writes as committed.
        with _observed(self.connection, f"{text}\n;commit"):
            return super().executescript(text)


class _Connection(sqlite3.Connection):
    def __init__(self, database: Any, *args: Any, **options: Any) -> None:
        super().__init__(database, *args, **options)
        # This identifies an in-memory database. Each connection has its own, unless it is shared.
        self.flowactor_identity = database if "cache=shared" in str(database) else object()

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        return super().cursor(sql.mixed(_Cursor, factory))

    # The C versions of these three shortcuts would bypass ``cursor`` above.
    def execute(self, *args: Any) -> Any:
        return self.cursor().execute(*args)

    def executemany(self, *args: Any) -> Any:
        return self.cursor().executemany(*args)

    def executescript(self, *args: Any) -> Any:
        return self.cursor().executescript(*args)

    def commit(self) -> None:
        with _observed(self, "COMMIT"):
            super().commit()

    def rollback(self) -> None:
        with _observed(self, "ROLLBACK"):
            super().rollback()

    def __exit__(self, kind: Any, *rest: Any) -> Any:  # noqa: PYI036
        with _observed(self, "COMMIT" if kind is None else "ROLLBACK"):
            return super().__exit__(kind, *rest)


def _connecting(connect: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``connect`` so that it mixes ``_Connection`` into the caller's connection class."""

    def observed(*args: Any, **options: Any) -> Any:
        if len(args) > _FACTORY_INDEX:
            given = list(args)
            given[_FACTORY_INDEX] = sql.mixed(_Connection, given[_FACTORY_INDEX])
            return connect(*given, **options)
        factory = sql.mixed(_Connection, options.pop("factory", sqlite3.Connection))
        return connect(*args, factory=factory, **options)

    return observed


def _opened_unobserved(how: str) -> None:
    """Called by the driver. Only the user's own connections count, not flowactor's."""
    caller = next(x for x in callers() if x.f_globals.get("__name__") != __name__)
    if is_users_file(caller.f_code.co_filename):
        line = f"{caller.f_code.co_filename}:{caller.f_lineno}"
        UNOBSERVED[f"{line}: the code opens a connection {how}, which cannot be observed"] = None


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if event == "sqlite3.connect/handle" and not isinstance(args[0], _Connection):
        _opened_unobserved("without sqlite3.connect")


def install() -> None:
    """Register the patches."""
    sys.addaudithook(_audit)
    hook = lambda _: _opened_unobserved("with apsw")  # noqa: E731
    when_imported("apsw", lambda apsw: apsw.connection_hooks.append(hook))
    replace("sqlite3:connect", _connecting)
    replace("sqlite3.dbapi2:connect", _connecting)
