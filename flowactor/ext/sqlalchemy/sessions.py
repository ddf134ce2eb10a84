"""Writes to flowactor's tables in the application's own transaction."""

import inspect
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

import sqlalchemy as sql

import flowactor as fa

if TYPE_CHECKING:  # importing this needs greenlet
    from sqlalchemy.ext.asyncio import AsyncEngine


def insert(
    caller: str, session: Any, engine: "sql.Engine | AsyncEngine", statement: sql.Insert
) -> Coroutine[Any, Any, None] | None:
    """Execute an insert in the transaction of a session or a connection.

    Args:
        caller: the name of the public method, for error messages.
        session: a session or a connection, sync or async.
        engine: the engine through which the relay reads the table.
        statement: an insert into one of flowactor's tables.

    Returns:
        A coroutine that does the work if the session is async, otherwise None.

    Raises:
        InvalidInput: ``session`` is not a session or a connection.
    """
    del engine
    if not hasattr(session, "execute"):
        raise fa.InvalidInput(f"{caller} got {session!r:.80}: pass a session or a connection first")
    if inspect.iscoroutinefunction(session.execute):

        async def execute() -> None:
            await session.execute(statement)

        return execute()
    session.execute(statement)
    return None
