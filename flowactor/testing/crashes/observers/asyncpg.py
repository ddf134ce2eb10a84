"""Lets the crash test observe asyncpg's connections and prepared statements.

SQLAlchemy uses the prepared statements. Each statement is handed to ``sql.statements``, which has
the logic that all drivers share. That logic is synchronous, so it cannot await the rollback with
which it simulates a crash. It appends the rollback to ``pending_sql`` instead, and the async
wrapper sends it at the next opportunity (``catch_up``).
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from importlib import import_module
from typing import Any, Final

from flowactor.testing.crashes.effects import (
    Crash,
    ObservedAttempt,
    Store,
    covered,
    current_attempt,
)
from flowactor.testing.crashes.observers import postgres, sql
from flowactor.testing.crashes.patching import cover, replace

_METHODS: Final = ("executemany", "fetch", "fetchrow", "fetchval", "fetchmany")


def _read(host: str, port: Any, given: Any) -> dict[str, Any]:
    """Read all tables over a new connection, with the ``given`` connection parameters."""
    options = {name: getattr(given, name) for name in ("user", "password", "database")}

    def read() -> dict[str, Any]:
        with asyncio.Runner() as loop:
            settings = {"lock_timeout": "5s"}
            connect = import_module("asyncpg").connect
            db = loop.run(connect(host=host, port=port, server_settings=settings, **options))
            try:
                return postgres.read_tables(lambda text: loop.run(db.fetch(text)))
            finally:
                loop.run(db.close())

    with ThreadPoolExecutor(1) as thread:  # this thread may have an event loop
        return thread.submit(read).result()


def _store(attempt: ObservedAttempt, db: Any, is_private: bool) -> Store:
    """Describe the connection's database. asyncpg has its address only in private attributes."""
    if is_private:
        # Only ``db`` sees these rows, and a synchronous ``Store.read`` cannot await its queries.
        attempt.recorder.note(
            f"{attempt.here()}: step `{attempt.step}` commits in a transaction of the test, so its"
            " rows were not compared"
        )
    address, given = db._addr, db._params  # noqa: SLF001
    # The address of a Unix socket is the string ``DIRECTORY/.s.PGSQL.PORT``.
    host, port = address.split("/.s.PGSQL.") if isinstance(address, str) else address
    return Store(postgres.identity(host, port, given.database), partial(_read, host, port, given))


async def _execute_all(db: Any, statements: list[str]) -> None:
    """Send the queued rollbacks, without observing them as effects of the user's code."""
    with covered():
        while statements:
            await db.execute(statements.pop())


def _observing(describe: Callable[..., tuple[Any, str]]) -> Callable[[Any], Any]:
    """Make a decorator for a method. ``describe`` maps its arguments to (connection, SQL)."""

    def wrap(original: Callable[..., Any]) -> Callable[..., Any]:
        async def observed(*args: Any, **kwargs: Any) -> Any:
            if (attempt := current_attempt()) is None:
                return await original(*args, **kwargs)
            db, text = describe(*args, **kwargs)
            db = getattr(db, "_con", db)  # a pool hands out proxies
            pending_sql: list[str] = attempt.kept(("pending_sql", id(db)), list)
            catch_up = partial(_execute_all, db, pending_sql)
            # A crashed body may end with a rollback still pending. If the test awaits the step
            # directly (``is_awaited``), it may share this connection, so the rollback is sent from
            # ``before_retry``, whose functions are awaited. Otherwise there is only
            # ``after_death``, which is synchronous: it drops the connection, and the server rolls
            # back. That list runs from its end, so the cleanup must be registered before
            # ``sql.statements`` adds the function that queues the rollback.
            cleanup: Any = (
                catch_up if attempt.is_awaited else lambda: pending_sql and db.terminate()
            )
            cleanups: Any = attempt.before_retry if attempt.is_awaited else attempt.after_death
            # ``kept`` calls its function once for each key, so the cleanup is registered only once.
            attempt.kept(("end", id(db)), lambda: cleanups.append(cleanup))
            in_transaction = lambda: not db.is_closed() and db.is_in_transaction()  # noqa: E731
            connection = sql.DriverConnection(
                raw=db,
                in_transaction=in_transaction,
                autocommits=bool,  # true for every statement that is not empty
                undo=pending_sql.append,
                store=partial(_store, attempt, db),
            )
            try:
                with sql.statements(attempt, connection, text):
                    await catch_up()
                    return await original(*args, **kwargs)
            except Crash:
                await catch_up()
                raise

        return observed

    return wrap


def install() -> None:
    """Register the patches."""
    connection = "asyncpg.connection:Connection"
    statement = "asyncpg.prepared_stmt:PreparedStatement"
    # ``executemany`` calls its first parameter ``command``, and the others call it ``query``.
    direct = _observing(lambda db, query="", *_, **kwargs: (db, query or kwargs["command"]))
    prepared = _observing(lambda own, *_, **__: (own._connection, own.get_query()))  # noqa: SLF001
    # This SQL is never sent. It only shows ``sql.statements`` which table is written.
    copying = _observing(lambda db, table_name, **_: (db, f"COPY {table_name} FROM STDIN"))
    replace(f"{connection}.execute", direct)
    for name in _METHODS:
        replace(f"{connection}.{name}", direct, is_optional=name == "fetchmany")
        replace(f"{statement}.{name}", prepared, is_optional=name == "fetchmany")
    replace(f"{connection}.copy_to_table", copying)
    replace(f"{connection}.copy_records_to_table", copying)
    # This traffic changes no data, so it is hidden from the observer of sockets.
    cover("asyncpg.connect_utils:_connect")
    cover(*(f"{connection}.{name}" for name in ("_prepare", "reset", "close", "set_type_codec")))
