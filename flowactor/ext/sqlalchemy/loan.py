"""Borrows a connection from the application's pool, and returns it as it was."""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import sqlalchemy as sql

_SETTINGS: Final = "SELECT current_setting('search_path'), current_user"
"""The usual ways to select a tenant in PostgreSQL. A stored function may change them too."""
_LASTING_SETTING: Final = re.compile(
    r"(^|;|\*/)\s*(SET\s+(?!\s|LOCAL\b|TRANSACTION\b|CONSTRAINTS\b)|RESET\s|USE\s)"
    r"|\bset_config\s*\((?![^()]*,\s*true\s*\))",
    re.IGNORECASE,
)
"""A statement whose effect may outlast the transaction. PostgreSQL cannot list custom settings, so
they cannot be compared or restored. A false alarm only costs a new connection."""


class Loan:
    """Turns off autocommit for a while, and keeps a step's settings from reaching the next user."""

    def __init__(self, connection: sql.Connection) -> None:
        self._connection: Final = connection
        self._restore_autocommit: Callable[[], None] | None = None
        self._settings: object = None
        self._is_changed = False

    def begin(self) -> None:
        """Turn off autocommit, wherever it was turned on. This bypasses SQLAlchemy's execution
        options, because they would reset the connection to the engine's mode, not the driver's.
        """
        dialect, pooled = self._connection.dialect, self._connection.connection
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
        """Call this before the step's function runs."""
        if self._connection.dialect.name == "postgresql":
            self._settings = self._read_settings()
        if self._connection.dialect.name != "sqlite":
            sql.event.listen(self._connection, "before_cursor_execute", self._notice)

    def end(self) -> None:
        """Roll back, and restore the connection. If that is not possible, discard it."""
        connection, is_restored = self._connection, False
        if connection.invalidated or connection.closed:
            return
        try:
            with suppress(sql.exc.SQLAlchemyError, connection.dialect.loaded_dbapi.Error):
                connection.rollback()
                if self._settings is not None and not self._is_changed:
                    self._is_changed = self._read_settings() != self._settings
                    connection.rollback()
                if self._restore_autocommit is not None:
                    self._restore_autocommit()
                is_restored = not self._is_changed
        finally:
            if not is_restored:
                connection.invalidate()

    def _read_settings(self) -> object:
        return self._connection.exec_driver_sql(_SETTINGS).one()

    def _notice(self, _connection: object, _cursor: object, statement: str, *_: object) -> None:
        self._is_changed = self._is_changed or bool(_LASTING_SETTING.search(statement))
