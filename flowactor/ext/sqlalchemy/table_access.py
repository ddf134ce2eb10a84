"""Runs flowactor's own transactions on the application's engine, within ``ext.time_limits``."""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, TypeVar, cast

import anyio.to_thread
import sqlalchemy as sql

import flowactor as fa
from flowactor._support.database_facts import pool_capacity
from flowactor._support.silent_sockets import DriverSocket
from flowactor.ext import databases, outbox, time_limits
from flowactor.ext.sqlalchemy import engines, tables
from flowactor.ext.sqlalchemy.connection_guard import ConnectionGuard
from flowactor.ext.sqlalchemy.loop_pools import LoopPools, needs_own_pool
from flowactor.ext.sqlalchemy.session_errors import renew_after_errors

R = TypeVar("R")

_SET_UP: Final = ContextVar[ExitStack | None]("flowactor_set_up", default=None)
"""Inside ``connecting_in_time``: the time limit for the statements that set up a new connection."""


class TableAccess:
    """Calls functions with the bookkeeping tables, each in a transaction of its own."""

    def __init__(self, engine: Any, definitions: Mapping[outbox.Table, sql.Table]) -> None:
        self.engine: Final = engine
        self._sync_engine: Final[sql.Engine] = getattr(engine, "sync_engine", engine)
        self._definitions: Final = definitions
        self._own_pools: Final = LoopPools(self._sync_engine)
        _prepare_time_limits(self._sync_engine.dialect)
        renew_after_errors(self._sync_engine)

    @property
    def may_need_apps_loop(self) -> bool:
        """See ``engines.may_need_apps_loop``."""
        return engines.may_need_apps_loop(self._sync_engine)

    def call_before_connecting(self, function: Callable[[outbox.Tables], R]) -> R:
        """Like ``call_on_new_connection``, before the application may have connected.

        Raises:
            ConfigurationError: the engine has an ``async_creator``. That often binds itself to the
                first event loop that calls it, and would then refuse the application's loop.
        """
        self._refuse_async_creator()
        return self.call_on_new_connection(function)

    def _refuse_async_creator(self) -> None:
        if self._sync_engine.dialect.is_async and engines.has_own_creator(self._sync_engine):
            raise fa.ConfigurationError("the engine's async_creator needs the app's event loop")

    def read_without_waiting(
        self, function: Callable[[outbox.Tables], R], apps_loop: asyncio.AbstractEventLoop | None
    ) -> R:
        """Call a function that only reads, without waiting for the caller's own connection or lock.

        Raises:
            ConfigurationError: the database is private, or the engine needs an ``apps_loop``.
        """
        engine = self._sync_engine
        # A creator may open a file that the URL does not name.
        may_open_file = engines.has_own_creator(engine) and type(engine.pool) is not sql.StaticPool
        if engines.is_private(engine) and not may_open_file:
            raise fa.ConfigurationError("the database has only the application's connection")
        has_room = pool_capacity(engine.pool) is not None and not _is_better_bypassed(engine)
        if engine.dialect.name == "sqlite":
            # This engine lacks the listeners of the original, which may send BEGIN IMMEDIATE.
            engine = sql.Engine(engine.pool, engine.dialect, engine.url)
        elif has_room and not engine.dialect.is_async:
            return self.call(function)
        if apps_loop is None:
            self._refuse_async_creator()
        transact = partial(self._transact, function=function)
        result: R = engines.on_new_connection(engine, transact, connecting_in_time, apps_loop)
        return result

    async def use(self, function: Callable[[outbox.Tables], R], /) -> R:
        """Implements ``outbox.UseTables``, for both kinds of engine. This waits neither for a
        connection nor for a thread that users' work has taken.
        """
        is_async = self.engine is not self._sync_engine
        if is_async and needs_own_pool() and not engines.is_private(self._sync_engine):
            pool = self._own_pools.of_this_loop()
            return await sql.util.greenlet_spawn(self._call_with_pool, pool, function)
        if _is_better_bypassed(self._sync_engine):
            if not is_async:
                return await in_own_thread(self.call_on_new_connection, function)
            transact = partial(self._transact, function=function)
            arguments = (self._sync_engine, transact, connecting_in_time)
            return cast("R", await sql.util.greenlet_spawn(engines.outside_the_pool, *arguments))
        if not is_async:
            return await in_own_thread(self.call, function)
        with connecting_in_time():
            async with self.engine.connect() as connection:
                result: R = await connection.run_sync(self._transact, function)
                return result

    def call(self, function: Callable[[outbox.Tables], R]) -> R:
        """Like ``use``, but it blocks, and needs a sync engine."""
        with connecting_in_time(), self._sync_engine.connect() as connection:
            return self._transact(connection, function)

    def call_on_new_connection(
        self,
        function: Callable[[outbox.Tables], R],
        apps_loop: asyncio.AbstractEventLoop | None = None,
    ) -> R:
        """Like ``call``, for both kinds of engine. See ``engines.on_new_connection``."""
        engine, transact = self._sync_engine, partial(self._transact, function=function)
        result: R = engines.on_new_connection(engine, transact, connecting_in_time, apps_loop)
        return result

    def _call_with_pool(self, pool: sql.Pool, function: Callable[[outbox.Tables], R]) -> R:
        engine = self._sync_engine
        with connecting_in_time():
            try:
                pooled = pool.connect()
            except engine.dialect.loaded_dbapi.Error as error:
                raise sql.exc.OperationalError(None, None, error) from error
            with sql.Connection(engine, pooled) as connection:
                return self._transact(connection, function)

    def _transact(self, connection: sql.Connection, function: Callable[[outbox.Tables], R]) -> R:
        driver = connection.connection.driver_connection
        connection_guard = ConnectionGuard(connection)
        if (set_up := _SET_UP.get()) is not None:
            set_up.close()  # the limit for each statement takes over
        with time_limits.limited_statements(driver, function) as restart_limit:
            sql.event.listen(connection, "before_cursor_execute", lambda *_: restart_limit())
            try:
                sessions = connection_guard.begin()
                sessions.begin_own_transaction()
                connection_guard.before_return(sessions.remove_limits)
                if connection.dialect.name in databases.MYSQL:
                    connection.exec_driver_sql(databases.READ_COMMITTED)
                    sql.event.listen(
                        connection, "before_cursor_execute", tables.force_index, retval=True
                    )
                starts = self._definitions["starts"]
                options = engines.home_options(self._sync_engine, starts, connection)
                at_home = connection.execution_options(**options)
                result = function(tables.Tables(at_home, self._definitions, sessions))
                connection.commit()
                return result
            finally:
                connection_guard.end()
                connection.close()  # the pool sends a rollback, which needs the time limit too


def _is_better_bypassed(engine: Any) -> bool:
    """True if the engine's pool is exhausted, and a new connection would reach the same data."""
    capacity = pool_capacity(engine.pool)
    is_exhausted = capacity is not None and engine.pool.checkedout() >= capacity
    return is_exhausted and not engines.is_private(engine)


async def in_own_thread(function: Callable[..., R], *arguments: object) -> R:
    """Call a function in a thread that does not count toward AnyIO's default limit."""
    return await anyio.to_thread.run_sync(function, *arguments, limiter=anyio.CapacityLimiter(1))


@contextmanager
def connecting_in_time() -> Iterator[None]:
    """Limit the wait for the server when this block takes a connection from a pool."""
    with ExitStack() as set_up:
        token = _SET_UP.set(set_up)
        try:
            yield
        finally:
            _SET_UP.reset(token)


def _prepare_time_limits(dialect: sql.Dialect) -> None:
    """Make an engine's dialect respect ``connecting_in_time``. SQLAlchemy has no event around the
    check of ``pool_pre_ping``, and its event for connecting shares the parameters between threads.
    """
    connect = dialect.connect
    ping = dialect.do_ping

    def connect_in_time(*arguments: Any, **parameters: Any) -> Any:
        if (set_up := _SET_UP.get()) is None:
            return connect(*arguments, **parameters)

        def open_connection(given: dict[str, Any]) -> Any:
            if not (dialect.is_async and dialect.name in databases.MYSQL):
                return connect(*arguments, **given)
            # The timeout of these drivers does not cover the server's greeting.
            connecting = sql.util.greenlet_spawn(connect, *arguments, **given)
            return sql.util.await_only(asyncio.wait_for(connecting, given.get("connect_timeout")))

        dbapi_connection = time_limits.connect_in_time(
            open_connection, dialect.driver, parameters, arguments
        )
        # SQLAlchemy then inspects the server, and calls the application's listeners.
        driver = dialect.get_driver_connection(dbapi_connection)
        set_up.enter_context(DriverSocket(driver, time_limits.ANSWER_SECONDS))
        return dbapi_connection

    def ping_in_time(dbapi_connection: Any) -> bool:
        if _SET_UP.get() is None:
            return ping(dbapi_connection)
        driver = dialect.get_driver_connection(dbapi_connection)
        with DriverSocket(driver, time_limits.ANSWER_SECONDS):
            return ping(dbapi_connection)

    if dialect.name != "sqlite" and "do_ping" not in vars(dialect):
        vars(dialect).update(connect=connect_in_time, do_ping=ping_in_time)
