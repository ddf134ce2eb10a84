"""Provides the engine of a ``Database``, which an application factory may create only later."""

from collections.abc import Mapping
from typing import Any, Final

import sqlalchemy as sql

import flowactor as fa
from flowactor.ext import databases, outbox
from flowactor.ext.sqlalchemy import engines
from flowactor.ext.sqlalchemy.table_access import TableAccess


class EngineSource:
    """An engine, or a function that returns one.

    The function is called for each use, because tests give each of their applications a new engine.

    Attributes:
        is_async: the kind of engine, or None if only the function can tell.
    """

    def __init__(self, given: Any, definitions: Mapping[outbox.Table, sql.Table]) -> None:
        self._given: Final = given
        self._definitions: Final = definitions
        self._latest: TableAccess | None = None
        self.is_async: Final = not isinstance(given, sql.Engine) if _is_engine(given) else None
        if self.is_async is not None:
            self.access()

    @property
    def latest(self) -> TableAccess | None:
        """The latest result of ``access``, if there is one. This never calls the function."""
        return self._latest

    def access(self) -> TableAccess:
        """Return the access to flowactor's tables through the present engine.

        Raises:
            ConfigurationError: the function returns no engine, or a new one each time.
        """
        engine = self._given if self.is_async is not None else self._given()
        latest = self._latest
        if latest is None or latest.engine is not engine:
            if self.is_async is None:
                self._check_result(engine)
            sync_engine = getattr(engine, "sync_engine", engine)
            databases.warn_if_untested(sync_engine.dialect.name, engines.name_of(sync_engine))
            latest = self._latest = TableAccess(engine, self._definitions)
        return latest

    def _check_result(self, engine: object) -> None:
        name = getattr(self._given, "__qualname__", "the function")
        if not _is_engine(engine):
            raise fa.ConfigurationError(
                f"the Database gets its engine from {name}, which has returned a"
                f" {type(engine).__name__}: it must return an engine, also in the process of a node"
            )
        if self._given() is not engine:
            raise fa.ConfigurationError(
                f"the Database gets its engine from {name}, which creates a new engine and pool"
                " with each call: decorate it with @functools.cache"
            )


def check_engine(given: object) -> None:
    """Raise ``ConfigurationError`` unless this is an engine, or may be a function for one."""
    makes_sessions = hasattr(given, "kw") or hasattr(given, "session_factory")
    if not _is_engine(given) and (makes_sessions or not callable(given)):
        raise fa.ConfigurationError(
            "Database needs the result of create_engine or create_async_engine, a function that"
            f" returns it, or the object of Flask-SQLAlchemy, not a {type(given).__name__}"
        )


def _is_engine(given: object) -> bool:
    is_async = isinstance(getattr(given, "sync_engine", None), sql.Engine)
    return isinstance(given, sql.Engine) or (is_async and hasattr(given, "connect"))
