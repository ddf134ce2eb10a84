"""The class that connects flowactor to the application's database."""

from collections.abc import Callable, Coroutine
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, TypeVar, overload

import anyio.to_thread
import attrs
import sqlalchemy as sql
from sqlalchemy.orm import Session, scoped_session

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.sqlalchemy import sessions, tables
from flowactor.ext.sqlalchemy.once import Transactions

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
        metadata: gets the tables ``flowactor_steps`` and ``flowactor_starts``, so that your
            migrations create them.
        session_factory: makes the sessions for ``once``, for example your ``sessionmaker``.
        keep: how long the row of a step is kept at least. ``math.inf`` turns pruning off.
        name: the name of the relay and its schedule. Each database of an app needs its own.

    Attributes:
        relay: the step that starts the runs in the outbox, and prunes old rows.
        schedule: keeps the relay running.
        steps, starts: the two tables.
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
        self._is_async: Final = not isinstance(engine, sql.Engine)
        self._engine: Final[Any] = engine
        self.steps: Final = tables.steps_table(metadata)
        self.starts: Final = tables.starts_table(metadata)
        self._transactions: Final = Transactions(engine, self.steps, session_factory)
        loop: Any = "asyncio" if self._is_async else None
        self.relay, self.schedule = outbox.relay_of(name, self._use_tables, keep, loop)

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
        id: str,
        delay: float | timedelta | None = None,
    ) -> None: ...
    @overload
    def start(
        self,
        session: "AsyncSession | async_scoped_session[Any] | AsyncConnection",
        call: fa.Call,
        *,
        id: str,
        delay: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, None]: ...
    def start(
        self,
        session: Any,
        call: fa.Call,
        *,
        id: str,  # noqa: A002 - as in Client.start
        delay: float | timedelta | None = None,
    ) -> Coroutine[Any, Any, None] | None:
        """Start a run if, and only if, the session's transaction commits. This only inserts a row,
        so it also works while the cluster is down. With an async session, await the result.

        Args:
            session: a session or a connection of this database.
            call: the workflow with its arguments and options, from ``fa.call``.
            id: the workflow id. As with ``Client.start``, the same id and input give one run.
            delay: the run begins no earlier than this long after the call.

        Raises:
            InvalidInput: an argument is invalid. Nothing has been written.
        """
        insert = self.starts.insert().values(attrs.asdict(outbox.Start.of(call, id, delay)))
        return sessions.insert("start", session, self._engine, insert)

    async def _use_tables(self, function: Callable[[outbox.Tables], R], /) -> R:
        def use(connection: sql.Connection) -> R:
            return function(tables.Tables(connection, self.steps, self.starts))

        def use_in_thread() -> R:
            with self._engine.begin() as connection:
                return use(connection)

        if not self._is_async:
            return await anyio.to_thread.run_sync(use_in_thread)
        async with self._engine.begin() as connection:
            result: R = await connection.run_sync(use)
            return result


def _check_arguments(engine: object, metadata: object) -> None:
    is_async = isinstance(getattr(engine, "sync_engine", None), sql.Engine)
    if not (isinstance(engine, sql.Engine) or (is_async and hasattr(engine, "connect"))):
        raise fa.ConfigurationError(
            f"Database needs the result of create_engine or create_async_engine, not a"
            f" {type(engine).__name__}"
        )
    if not isinstance(metadata, sql.MetaData):
        raise fa.ConfigurationError(f"Database got {metadata!r:.80}: pass Base.metadata")
