"""Lets the crash test observe the SQL statements that are sent through psycopg 3.

Each statement is handed to ``sql.statements``, which has the logic that all drivers share. The
observer sends its own queries and rollbacks directly through libpq (``pgconn``), which works
without ``await`` on both sync and async connections.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, closing, nullcontext
from functools import partial
from importlib import import_module
from typing import Any

from flowactor.testing.crashes.effects import ObservedAttempt, Store, current_attempt
from flowactor.testing.crashes.hosts import HOSTS
from flowactor.testing.crashes.observers import postgres, sql
from flowactor.testing.crashes.patching import replace, surround


def _query(pgconn: Any, text: str) -> list[list[str]]:
    result = pgconn.exec_(text.encode())
    if result.error_message:
        raise RuntimeError(result.error_message.decode())
    columns = range(result.nfields)
    return [[result.get_value(row, x).decode() for x in columns] for row in range(result.ntuples)]


def _read(dsn: str, password: str) -> dict[str, Any]:
    """Read all tables over a new connection. The timeout covers locks that the test still holds."""
    options = {"password": password, "options": "-c lock_timeout=5s", "client_encoding": "utf8"}
    with closing(import_module("psycopg").connect(dsn, **options)) as other:
        return postgres.read_tables(partial(_query, other.pgconn))


def _store(db: Any, is_private: bool) -> Store:
    """Describe how to read the connection's database. If ``is_private``, the writes are in the
    test's open transaction, so only this connection can see them.
    """
    identity = postgres.identity(db.info.host, db.info.port, db.info.dbname)
    if is_private:
        return Store(
            identity, sql.DatabaseSnapshot(lambda: postgres.read_tables(partial(_query, db.pgconn)))
        )
    return Store(identity, partial(_read, db.info.dsn, db.info.password))


def _observed(attempt: ObservedAttempt, db: Any, text: Any) -> AbstractContextManager[None]:
    """Return a context manager that follows one statement on the connection ``db``."""
    if not isinstance(text, str | bytes):
        # It is either composed with ``psycopg.sql``, or a template string (``t"..."``).
        text = text.as_string(db) if hasattr(text, "as_string") else "?".join(text.strings)
    connection = sql.DriverConnection(
        raw=db,
        in_transaction=lambda: not db.closed and db.info.transaction_status != 0,  # 0 is idle
        autocommits=lambda _: bool(db.autocommit),
        undo=lambda statement: db.pgconn.exec_(statement.encode()),
        store=partial(_store, db),
    )
    return sql.statements(attempt, connection, text if isinstance(text, str) else text.decode())


def _execute(attempt: ObservedAttempt, cursor: Any, query: Any, *_: Any, **__: Any) -> Any:
    return _observed(attempt, cursor.connection, query)


def _copy(attempt: ObservedAttempt, cursor: Any, statement: Any, *_: Any, **__: Any) -> Any:
    """Like ``_execute``, but psycopg names the parameter differently, and it may be a keyword."""
    return _observed(attempt, cursor.connection, statement)


def _commanding(command: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap the generator through which psycopg sends all commits, rollbacks and savepoints."""

    def observed(db: Any, text: Any, *args: Any, **kwargs: Any) -> Any:
        attempt = current_attempt()
        with nullcontext() if attempt is None else _observed(attempt, db, text):
            return (yield from command(db, text, *args, **kwargs))

    return observed


def _contacting(cursor: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``Connection.cursor``, so that effects are not repeated on a remote server."""

    def observed(db: Any, *args: Any, **kwargs: Any) -> Any:
        if not db.closed:  # libpq connects without Python's sockets
            HOSTS.contact(db.info.hostaddr or db.info.host, db.info.host)
        return cursor(db, *args, **kwargs)

    return observed


def install() -> None:
    """Register the patches."""
    for kind in ("", "Async"):
        replace(f"psycopg:{kind}Connection.cursor", _contacting)
        surround(f"psycopg:{kind}Cursor.execute", _execute)
        surround(f"psycopg:{kind}Cursor.executemany", _execute)
        surround(f"psycopg:{kind}Cursor.copy", _copy)
    replace("psycopg:BaseConnection._exec_command", _commanding)
