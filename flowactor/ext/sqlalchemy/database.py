"""The class that connects flowactor to the application's database."""

from collections.abc import Callable, Coroutine
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, TypeVar, overload

import attrs
import sqlalchemy as sql
from sqlalchemy.orm import Session, scoped_session

import flowactor as fa
from flowactor.ext import databases, outbox
from flowactor.ext.sqlalchemy import engines, sessions, tables, waking
from flowactor.ext.sqlalchemy.once import Transactions
from flowactor.ext.sqlalchemy.table_access import TableAccess

if TYPE_CHECKING:  # importing these needs greenlet
    from sqlalchemy.ext.asyncio import (
        AsyncConnection,
        AsyncEngine,
        AsyncSession,
        async_scoped_session,
    )

P = ParamSpec("P")
R = TypeVar("R")


class Database:
    """Connects flowactor to the application's database.

    Add ``relay`` to the workflows of your app, and ``schedule`` to its schedules.

    Args:
        engine: a sync or an async engine.
        metadata: gets five tables whose names begin with ``flowactor_``, so that your migrations
            create them.
        session_factory: makes the sessions for ``once``, for example your ``sessionmaker``.
        keep: how long the rows of steps and the delivered rows of the outbox are kept at least. It
            must exceed the age of any backup that you may restore. ``math.inf`` turns pruning off.
        name: the name of the relay and its schedule. Each database of an app needs its own.

    Attributes:
        relay: the step that delivers the rows of the outbox, and prunes old rows.
        schedule: keeps the relay running.
        steps, starts, messages: the tables of ``once``, ``start`` and ``send``.
    """

    def __init__(
        self,
        engine: "sql.Engine | AsyncEngine",
        metadata: sql.MetaData,
        *,
        session_factory: "Callable[..., Session | AsyncSession] | None" = None,
        keep: float | timedelta = outbox.KEEP,
        name: str = "outbox",
    ) -> None:
        _check_arguments(engine, metadata)
        sync_engine: Any = getattr(engine, "sync_engine", engine)
        databases.warn_if_untested(sync_engine.dialect.name, engines.name_of(sync_engine))
        self._is_async: Final = not isinstance(engine, sql.Engine)
        self._engine: Final[Any] = engine
        self._tables: Final = tables.define_tables(metadata)
        self.steps: Final = self._tables["steps"]
        self.starts: Final = self._tables["starts"]
        self.messages: Final = self._tables["messages"]
        access = TableAccess(engine, self._tables)
        self._use_tables: Final = access.use
        self._transactions: Final = Transactions(engine, self.steps, session_factory, access)
        loop: Any = "asyncio" if self._is_async else None
        listen = partial(waking.listen, engine)
        self.relay, self.schedule = outbox.relay_of(name, self._use_tables, keep, loop, listen)

    def once(self, function: Callable[Concatenate[Any, P], R]) -> Callable[P, R]:
        """Make the writes of a step take effect exactly once. Put this below ``@fa.step``.

        The function gets a session as its first argument. The session's transaction commits when
        the function returns, together with its result, and is rolled back if it raises. A later
        attempt returns the stored result without calling the function.

        Raises:
            ConfigurationError: the function has no parameter for the session, or is async although
                the engine is not, or the other way around.
        """
        return self._transactions.wrap(function)

    @overload
    def start(
        self,
        session: Session | scoped_session[Any] | sql.Connection,
        call: fa.Call,
        *,
        id: str | None = None,
        delay: float | timedelta | datetime | None = None,
        if_running: outbox.IfRunning | None = None,
        if_closed: outbox.IfClosed | None = None,
    ) -> None: ...
    @overload
    def start(
        self,
        session: "AsyncSession | async_scoped_session[Any] | AsyncConnection",
        call: fa.Call,
        *,
        id: str | None = None,
        delay: float | timedelta | datetime | None = None,
        if_running: outbox.IfRunning | None = None,
        if_closed: outbox.IfClosed | None = None,
    ) -> Coroutine[Any, Any, None]: ...
    def start(
        self,
        session: Any,
        call: fa.Call,
        *,
        id: str | None = None,  # noqa: A002 - as in Client.start
        delay: float | timedelta | datetime | None = None,
        if_running: outbox.IfRunning | None = None,
        if_closed: outbox.IfClosed | None = None,
    ) -> Coroutine[Any, Any, None] | None:
        """Start a run if, and only if, the session's transaction commits. This only inserts a row,
        so it also works while the cluster is down. With an async session, await the result.

        Args:
            session: a session or a connection of this database.
            call: the workflow with its arguments and options, from ``fa.call``.
            id: the workflow id. As with ``Client.start``, the same id and input give one run.
                By default, the id is random.
            delay: the run begins no earlier than this long after the call, or than this time.
            if_running: what to do if the id has an open run, as in ``Client.start``.
            if_closed: the same for a finished run. Without it, a start whose id belongs to a
                cancelled or terminated run stays in the outbox with an error.

        Raises:
            InvalidInput: an argument is invalid. Nothing has been written.
        """
        row = outbox.Start.of(call, id, delay, if_running, if_closed)
        values = attrs.asdict(row, recurse=False)
        return sessions.insert("start", session, self._engine, self.starts, values)

    @overload
    def send(
        self, session: Session | scoped_session[Any] | sql.Connection, message: fa.Message
    ) -> None: ...
    @overload
    def send(
        self,
        session: "AsyncSession | async_scoped_session[Any] | AsyncConnection",
        message: fa.Message,
    ) -> Coroutine[Any, Any, None]: ...
    def send(self, session: Any, message: fa.Message) -> Coroutine[Any, Any, None] | None:
        """Deliver a message exactly once if, and only if, the session's transaction commits. It
        arrives after the start of its run and after earlier messages to that run. Like ``start``,
        this only inserts a row. With an async session, await the result.

        Args:
            session: a session or a connection of this database.
            message: a signal, an answer to a promise or a cancellation, such as
                ``fa.Message.signal("order-1", Order.approve)``.

        Raises:
            InvalidInput: an argument is invalid. Nothing has been written.
        """
        values = outbox.Message.values_of(message)
        return sessions.insert("send", session, self._engine, self.messages, values)


def _check_arguments(engine: object, metadata: object) -> None:
    is_async = isinstance(getattr(engine, "sync_engine", None), sql.Engine)
    if not (isinstance(engine, sql.Engine) or (is_async and hasattr(engine, "connect"))):
        raise fa.ConfigurationError(
            f"Database needs the result of create_engine or create_async_engine, not a"
            f" {type(engine).__name__}"
        )
    if not isinstance(metadata, sql.MetaData):
        raise fa.ConfigurationError(f"Database got {metadata!r:.80}: pass Base.metadata")
