"""Makes a session of the application work inside the transaction of a ``once`` step.

Such a step must commit its writes together with its result, or a retry would repeat them. So a
``session.commit()`` in the step's function only releases a savepoint. After the function has
returned, ``JoinedSession.commit`` commits the session once more, and ``_commit_if_due`` then
commits the connection.

A session can choose its connections in many ways. It is offered the step's connection wherever that
is equivalent to its choice. Every other connection on which it then really begins a transaction is
allowed only to read.

``after_commit`` is held back until the real commit, for which an attribute of ``session.dispatch``
has to be replaced.
"""

import inspect
import re
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import ContextVar
from typing import Any, Final, NoReturn

import sqlalchemy as sql
from sqlalchemy.orm import Session, sessionmaker

import flowactor as fa
from flowactor.ext.sqlalchemy import dropped_rows, engines
from flowactor.ext.sqlalchemy.sessions import is_scoped

_IN_SAVEPOINT: Final = "create_savepoint"
"""In this mode, ``session.commit()`` only releases a savepoint."""
# Matches the statements that do not write, after any leading comments and parentheses.
_READ: Final = re.compile(
    r"(\s|\(|/\*.*?\*/|--[^\n]*\n)*+(SELECT|SHOW|SET|SAVEPOINT|RELEASE|ROLLBACK"
    r"|WITH(?!.*\b(INSERT|(?<!FOR )UPDATE|DELETE|MERGE)\b))\b",
    re.IGNORECASE | re.DOTALL,
)
_SCOPED: Final[ContextVar["JoinedSession | None"]] = ContextVar("scoped", default=None)
"""The running step's session, if it stands in for a ``scoped_session``."""


class JoinedSession:
    """A context manager that creates the session. Close the session before leaving it.

    Args:
        factory: the ``session_factory`` of the ``Database``.
        connection: the step's connection, sync or async, with its transaction open.
        step: the name of the step, for error messages.
    """

    def __init__(self, factory: Any, connection: Any, step: str) -> None:
        self._factory: Final = factory
        self._bind: Final = connection
        self._connection: Final[sql.Connection] = getattr(connection, "sync_connection", connection)
        self._schemas = _schemas_of(self._connection)
        self._step: Final = step
        # Reverts every listener and replaced attribute when the block ends.
        self._undo: Final = ExitStack()
        # The latest error from ``_refuse``. It prevents the commit even if the step has caught it.
        self._refusal: fa.NonRetryableError | None = None
        # The next three are set in this order: when the step's function has returned, just before
        # the connection commits, and after it has committed.
        self._real_commit: Callable[[], None] | None = None
        self._may_commit = False
        self._is_committed = False
        self.session: Any = None

    def __enter__(self) -> Any:
        try:
            self._listen(self._connection, "commit", self._check_commit)
            self.session = self._create()
            self._join(self._sync_session)
            if is_scoped(self._factory):
                self._stand_in(self._factory)
        except BaseException:
            self._undo.close()
            raise
        return self.session

    def __exit__(self, *_: object) -> None:
        self._undo.close()

    def commit(self, real_commit: Callable[[], None]) -> None:
        """Commit the session. ``real_commit`` is called just before its ``after_commit`` listeners.

        Raises:
            NonRetryableError: something was refused earlier, and the function has caught the error.
        """
        self._real_commit = real_commit
        self._sync_session.commit()
        if not self._is_committed:  # a subclass has replaced commit, perhaps with flush
            Session.commit(self._sync_session)

    @property
    def _sync_session(self) -> Any:
        return getattr(self.session, "sync_session", self.session)

    def _create(self) -> Any:
        """A ``sessionmaker`` keeps its binds, so that they can be checked. Any other factory gets
        the connection, because it may use the session at once, for example to select a tenant.
        """
        factory = self._factory.session_factory if is_scoped(self._factory) else self._factory
        # Both ``sessionmaker`` and ``async_sessionmaker`` have ``kw``.
        if hasattr(factory, "kw") or not inspect.signature(factory).parameters:
            return factory()
        return factory(bind=self._bind, join_transaction_mode=_IN_SAVEPOINT)

    def _join(self, session: Any) -> None:
        """Check the new sync session, and take control of its connections and its commits."""
        is_async = self._bind is not self._connection
        is_session_async = session is not self.session
        if not isinstance(session, Session) or is_session_async != is_async:
            self._refuse(
                f"got {self.session!r:.80} from the session_factory, but its engine needs"
                f" {'an AsyncSession' if is_async else 'a Session'}"
            )
        if session.in_transaction() and not self._connection.in_nested_transaction():
            self._refuse(
                "got a session from the session_factory that is already in another transaction."
                " The factory must create a new session, and pass its keyword arguments on to it"
            )
        dropped_rows.exempt(session)
        choose = session.get_bind
        self._replace(session, "get_bind", lambda *args, **kw: self._route(choose(*args, **kw)))
        self._replace(session, "bind", session.bind or self._connection)
        self._replace(session, "join_transaction_mode", _IN_SAVEPOINT)
        self._listen(session, "after_begin", self._check_connection)
        listeners = session.dispatch.after_commit.for_modify(session.dispatch)
        self._replace(session.dispatch, "after_commit", _Gate(listeners, self._commit_if_due))

    def _stand_in(self, scoped: Any) -> None:
        """Code that uses the ``scoped_session`` itself, as in Flask, gets the step's session."""
        registry = scoped.registry
        if registry.has():
            self._undo.callback(registry.set, registry())
        else:
            self._undo.callback(registry.clear)
        registry.set(self.session)
        self._undo.callback(_SCOPED.reset, _SCOPED.set(self))

    def _route(self, bind: sql.Engine | sql.Connection) -> sql.Engine | sql.Connection:
        """Replace the session's choice with the step's connection, if that changes nothing else."""
        ours = self._connection
        if bind is ours or not engines.is_interchangeable(ours.engine, bind.engine):
            return bind
        schemas = _schemas_of(bind) or _schemas_of(ours.engine)
        if schemas != self._schemas:
            self._schemas = schemas
            ours.execution_options(schema_translate_map=schemas)
        return ours

    def _check_connection(self, _session: object, _: object, connection: sql.Connection) -> None:
        """When a session begins a transaction on any other connection, allow it only to read."""
        if connection is self._connection:
            return

        def check(_connection: object, _cursor: object, statement: str, *_: object) -> None:
            if not _READ.match(statement):
                self._refuse(
                    f"tried to write to {engines.name_of(connection.engine)} outside its"
                    " transaction, where a retry would write again. Only the step's own session and"
                    f" its connection to {engines.name_of(self._connection.engine)} are covered. To"
                    " write to another database, use a step with a Database of its own. The"
                    f" statement was: {statement:.100}"
                )

        if connection.dialect.name == "postgresql" and not connection.in_nested_transaction():
            connection.exec_driver_sql("SET TRANSACTION READ ONLY")  # a SELECT can write too
        self._listen(connection, "before_cursor_execute", check)

    def _check_commit(self, connection: sql.Connection) -> None:
        """Called before the connection commits. Refuse every commit except the final one."""
        if not self._may_commit:
            connection.dialect.do_rollback(connection.connection)  # SQLAlchemy would not
            self._refuse(
                "tried to commit its connection before it had finished, so it was rolled back."
                " Call session.commit() instead, or leave the commit to once"
            )

    def _commit_if_due(self) -> bool:
        """Called whenever the session commits. Returns True if its listeners should be told."""
        if self._real_commit is None or self._sync_session.in_nested_transaction():
            return False
        if not self._is_committed:
            if self._refusal is not None:
                raise self._refusal
            self._may_commit = True
            self._real_commit()
            self._is_committed = True
        return True

    def _refuse(self, complaint: str) -> NoReturn:
        self._refusal = fa.NonRetryableError(f"step {self._step} {complaint}")
        raise self._refusal

    def _listen(self, target: object, name: str, listener: Callable[..., None]) -> None:
        sql.event.listen(target, name, listener)
        self._undo.callback(sql.event.remove, target, name, listener)

    def _replace(self, target: object, name: str, value: object) -> None:
        self._undo.callback(setattr, target, name, getattr(target, name))
        setattr(target, name, value)


def prepare(factory: Any) -> None:
    """Call this once for each ``session_factory``."""
    if is_scoped(factory) and isinstance(factory.session_factory, sessionmaker):
        sql.event.listen(factory.session_factory, "after_begin", _check_scope)


def _check_scope(session: Session, transaction: object, connection: sql.Connection) -> None:
    """In a new scope, such as another app context, a ``scoped_session`` creates another session."""
    if (joined := _SCOPED.get()) is not None and session is not joined.session:
        joined._check_connection(session, transaction, connection)  # noqa: SLF001


def _schemas_of(bind: sql.Engine | sql.Connection) -> Any:
    return bind.get_execution_options().get("schema_translate_map")


class _Gate:
    """Stands in for the listeners of an event, and calls them only if ``is_open`` returns True.

    SQLAlchemy has no public way to hold back an event.
    """

    def __init__(self, listeners: Any, is_open: Callable[[], bool]) -> None:
        self._listeners: Final = listeners
        self._is_open: Final = is_open

    def __call__(self, session: Session) -> None:
        if self._is_open():
            self._listeners(session)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._listeners, name)
