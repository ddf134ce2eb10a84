"""Wakes the relay after a commit on PostgreSQL, with ``NOTIFY``.

The notification follows the application's transaction. Inside it, ``NOTIFY`` would hold a lock of
the whole server until the commit is on disk, and could make that commit fail. So a notification may
be lost, and the relay still polls. It only polls behind a pooler, where ``LISTEN`` would stay with
a session that other clients get.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, Final

import anyio

from flowactor.ext import time_limits

_CHANNEL: Final = "flowactor_outbox"
NOTIFY: Final = f"NOTIFY {_CHANNEL}"
_IDLE_SECONDS: Final = 60
"""A round of the relay, and therefore its connection, never lasts longer."""

Wait = Callable[[], Awaitable[object]]
"""Returns once a row may have been committed since the previous call."""
Listen = Callable[[], AbstractAsyncContextManager[Wait]]


def subscribe(cursor: Any, process: int) -> bool:
    """Let a connection in autocommit listen, unless it leads to a pooler.

    Args:
        cursor: a cursor of that connection.
        process: the id of the server's process, as the connection was told when it was opened.
    """
    # A pooler announces a made-up process id, which differs from the id of the real backend.
    cursor.execute(
        "SELECT current_setting('idle_session_timeout', true)"
        f" WHERE pg_catalog.pg_backend_pid() = {process:d}"
    )
    if not (rows := cursor.fetchall()):
        return False
    # The server keeps all notifications until a listener has read them, even if it is lost.
    if rows[0][0] == "0":  # the setting exists since PostgreSQL 14
        cursor.execute(f"SET idle_session_timeout = '{_IDLE_SECONDS}s'")
    cursor.execute(f"LISTEN {_CHANNEL}")
    return True


@asynccontextmanager
async def hearing(driver: Any) -> AsyncIterator[Wait]:
    """Wait for the notifications of a connection of psycopg or asyncpg, or forever if it is None.
    The connection may execute statements between the waits.
    """
    if driver is None:
        yield anyio.sleep_forever
        return
    if hasattr(driver, "add_listener"):  # asyncpg reads its socket itself
        event = asyncio.Event()

        async def wait_for_event() -> None:
            await event.wait()
            event.clear()

        with time_limits.limited_statements(driver, subscribe):
            await driver.add_listener(_CHANNEL, lambda *_: event.set())
        yield wait_for_event
        return
    # Only psycopg 3 has ``pgconn``. psycopg2 collects notifications in its own list, ``notifies``.
    pgconn = getattr(driver, "pgconn", None)
    heard: list[object] = driver.notifies if pgconn is None else []

    def read() -> None:
        if pgconn is None:
            driver.poll()
        else:
            pgconn.consume_input()
            heard.extend(iter(pgconn.notifies, None))

    async def wait() -> None:
        with suppress(driver.Error, OSError):
            while not heard:
                await anyio.wait_readable(driver.fileno())
                read()
            heard.clear()
            return
        await anyio.sleep_forever()  # the connection is lost, and the next round has a new one

    if pgconn is not None:
        driver.add_notify_handler(heard.append)
    try:
        yield wait
    finally:
        if pgconn is not None:
            driver.remove_notify_handler(heard.append)
