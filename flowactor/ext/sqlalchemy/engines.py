"""Tells where an engine leads: to which database, and to which schema for flowactor's tables.

Each answer is looked up once for each pool, so ``engine.dispose()`` makes it look again.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

import sqlalchemy as sql
from sqlalchemy.util.concurrency import in_greenlet

import flowactor as fa
from flowactor._support.silent_sockets import DriverSocket
from flowactor.ext import databases, home, time_limits

_IDENTITY: Final = """
    SELECT current_database(), extract(epoch FROM pg_postmaster_start_time())::text,
        current_schemas(false)::text
"""
"""The start time tells servers apart, even if one is a copy of the other."""

# For each pool and table name, the table's home.
_HOMES: Final[WeakKeyDictionary[sql.Pool, dict[str, str]]] = WeakKeyDictionary()
# The result of ``_match`` for each pair of pools.
_MATCHES: Final[WeakKeyDictionary[sql.Pool, WeakKeyDictionary[sql.Pool, tuple[bool, bool]]]] = (
    WeakKeyDictionary()
)


def home_options(
    engine: sql.Engine, table: sql.Table, connection: sql.Connection
) -> dict[str, Any]:
    """The execution options that lead to flowactor's own tables, whichever tenant is selected.

    Args:
        engine: the engine of the ``Database``.
        table: one of flowactor's tables. They are all in one schema.
        connection: any connection to the same database.

    Raises:
        ConfigurationError: the table exists only in schemas that the engine does not search.
    """
    schemas = dict(engine.get_execution_options().get("schema_translate_map") or {})
    if engine.dialect.name == "postgresql" and not schemas.get(table.schema, table.schema):
        known = _HOMES.setdefault(engine.pool, {})
        if home_schema := known.get(table.name) or _find_home(engine, table.name, connection):
            known[table.name] = schemas[table.schema] = home_schema
    elif engine.dialect.name in databases.MYSQL and not schemas.get(table.schema, table.schema):
        schemas[table.schema] = engine.url.database or None  # a tenant is selected with USE
    return {"schema_translate_map": schemas}


def _find_home(engine: sql.Engine, table: str, connection: sql.Connection) -> str | None:
    """Return the schema in which a new connection of the engine, without a tenant, finds the table.
    None if no schema has the table.
    """

    def visible(fresh: sql.Connection) -> str | None:
        return fresh.exec_driver_sql(home.VISIBLE_SCHEMA.format(table=table)).scalar()

    query = home.ALL_SCHEMAS.format(table=table)
    schemas: list[str] = list(connection.exec_driver_sql(query).scalars())
    if not schemas:
        return None  # the caller's statement will say that the table is missing
    if schemas == [getattr(engine.dialect, "default_schema_name", None)]:
        return schemas[0]
    if found := on_new_connection(engine, visible):
        return str(found)
    raise fa.ConfigurationError(
        f"the table {table} exists in the schema {schemas[0]!r}, but the engine of the Database"
        " does not search there, so the relay would not find it. Create flowactor's tables in the"
        " engine's default schema as well"
    )


def is_same_database(ours: sql.Engine, other: sql.Engine) -> bool:
    """True if both engines reach one database, possibly by different addresses or drivers."""
    same_database, _ = _match(ours, other)
    return same_database


def is_interchangeable(ours: sql.Engine, other: sql.Engine) -> bool:
    """True if both engines reach one database, and search the same schemas in it."""
    _, same_schemas = _match(ours, other)
    return same_schemas


def _match(ours: sql.Engine, other: sql.Engine) -> tuple[bool, bool]:
    """Return whether two engines share a database, and whether they also share its schemas."""
    if ours.pool is other.pool:
        return True, True
    known = _MATCHES.setdefault(ours.pool, WeakKeyDictionary())
    if other.pool not in known:
        if ours.dialect.name == other.dialect.name == "postgresql":
            first, second = (
                on_new_connection(each, lambda fresh: fresh.exec_driver_sql(_IDENTITY).one())
                for each in (ours, other)
            )
            is_same = first[:2] == second[:2]  # the database's name and the server's start time
            known[other.pool] = (is_same, first == second)
        else:
            is_same = _address(ours) == _address(other)
            known[other.pool] = (is_same, is_same)
    return known[other.pool]


def _address(engine: sql.Engine) -> object:
    """A value that identifies the database by its URL. A private in-memory SQLite database exists
    only within its pool, so the pool identifies it.
    """
    url = engine.url
    if engine.dialect.name != "sqlite":
        return engine.dialect.name, url.host, url.port, url.database
    path = (url.database or ":memory:").removeprefix("file:")
    is_in_memory = path == ":memory:" or url.query.get("mode") == "memory"
    is_private = is_in_memory and url.query.get("cache") != "shared"
    return engine.pool if is_private else os.path.realpath(path)


def is_private(engine: sql.Engine) -> bool:
    """True if only the connections in the engine's pool can reach its database."""
    return _address(engine) is engine.pool


def has_own_creator(engine: sql.Engine) -> bool:
    """True if the application provides the engine's connections, as with ``creator=``. They may
    come from another pool, to which closing them only returns them.
    """
    creator = engine.pool._creator  # noqa: SLF001  # it has no public name
    return getattr(creator, "__module__", None) != "sqlalchemy.engine.create"


def may_need_apps_loop(engine: sql.Engine) -> bool:
    """True if an async engine connects through the application's code. That code may work only in
    the application's event loop, as the connector for Google's Cloud SQL does. Also True for a
    private database in memory, because the relay must use the application's connection there.
    """
    runs_apps_code = bool(engine.dialect.dispatch.do_connect) or has_own_creator(engine)
    return engine.dialect.is_async and (runs_apps_code or is_private(engine))


def on_new_connection(
    engine: sql.Engine,
    function: Callable[[sql.Connection], Any],
    around: Callable[[], AbstractContextManager[None]] = nullcontext,
    apps_loop: asyncio.AbstractEventLoop | None = None,
) -> Any:
    """Use a connection with the engine's listeners, but from outside its pool. The pool may be
    exhausted, and its connections may still have the settings of a tenant. The work happens in
    another thread, inside ``around()``.

    If the engine ``may_need_apps_loop``, the work happens in a task of the caller's event loop
    instead. A caller in another thread can name that loop as ``apps_loop``.
    """
    use = partial(outside_the_pool, engine, function, around)
    if may_need_apps_loop(engine):
        # The empty contexts name no tenant.
        if in_greenlet():
            task = Context().run(asyncio.create_task, sql.util.greenlet_spawn(use))
            return sql.util.await_only(task)
        if apps_loop is not None:
            work = sql.util.greenlet_spawn(use)
            return Context().run(asyncio.run_coroutine_threadsafe, work, apps_loop).result()

    def use_async() -> Any:
        return asyncio.run(sql.util.greenlet_spawn(use))

    return home.without_tenant(use_async if engine.dialect.is_async else use)


def outside_the_pool(
    engine: sql.Engine,
    function: Callable[[sql.Connection], Any],
    around: Callable[[], AbstractContextManager[None]],
) -> Any:
    """Like ``on_new_connection``, but in this thread. An async engine needs a greenlet."""
    pool = engine.pool.recreate()
    driver = None
    try:
        with around(), sql.Connection(engine, pool.connect()) as connection:
            driver = connection.connection.driver_connection
            return function(connection)
    except engine.dialect.loaded_dbapi.Error as error:
        raise sql.exc.OperationalError(None, None, error) from error
    finally:
        with DriverSocket(driver, time_limits.ANSWER_SECONDS):  # asyncpg waits for the server
            pool.dispose()


def name_of(engine: sql.Engine) -> str:
    """Describe an engine for an error message, without credentials."""
    return engine.url.set(query={}).render_as_string(hide_password=True)
