"""Writes to flowactor's tables in the application's own transaction."""

from collections.abc import Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

import sqlalchemy as sql

import flowactor as fa
from flowactor.ext import databases
from flowactor.ext.sqlalchemy import dropped_rows, engines, waking

if TYPE_CHECKING:  # importing this needs greenlet
    from sqlalchemy.ext.asyncio import AsyncEngine


def insert(
    caller: str,
    session: Any,
    engine: "sql.Engine | AsyncEngine",
    table: sql.Table,
    values: dict[str, Any],
    description: str,
) -> Coroutine[Any, Any, None] | None:
    """Execute an insert in the transaction of a session or a connection.

    Args:
        caller: the name of the public method, for error messages.
        session: a session or a connection, sync or async.
        engine: the engine through which the relay reads the table.
        table: one of flowactor's tables.
        values: the row to insert. A database server sets ``created`` from its own clock.
        description: names the row in the log, if it is dropped.

    Returns:
        A coroutine that does the work if the session is async, otherwise None.

    Raises:
        InvalidInput: ``session`` is not a session or a connection of the engine's database.
        ConfigurationError: the relay could not find the table.
    """
    ours: Any = getattr(engine, "sync_engine", engine)
    statement = table.insert()
    if clock := databases.CLOCKS.get(ours.dialect.name):
        statement = statement.values(created=sql.literal_column(clock))
        values = {name: value for name, value in values.items() if name != "created"}

    def execute(target: Any) -> None:
        connection = _connection_to(ours, target, statement, caller)
        options = engines.home_options(ours, table, connection)
        connection.execute(statement, values, execution_options=options)
        dropped_rows.watch(target, connection, description)
        waking.wake_relay_later(connection)

    if is_scoped(session):
        session = session()
    if hasattr(session, "run_sync"):
        waiting: Coroutine[Any, Any, None] = session.run_sync(execute)
        return waiting
    if not isinstance(session, sql.Connection) and not hasattr(session, "get_bind"):
        raise fa.InvalidInput(f"{caller} got {session!r:.80}: pass a session or a connection first")
    execute(session)
    return None


def is_scoped(session: object) -> bool:
    """True for a ``scoped_session`` and an ``async_scoped_session``."""
    return hasattr(session, "registry") and hasattr(session, "session_factory")


def _connection_to(
    ours: sql.Engine, target: Any, statement: sql.Insert, caller: str
) -> sql.Connection:
    """Select the connection to our database among the connections that ``target`` commits."""
    binds = [target] if isinstance(target, sql.Connection) else _binds(target, statement)
    # Try the binds with our own pool first, because comparing other engines may need a query.
    for bind in sorted(binds, key=lambda each: each.engine.pool is not ours.pool):
        if engines.is_same_database(ours, bind.engine):
            connection: Any = (
                target if bind is target else target.connection(bind_arguments={"bind": bind})
            )
            return cast("sql.Connection", connection)
    other = engines.name_of(binds[0].engine) if binds else "no database"
    raise fa.InvalidInput(
        f"{caller} got a session or a connection that is bound to {other}, but the relay of this"
        f" Database reads {engines.name_of(ours)}. Pass a session or a connection of that"
        " database, or create a Database for the other one"
    )


def _binds(session: Any, statement: sql.Insert) -> list[sql.Engine | sql.Connection]:
    """The session's own choice for the statement, followed by the other binds that it has."""
    chosen = []
    with suppress(sql.exc.UnboundExecutionError):
        chosen.append(session.get_bind(clause=statement))
    # SQLAlchemy 2.0 has no public name for the option binds=.
    binds = getattr(session, "binds", None) or getattr(session, "_Session__binds", {})
    return [each for each in (*chosen, *binds.values(), session.bind) if each is not None]
