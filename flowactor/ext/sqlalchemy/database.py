"""The class that connects flowactor to the application's database."""

import inspect
from collections.abc import Callable, Coroutine
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, Protocol, TypeVar, overload

import attrs
import sqlalchemy as sql
from sqlalchemy.orm import Session, scoped_session

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.sqlalchemy import after_commit, fallback, sessions, tables, waking
from flowactor.ext.sqlalchemy.engine_source import EngineSource, check_engine
from flowactor.ext.sqlalchemy.flask_site import FlaskSite, calling_module, is_flask_sqlalchemy
from flowactor.ext.sqlalchemy.once import Transactions
from flowactor.ext.sqlalchemy.relay_loop import RelayLoop
from flowactor.extending import set_database

if TYPE_CHECKING:  # importing these needs greenlet
    from sqlalchemy.ext.asyncio import (
        AsyncConnection,
        AsyncEngine,
        AsyncSession,
        async_scoped_session,
    )

P = ParamSpec("P")
R = TypeVar("R")


class _FlaskOrm(Protocol):
    """``flask_sqlalchemy.SQLAlchemy``, which may not be installed."""

    def init_app(self, app: Any, /) -> None: ...


class Database:
    """Connects flowactor to the application's database.

    Name it in your app, as in ``fa.App(databases=[db])``.

    Args:
        engine: a sync or an async engine, or the ``SQLAlchemy`` object of Flask-SQLAlchemy. If the
            engine does not exist yet, pass a function that returns it. The function is called for
            each use, so it must not create a new engine each time.
        metadata: gets five tables whose names begin with ``flowactor_``, so that your migrations
            create them. Flask-SQLAlchemy provides this and ``session_factory`` by itself.
        flask_app: for Flask-SQLAlchemy, the application factory or its import path, such as
            ``"shop:create_app"``. It is called only in a process that has no application yet.
        session_factory: makes the sessions for ``once``, for example your ``sessionmaker``.
        keep: how long the rows of steps and the delivered rows of the outbox are kept at least. It
            must exceed the age of any backup that you may restore. ``math.inf`` turns pruning off.
        name: the name of the relay and its schedule. Each database of an app needs its own.

    Attributes:
        relay: the step that delivers the rows of the outbox, and prunes old rows.
        schedule: keeps the relay running.
        hooks: with Flask-SQLAlchemy, the hook that gives each step and task an app context.
        steps, starts, messages: the tables of ``once``, ``start`` and ``send``.
    """

    def __init__(
        self,
        engine: "sql.Engine | AsyncEngine | Callable[[], sql.Engine | AsyncEngine] | _FlaskOrm",
        metadata: sql.MetaData | None = None,
        *,
        flask_app: Callable[..., object] | str | None = None,
        session_factory: "Callable[..., Session | AsyncSession] | None" = None,
        keep: float | timedelta = outbox.KEEP,
        name: str = "outbox",
    ) -> None:
        given: Any = engine
        self.hooks: tuple[FlaskSite, ...] = ()
        if is_flask_sqlalchemy(given):
            site = FlaskSite(name, given, flask_app, calling_module(inspect.currentframe()))
            self.hooks = (site,)
            metadata = given.metadata if metadata is None else metadata
            session_factory = session_factory or given.session
            given = site.engine
        elif flask_app is not None:
            raise fa.ConfigurationError(
                "flask_app needs the object of Flask-SQLAlchemy in place of the engine"
            )
        check_engine(given)
        if not isinstance(metadata, sql.MetaData):
            raise fa.ConfigurationError(f"Database got {metadata!r:.80}: pass Base.metadata")
        self._tables: Final = tables.define_tables(metadata)
        self.steps: Final = self._tables["steps"]
        self.starts: Final = self._tables["starts"]
        self.messages: Final = self._tables["messages"]
        source = self._source = EngineSource(given, self._tables)
        self._transactions: Final = Transactions(source, self.steps, session_factory)
        relay_loop = RelayLoop(source)
        self.relay, self.schedule = outbox.relay_of(
            name,
            self._use_tables,
            keep,
            # An engine that does not exist yet may be async. A sync one works in both loops.
            None if source.is_async is False or self.hooks else "asyncio",
            lambda: waking.listen(source.access().engine),
            call_tables=lambda function: source.access().call_before_connecting(function),
            connections=relay_loop.entered,
            may_have_own_loop=relay_loop.choose_own_loop,
        )
        set_database(self.relay, self)

    async def _use_tables(self, function: Callable[[outbox.Tables], R], /) -> R:
        return await self._source.access().use(function)

    def _start_or_keep(
        self,
        call: fa.Call,
        addresses: str,
        connect: Callable[[float], "fa.sync.Client"],
        **options: Any,
    ) -> None:
        """For ``enqueue`` without a session."""
        row = outbox.Start.of(call, options["id"], options["delay"])
        fallback.start_or_keep(self._source, row, addresses, connect, options["loop"])

    _call_after_commit = staticmethod(after_commit.call_after_commit)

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
        engine = self._source.access().engine
        description = f"the start of {call.task or call.name} with the id {row.id!r}"
        return sessions.insert("start", session, engine, self.starts, values, description)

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
        engine = self._source.access().engine
        description = f"the message to {message.id!r}"
        return sessions.insert("send", session, engine, self.messages, values, description)
