"""The transactions of ``Database.once``."""

import functools
import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import sniffio
import sqlalchemy as sql
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.once import Once, OnceCall
from flowactor.lazy_annotations import read_annotations, read_signature, set_annotations

if TYPE_CHECKING:  # importing this needs greenlet
    from sqlalchemy.ext.asyncio import AsyncEngine

_IN_SAVEPOINT: Final[dict[str, Any]] = {"join_transaction_mode": "create_savepoint", "binds": {}}
"""With these options, ``session.commit()`` only releases a savepoint."""


class Transactions:
    """Wraps functions in a transaction that also writes their row to the table ``steps``."""

    def __init__(
        self, engine: "sql.Engine | AsyncEngine", steps: sql.Table, session_factory: Any
    ) -> None:
        self._is_async: Final = not isinstance(engine, sql.Engine)
        self._engine: Final[Any] = engine
        self._new_session: Final[Any] = session_factory or _session_class(self._is_async)
        self.steps: Final = steps

    def wrap(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """See ``Database.once``."""
        self._check(function)
        step = self._async_step(function) if self._is_async else self._plain_step(function)
        functools.update_wrapper(step, function)
        signature = read_signature(function)
        session, *parameters = signature.parameters.values()
        step.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
        hints = read_annotations(function)
        set_annotations(step, {key: hint for key, hint in hints.items() if key != session.name})
        return step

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
