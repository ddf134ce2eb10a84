"""Runs the transaction of a ``Database.once`` step, so that its writes are committed only once.

One transaction inserts a row with the step's key (``claim``), calls the function, and writes the
result to that row. If the key exists, an earlier attempt has committed, and its result is returned
instead. ``JoinedSession`` keeps the function's session inside this transaction, and
``WatchedAttempt`` deals with lost processes and connections.
"""

import functools
import inspect
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager, nullcontext
from typing import Any, Final

import anyio
import sniffio
import sqlalchemy as sql
from sqlalchemy.dialects import postgresql
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor._support.lazy_annotations import read_annotations, read_signature, set_annotations
from flowactor._support.timed_queue import sleep
from flowactor.ext import system
from flowactor.ext.lost_attempts import WatchedAttempt
from flowactor.ext.once import Once, OnceCall
from flowactor.ext.sqlalchemy import engines
from flowactor.ext.sqlalchemy.connection_guard import ConnectionGuard
from flowactor.ext.sqlalchemy.engine_source import EngineSource
from flowactor.ext.sqlalchemy.joining import JoinedSession, prepare
from flowactor.ext.sqlalchemy.table_access import TableAccess, connecting_in_time
from flowactor.extending import mark_transactional

_BLOCKED: Final = object()
"""The outcome of a try that has found an earlier attempt in its transaction."""


class Transactions:
    """Wraps functions in a transaction that also writes their row to the table ``steps``."""

    def __init__(self, source: EngineSource, steps: sql.Table, session_factory: Any) -> None:
        if session_factory is not None and not callable(session_factory):
            raise fa.ConfigurationError(
                f"session_factory is {session_factory!r:.80}: pass a sessionmaker or a"
                " scoped_session, not a session"
            )
        self._source: Final = source
        self._session_factory: Final = session_factory
        self.steps: Final = steps
        prepare(session_factory)

    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a step function that calls ``function`` with a session, and commits only once."""
        self._check(function)
        step = self._async_step(function) if _is_async(function) else self._plain_step(function)
        functools.update_wrapper(step, function)
        # Callers do not pass the session, so hide it from the step's signature and type hints.
        signature = read_signature(function)
        session, *parameters = signature.parameters.values()
        step.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
        hints = read_annotations(function)
        set_annotations(step, {key: hint for key, hint in hints.items() if key != session.name})
        mark_transactional(step)
        return step

    def _check(self, function: object) -> None:
        if isinstance(function, fa.Step) or not callable(function):
            raise fa.ConfigurationError(
                f"once got {function!r:.80}: put @db.once directly above the function, and"
                " @fa.step above that"
            )
        name = getattr(function, "__name__", repr(function))
        if self._source.is_async is not None:
            _check_kind(function, name, is_engine_async=self._source.is_async)
        first = next(iter(read_signature(function).parameters.values()), None)
        if first is None or first.kind not in (first.POSITIONAL_ONLY, first.POSITIONAL_OR_KEYWORD):
            raise fa.ConfigurationError(f"{name} needs a first parameter for the session")

    def _plain_step(self, function: Callable[..., Any]) -> Callable[..., Any]:
        def step(*args: Any, **kwargs: Any) -> Any:
            access = self._access_for(function)
            with once.call(args, kwargs) as call, _watched(call, access) as attempt:
                while (result := try_once(access, call, attempt, args, kwargs)) is _BLOCKED:
                    with attempt.asking():
                        access.call(attempt.ask)
                    sleep(attempt.next_pause_seconds())
                return result

        def try_once(
            access: TableAccess, call: OnceCall, attempt: WatchedAttempt, args: Any, kwargs: Any
        ) -> Any:
            with self._connecting(attempt):
                connection = access.engine.connect()
            with connection:
                transaction = _Transaction(connection, self.steps, call, attempt)
                try:
                    if not transaction.begin():
                        return _BLOCKED
                    if (earlier := transaction.claim()) is not None:
                        return call.load(earlier.result)
                    joined = JoinedSession(factory, connection, call.step)
                    # The session is entered second, so it is closed before ``joined`` exits.
                    with joined as session, session:
                        with attempt.running():
                            result = function(session, *args, **kwargs)
                        transaction.commit(joined, result)
                except Exception as error:
                    transaction.fail(error)
                    raise
                finally:
                    transaction.clean_up()
            return result

        factory = self._session_factory or Session
        once = Once(step)
        return step

    def _async_step(self, function: Callable[..., Any]) -> Callable[..., Any]:
        async def step(*args: Any, **kwargs: Any) -> Any:
            _check_asyncio(function.__name__)
            access = self._access_for(function)
            with once.call(args, kwargs) as call, _watched(call, access) as attempt:
                while (result := await try_once(access, call, attempt, args, kwargs)) is _BLOCKED:
                    with attempt.asking():
                        await access.use(attempt.ask)
                    await anyio.sleep(attempt.next_pause_seconds())
                return result

        async def try_once(
            access: TableAccess, call: OnceCall, attempt: WatchedAttempt, args: Any, kwargs: Any
        ) -> Any:
            async with AsyncExitStack() as stack:
                with self._connecting(attempt):
                    connection = await stack.enter_async_context(access.engine.connect())
                transaction = _Transaction(connection.sync_connection, self.steps, call, attempt)
                run = connection.run_sync
                try:
                    if not await run(lambda _: transaction.begin()):
                        return _BLOCKED
                    if (earlier := await run(lambda _: transaction.claim())) is not None:
                        return call.load(earlier.result)
                    joined = JoinedSession(factory, connection, call.step)
                    with joined:
                        async with joined.session as session:
                            with attempt.running():
                                result = await function(session, *args, **kwargs)
                            await run(lambda _: transaction.commit(joined, result))
                except Exception as error:
                    transaction.fail(error)
                    raise
                finally:
                    with anyio.CancelScope(shield=True):
                        await run(lambda _: transaction.clean_up())
            return result

        factory = self._session_factory or _async_session_class()
        once = Once(step)
        return step

    def _access_for(self, function: Callable[..., Any]) -> TableAccess:
        """Find the engine. If a function provides it, its kind shows only now."""
        access = self._source.access()
        name = getattr(function, "__name__", repr(function))
        _check_kind(function, name, is_engine_async=not isinstance(access.engine, sql.Engine))
        return access

    @contextmanager
    def _connecting(self, attempt: WatchedAttempt) -> Iterator[None]:
        """Around taking a connection: the attempt does not count if that fails."""
        try:
            with connecting_in_time() if attempt.has_time_limits else nullcontext():
                yield
        except Exception as error:
            # SQLAlchemy does not wrap all errors that asyncpg raises while it connects.
            is_of_driver = type(error).__module__.startswith("asyncpg.")
            is_unreachable = isinstance(error, sql.exc.DBAPIError | sql.exc.TimeoutError | OSError)
            if is_of_driver or is_unreachable:
                attempt.explain(error, is_lost=True)
            raise


class _Transaction:
    """One try at the transaction of a call. Call ``begin``, then perhaps ``claim`` and ``commit``,
    ``fail`` after an error, and always ``clean_up``.
    """

    def __init__(
        self, connection: sql.Connection, steps: sql.Table, call: OnceCall, attempt: WatchedAttempt
    ) -> None:
        self._connection: Final = connection
        self._steps: Final = steps
        self._call: Final = call
        self._attempt: Final = attempt
        self._is_postgres: Final = connection.dialect.name == "postgresql"
        self._ids: Final = {"workflow_id": call.workflow_id, "run_id": call.run_id}
        self._row: Final = {**self._ids, "key": call.key, "step": call.step, "at": system.now()}
        # It turns autocommit off, and keeps the step's settings from reaching the next user.
        self._connection_guard: Final = ConnectionGuard(connection)
        # Set by ``begin``. They select flowactor's schema, whichever tenant the step selects.
        self._options: dict[str, Any] = {}

    def begin(self) -> bool:
        """Begin the transaction. Returns False if an earlier attempt is still in its own."""
        connection = self._connection
        table = self._steps
        self._attempt.begin(connection.connection.driver_connection)
        sessions = self._connection_guard.begin()
        self._connection_guard.before_return(lambda: self._attempt.release_mark(sessions))
        self._options = engines.home_options(connection.engine, table, connection)
        home = self._options["schema_translate_map"].get(table.schema, table.schema)
        return self._attempt.take_mark(sessions, home or "")

    def claim(self) -> sql.Row[Any] | None:
        """Insert the step's row, or return the row that already exists."""
        connection = self._connection
        table = self._steps
        call = self._call
        is_ours = table.c.key == call.key
        try:
            # This must precede the function: the key's lock admits only one attempt at a time.
            self._execute(table.insert().values(self._row))
        except sql.exc.IntegrityError:
            connection.rollback()
            earlier = self._execute(sql.select(table).where(is_ours)).one()
            # A fork with another id takes over the row, so that pruning sees it is still needed.
            if earlier.workflow_id != call.workflow_id:
                self._execute(table.update().where(is_ours).values(self._ids))
                connection.commit()
            return earlier
        self._connection_guard.watch()
        self._attempt.stop_expecting()  # the application's session factory follows
        return None

    def commit(self, joined: JoinedSession, result: object) -> None:
        """Commit the session's writes together with the result, and call its listeners."""
        data = self._call.dump(result)
        is_committed = False
        # The session's flush calls listeners of the application between its statements.
        attempt = self._attempt
        sql.event.listen(
            self._connection, "before_cursor_execute", lambda *_: attempt.expect_answer()
        )
        sql.event.listen(
            self._connection, "after_cursor_execute", lambda *_: attempt.stop_expecting()
        )

        def store_and_commit() -> None:
            nonlocal is_committed
            if not self._store(data):
                raise fa.NonRetryableError(
                    f"step {self._call.step} has rolled back its connection, so nothing is"
                    " committed. Call session.rollback() instead"
                )
            self._connection_guard.prepare_commit()
            attempt.expect_answer()
            self._connection.commit()
            attempt.note_commit()
            is_committed = True

        try:
            joined.commit(store_and_commit)
        except Exception as error:
            if is_committed:
                # The writes are committed, and an ``after_commit`` listener has raised.
                raise self._call.callback_error(error) from error
            raise

    def fail(self, error: Exception) -> None:
        """Tell the attempt about an error of the database."""
        dialect = self._connection.dialect
        if isinstance(error, dialect.loaded_dbapi.Error):  # from a call that bypasses SQLAlchemy
            is_lost = self._connection.invalidated or dialect.is_disconnect(
                error, self._connection.connection.dbapi_connection, None
            )
            self._attempt.explain(error, is_lost=is_lost)
        elif isinstance(error, sql.exc.SQLAlchemyError):
            is_lost = self._connection.invalidated
            if is_lost or isinstance(error, sql.exc.DBAPIError):
                self._attempt.explain(error, is_lost=is_lost)

    def clean_up(self) -> None:
        """Roll back whatever is left, and restore the connection's settings."""
        self._attempt.limit_cleanup()
        self._connection_guard.end()

    def _store(self, result: bytes) -> bool:
        """Write the result to the row from ``claim``. Returns False if that row is gone."""
        table = self._steps
        is_claim = table.c.result.is_(None)
        if not self._is_postgres:
            update = table.update().where(table.c.key == self._call.key, is_claim)
            return self._execute(update.values(result=result)).rowcount == 1
        # An update would read the table, which makes concurrent steps conflict at SERIALIZABLE. If
        # the claim was rolled back, this inserts a row without a result, and returns False.
        upsert = postgresql.insert(table).values(self._row)
        upsert = upsert.on_conflict_do_update(
            index_elements=[table.c.key], set_={"result": result}, where=is_claim
        )
        return bool(self._execute(upsert.returning(table.c.result.is_not(None))).scalar())

    def _execute(self, statement: sql.Executable) -> sql.CursorResult[Any]:
        return self._connection.execute(statement, execution_options=self._options)


def _watched(call: OnceCall, access: TableAccess) -> WatchedAttempt:
    # Engines with equal URLs can reach different servers, for example through ``creator=``.
    database = (access.engine.url, id(access.engine))
    return WatchedAttempt(call, database, access.call_on_new_connection)


def _is_async(function: Callable[..., Any]) -> bool:
    return inspect.iscoroutinefunction(inspect.unwrap(function))


def _check_kind(function: Callable[..., Any], name: str, *, is_engine_async: bool) -> None:
    if _is_async(function) != is_engine_async:
        raise fa.ConfigurationError(
            f"{name} must be {'an async' if is_engine_async else 'a plain'} function, because its"
            f" Database has {'an async' if is_engine_async else 'a sync'} engine"
        )


def _async_session_class() -> type:
    from sqlalchemy.ext.asyncio import AsyncSession

    return AsyncSession


def _check_asyncio(name: str) -> None:
    if sniffio.current_async_library() != "asyncio":
        raise fa.NonRetryableError(
            f"{name} uses an async engine, which needs asyncio: pass loop='asyncio' to fa.App or"
            " to fa.step"
        )
