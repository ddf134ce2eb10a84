"""Lets a commit wake the relay, which delivers the outbox, through PostgreSQL's NOTIFY.

SQLAlchemy has no event after the commit of a connection. So the notification is sent when the
connection returns to its pool, which a session does as soon as it has committed.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import anyio
import sqlalchemy as sql

from flowactor.ext import time_limits
from flowactor.ext.outbox import waking
from flowactor.ext.sqlalchemy import engines
from flowactor.ext.sqlalchemy.table_access import connecting_in_time, in_own_thread

_HAS_ROWS: Final = "flowactor_has_rows"


def wake_relay_later(connection: sql.Connection) -> None:
    """Call this after inserting a row."""
    if connection.dialect.name == "postgresql":
        connection.info[_HAS_ROWS] = True


@sql.event.listens_for(sql.Pool, "reset")
def _notify(driver: Any, record: Any, state: Any) -> None:
    """Send NOTIFY when a connection that has inserted outbox rows returns to its pool.

    ``asyncio_safe`` is false during garbage collection, when an async driver cannot do I/O.
    """
    if record and record.info.pop(_HAS_ROWS, False) and state.asyncio_safe:
        with suppress(Exception):  # each driver has its own errors, and the relay also polls
            before = driver.autocommit
            driver.autocommit = True
            try:
                driver.cursor().execute(waking.NOTIFY)
            finally:
                driver.autocommit = before


@asynccontextmanager
async def listen(engine: Any) -> AsyncIterator[waking.Wait]:
    """Provide a function that waits for new rows. Its connection is outside the engine's pool,
    which may be small.

    If the application provides the connections, the relay only polls. Closing such a connection may
    return it to the application, whose rollbacks would have no effect in autocommit mode.
    """
    sync_engine = getattr(engine, "sync_engine", engine)
    can_listen = sync_engine.dialect.driver in ("psycopg", "psycopg2", "asyncpg")
    if not can_listen or engines.has_own_creator(sync_engine):
        yield anyio.sleep_forever
        return
    run_blocking: Any = in_own_thread if sync_engine is engine else sql.util.greenlet_spawn
    pool = sync_engine.pool.recreate()
    subscribed = None
    # Holds the pooled connection as soon as it exists, so that it is closed even if its setup
    # fails.
    opened = list[Any]()

    def connect() -> Any:
        with connecting_in_time():
            pooled = pool.connect()
        opened.append(pooled)
        with time_limits.limited_statements(pooled.driver_connection, connect):
            pooled.rollback()
        pooled.dbapi_connection.autocommit = True
        return pooled.driver_connection

    def subscribe() -> bool:
        is_asyncpg = sync_engine.dialect.driver == "asyncpg"
        process = connection.get_server_pid() if is_asyncpg else connection.info.backend_pid
        with time_limits.limited_statements(connection, waking.subscribe):
            return waking.subscribe(opened[0].cursor(), process)

    try:
        with suppress(Exception):  # each driver has its own errors, and the relay also polls
            connection = await run_blocking(connect)
            subscribed = connection if await run_blocking(subscribe) else None
        async with waking.hearing(subscribed) as wait:
            yield wait
    finally:
        with anyio.CancelScope(shield=True):
            for each in opened:
                await run_blocking(each.invalidate)
