"""Steps and starts that commit together with the rows of your own database, through SQLAlchemy."""

from flowactor.ext.extras import require

require("sqlalchemy", "sqlalchemy")

import functools
import inspect
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Concatenate, Final, ParamSpec, TypeVar, overload

import anyio.to_thread
import attrs
import sniffio
import sqlalchemy as sql
from sqlalchemy.orm import Session, scoped_session

import flowactor as fa
from flowactor.ext import outbox, system
from flowactor.ext.once import Once, OnceCall
from flowactor.lazy_annotations import read_annotations, read_signature, set_annotations

if TYPE_CHECKING:  # importing these needs greenlet
    from sqlalchemy.ext.asyncio import (
        AsyncConnection,
        AsyncEngine,
        AsyncSession,
        async_scoped_session,
    )

__all__ = ["Database"]

P = ParamSpec("P")
R = TypeVar("R")

_PAYLOAD: Final = sql.LargeBinary(2**24)
"""The length matters only to MySQL, whose default is 64 KiB."""
_IN_SAVEPOINT: Final[dict[str, Any]] = {"join_transaction_mode": "create_savepoint", "binds": {}}
"""With these options, ``session.commit()`` only releases a savepoint."""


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
        self._new_session: Final[Any] = session_factory or _session_class(self._is_async)
        self.steps: Final = _steps_table(metadata)
        self.starts: Final = _starts_table(metadata)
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
        self._check(function)
        step = self._async_step(function) if self._is_async else self._plain_step(function)
        functools.update_wrapper(step, function)
        signature = read_signature(function)
        session, *parameters = signature.parameters.values()
        step.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
        hints = read_annotations(function)
        set_annotations(step, {key: hint for key, hint in hints.items() if key != session.name})
        return step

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
        if not hasattr(session, "execute"):
            raise fa.InvalidInput(
                f"start got {session!r:.80}: pass a session or a connection first"
            )
        insert = self.starts.insert().values(attrs.asdict(outbox.Start.of(call, id, delay)))
        if inspect.iscoroutinefunction(session.execute):

            async def start() -> None:
                await session.execute(insert)

            return start()
        session.execute(insert)
        return None

    def _check(self, function: object) -> None:
        if isinstance(function, fa.Step) or not callable(function):
            raise fa.ConfigurationError(
                f"once got {function!r:.80}: put @db.once directly above the function, and"
                " @fa.step above that"
            )
        name = getattr(function, "__name__", repr(function))
        if inspect.iscoroutinefunction(inspect.unwrap(function)) != self._is_async:
            needed = "an async" if self._is_async else "a plain"
            raise fa.ConfigurationError(
                f"{name} must be {needed} function, because its Database has"
                f" {'an async' if self._is_async else 'a sync'} engine"
            )
        first = next(iter(read_signature(function).parameters.values()), None)
        if first is None or first.kind not in (first.POSITIONAL_ONLY, first.POSITIONAL_OR_KEYWORD):
            raise fa.ConfigurationError(f"{name} needs a first parameter for the session")

    def _plain_step(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def step(*args: Any, **kwargs: Any) -> Any:
            with once.call(args, kwargs) as call, self._engine.connect() as connection:
                if (earlier := self._claim(connection, call)) is not None:
                    return call.load(earlier.result)
                with self._new_session(bind=connection, **_IN_SAVEPOINT) as session:
                    result = function(session, *args, **kwargs)
                    data = call.dump(result)
                    session.commit()
                self._commit(connection, call, data)
                return result

        once = Once(step)
        return step

    def _async_step(self, function: Callable[..., Any]) -> Callable[..., Any]:
        async def step(*args: Any, **kwargs: Any) -> Any:
            _check_asyncio(function.__name__)
            with once.call(args, kwargs) as call:
                async with self._engine.connect() as connection:
                    if (earlier := await connection.run_sync(self._claim, call)) is not None:
                        return call.load(earlier.result)
                    async with self._new_session(bind=connection, **_IN_SAVEPOINT) as session:
                        result = await function(session, *args, **kwargs)
                        data = call.dump(result)
                        await session.commit()
                    await connection.run_sync(self._commit, call, data)
                    return result

        once = Once(step)
        return step

    def _claim(self, connection: sql.Connection, call: OnceCall) -> sql.Row[Any] | None:
        """Begin the transaction with the step's row, or return the row that already exists."""
        _disable_autocommit(connection)
        table = self.steps
        ids = {"workflow_id": call.workflow_id, "run_id": call.run_id}
        try:
            connection.execute(
                table.insert().values(**ids, key=call.key, step=call.step, at=system.now())
            )
        except sql.exc.IntegrityError:
            connection.rollback()
            earlier = connection.execute(sql.select(table).where(table.c.key == call.key)).one()
            if earlier.workflow_id != call.workflow_id:
                connection.execute(table.update().where(table.c.key == call.key).values(ids))
                connection.commit()
            return earlier
        return None

    def _commit(self, connection: sql.Connection, call: OnceCall, result: bytes) -> None:
        update = self.steps.update().where(self.steps.c.key == call.key).values(result=result)
        if connection.execute(update).rowcount != 1:
            raise fa.NonRetryableError(
                f"step {call.step} has rolled back its connection, so nothing is committed. Call"
                " session.rollback() instead"
            )
        connection.commit()

    async def _use_tables(self, function: Callable[[outbox.Tables], R], /) -> R:
        def use(connection: sql.Connection) -> R:
            return function(_Tables(connection, self.steps, self.starts))

        def use_in_thread() -> R:
            with self._engine.begin() as connection:
                return use(connection)

        if not self._is_async:
            return await anyio.to_thread.run_sync(use_in_thread)
        async with self._engine.begin() as connection:
            result: R = await connection.run_sync(use)
            return result


@attrs.frozen
class _Tables:
    """The queries of the relay. See ``outbox.Tables``."""

    connection: sql.Connection
    steps: sql.Table
    starts: sql.Table

    def due_starts(self, now: float, limit: int) -> list[outbox.Start]:
        columns = self.starts.c
        query = sql.select(*(columns[name] for name in attrs.fields_dict(outbox.Start)))
        query = query.where(columns.due <= now).order_by(columns.due, columns.created)
        return [outbox.Start(*row) for row in self.connection.execute(query.limit(limit))]

    def mark_starts(self, keys: Sequence[str], now: float) -> None:
        columns, update = self.starts.c, self.starts.update().values(attempted=now)
        self.connection.execute(update.where(columns.key.in_(keys), columns.attempted == 0))

    def settle_starts(self, started: Sequence[str], refused: Sequence[outbox.Refusal]) -> None:
        table = self.starts
        self.connection.execute(table.delete().where(table.c.key.in_(started)))
        for refusal in refused:
            update = table.update().values(
                error=refusal.error, due=refusal.due, attempted=refusal.attempted
            )
            self.connection.execute(update.where(table.c.key == refusal.key))

    def old_steps(self, before: float, limit: int) -> list[outbox.StepRow]:
        columns = self.steps.c
        query = sql.select(columns.key, columns.workflow_id, columns.run_id, columns.step)
        query = query.where(columns.at < before).order_by(columns.at)
        return [outbox.StepRow(*row) for row in self.connection.execute(query.limit(limit))]

    def settle_steps(self, obsolete: Sequence[str], needed: Sequence[str], now: float) -> None:
        table = self.steps
        self.connection.execute(table.delete().where(table.c.key.in_(obsolete)))
        self.connection.execute(table.update().where(table.c.key.in_(needed)).values(at=now))


def _check_arguments(engine: object, metadata: object) -> None:
    is_async = isinstance(getattr(engine, "sync_engine", None), sql.Engine)
    if not (isinstance(engine, sql.Engine) or (is_async and hasattr(engine, "connect"))):
        raise fa.ConfigurationError(
            f"Database needs the result of create_engine or create_async_engine, not a"
            f" {type(engine).__name__}"
        )
    if not isinstance(metadata, sql.MetaData):
        raise fa.ConfigurationError(f"Database got {metadata!r:.80}: pass Base.metadata")


def _steps_table(metadata: sql.MetaData) -> sql.Table:
    return sql.Table(
        "flowactor_steps",
        metadata,
        sql.Column("key", sql.String(64), primary_key=True),
        sql.Column("workflow_id", sql.Text, nullable=False),
        sql.Column("run_id", sql.Text, nullable=False),
        sql.Column("step", sql.Text, nullable=False),
        sql.Column("result", _PAYLOAD),
        sql.Column("at", sql.Double, nullable=False, index=True),
        keep_existing=True,  # a sync and an async Database may share the metadata
    )


def _starts_table(metadata: sql.MetaData) -> sql.Table:
    return sql.Table(
        "flowactor_starts",
        metadata,
        sql.Column("key", sql.String(32), primary_key=True),
        sql.Column("id", sql.Text, nullable=False),
        sql.Column("call", _PAYLOAD, nullable=False),
        sql.Column("created", sql.Double, nullable=False),
        sql.Column("not_before", sql.Double, nullable=False),
        sql.Column("attempted", sql.Double, nullable=False, default=0),
        sql.Column("due", sql.Double, nullable=False, default=0),
        sql.Column("error", sql.Text),
        sql.Index("ix_flowactor_starts_due", "due", "created"),
        keep_existing=True,
    )


def _session_class(is_async: bool) -> type:
    if not is_async:
        return Session
    from sqlalchemy.ext.asyncio import AsyncSession

    return AsyncSession


def _check_asyncio(name: str) -> None:
    if sniffio.current_async_library() != "asyncio":
        raise fa.NonRetryableError(
            f"{name} uses an async engine, which needs asyncio: pass loop='asyncio' to fa.App or"
            " to fa.step"
        )


def _disable_autocommit(connection: sql.Connection) -> None:
    """An engine with ``isolation_level="AUTOCOMMIT"`` would commit each statement on its own."""
    with suppress(NotImplementedError):  # a dialect of a third party may be unable to tell
        driver: Any = connection.connection.dbapi_connection
        if connection.dialect.detect_autocommit_setting(driver):
            level = connection.dialect.get_isolation_level(driver)
            connection.execution_options(isolation_level=level)
