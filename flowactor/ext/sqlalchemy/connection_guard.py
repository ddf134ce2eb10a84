"""Borrows a connection from the application's pool, and returns it as it was.

A transactional step needs a real transaction, even if the pool uses autocommit. The step may also
change session settings, as with ``SET search_path``, which must not affect the connection's next
user. Call ``begin``, ``watch``, ``prepare_commit`` and ``end``, in that order. ``end`` is also
needed after an error.
"""

from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Any, Final

import sqlalchemy as sql

from flowactor.ext import databases
from flowactor.ext.server_sessions import Sessions
from flowactor.ext.sqlalchemy.engines import name_of


class ConnectionGuard:
    """Turns off autocommit for a while, and keeps a step's settings from reaching the next user."""

    def __init__(self, connection: sql.Connection) -> None:
        self._connection: Final = connection
        # None unless ``begin`` has turned autocommit off.
        self._restore_autocommit: Callable[[], None] | None = None
        self._settings: Final = databases.SessionSettings(self._query)
        # True on PostgreSQL from ``watch`` until ``prepare_commit`` has undone the step's settings.
        self._must_compare = False
        # Closing this restores SQLite's ``synchronous`` setting.
        self._syncing: Final = ExitStack()
        self._undo: Callable[[], None] = lambda: None

    def begin(self) -> Sessions:
        """Prepare the connection for a transaction whose commit must be durable. Return the
        server's sessions, as seen through it.
        """
        connection = self._connection
        if connection.dialect.name == "sqlite":
            driver = connection.connection.dbapi_connection
            self._syncing.enter_context(databases.syncing_sqlite(driver))
        self._leave_autocommit()
        name = name_of(connection.engine)
        server = databases.check_server(connection.dialect.name, name, self._query)
        return Sessions(server, self._query)

    def before_return(self, undo: Callable[[], None]) -> None:
        """Let ``end`` call ``undo`` after the transaction, to restore the session."""
        self._undo = undo

    def _leave_autocommit(self) -> None:
        """Turn off autocommit, wherever it was turned on. This bypasses SQLAlchemy's execution
        options, because they would reset the connection to the engine's mode, not the driver's.
        """
        dialect = self._connection.dialect
        pooled = self._connection.connection
        driver: Any = pooled.dbapi_connection
        sqlite: Any = getattr(pooled.driver_connection, "_conn", driver)  # inside aiosqlite
        if dialect.name == "sqlite" and getattr(sqlite, "autocommit", None) is True:
            sqlite.autocommit = False  # since Python 3.12; SQLAlchemy does not know this mode
            self._restore_autocommit = lambda: setattr(sqlite, "autocommit", True)
            return
        with suppress(NotImplementedError):  # a dialect of a third party may be unable to tell
            if dialect.detect_autocommit_setting(driver):
                level = dialect.get_isolation_level(driver)
                self._restore_autocommit = lambda: dialect.set_isolation_level(driver, "AUTOCOMMIT")
                dialect.set_isolation_level(driver, level)

    def watch(self) -> None:
        """Start tracking changes to session settings. Call this before the step's function runs."""
        if self._connection.dialect.name == "postgresql":
            self._settings.remember()
            self._must_compare = True
        if self._connection.dialect.name != "sqlite":
            sql.event.listen(self._connection, "before_cursor_execute", self._notice)

    def prepare_commit(self) -> None:
        """Undo changes to PostgreSQL's settings. Call this just before the transaction commits."""
        if self._must_compare:
            self._settings.undo()
            self._must_compare = False

    def end(self) -> None:
        """Roll back, and restore the connection. If that is not possible, discard it."""
        connection = self._connection
        is_restored = False
        if connection.invalidated or connection.closed:
            self._syncing.close()
            return
        try:
            with suppress(sql.exc.SQLAlchemyError, connection.dialect.loaded_dbapi.Error):
                connection.rollback()
                is_changed = self._settings.is_changed
                if self._must_compare and not is_changed:  # the step may have sent a COMMIT
                    is_changed = self._settings.have_changed()
                self._undo()
                connection.rollback()
                if self._restore_autocommit is not None:
                    self._restore_autocommit()
                is_restored = not is_changed
        finally:
            self._syncing.close()
            if not is_restored:
                connection.invalidate()

    def _query(self, statement: str) -> Sequence[Sequence[Any]]:
        result = self._connection.exec_driver_sql(statement)
        return result.all() if result.returns_rows else []

    def _notice(self, _connection: object, _cursor: object, statement: str, *rest: object) -> None:
        """Listen to ``before_cursor_execute``, and note the settings that a statement changes."""
        parameters = rest[0]
        self._settings.notice(statement, parameters)
