"""Logs the starts and messages that are lost because nobody ended their transaction.

With other job queues, a view commits first and enqueues afterwards. SQLAlchemy then silently begins
another transaction, and rolls it back when the session is closed. An explicit rollback is the
caller's decision, so it is not reported.

A connection's events show that rows were rolled back, but not why. That shows a moment later: a
session calls ``after_rollback`` only for an explicit rollback, and a pool is told if a connection
was closed in the middle of a transaction.

**Why not commit for the caller.** The transaction may contain other changes that must not stay.
"""

import logging
import weakref
from contextlib import suppress
from typing import Any, Final

import sqlalchemy as sql
from sqlalchemy.orm import Session, SessionTransaction

_LOGGER: Final = logging.getLogger("flowactor")
_KEY: Final = "flowactor_uncommitted"
"""In the ``info`` of a session or a pooled connection: the ``_Uncommitted`` objects in use."""
_IS_MANAGED: Final = "flowactor_is_managed"
_NAMED_ROWS_MAX: Final = 5


class _Uncommitted:
    """The outbox rows in the transaction of one connection. It does not keep that alive."""

    def __init__(self, connection: sql.Connection) -> None:
        # The descriptions of the rows, with a further list for each open savepoint.
        self._levels: list[list[str]] = [[]]
        self._rolled_back: list[str] = []
        for name, listener in (
            ("commit", self._commit),
            ("commit_twophase", self._commit),
            ("rollback", self._roll_back),
            ("rollback_twophase", self._roll_back),
            ("savepoint", self._enter_savepoint),
            ("release_savepoint", self._release_savepoint),
            ("rollback_savepoint", self._roll_back_savepoint),
        ):
            sql.event.listen(connection, name, listener)
        self.has_session = False
        # A session may never be closed, as at the end of a script.
        weakref.finalize(connection, self._abandon)

    def add(self, description: str) -> None:
        self._levels[-1].append(description)

    def excuse(self) -> None:
        """The latest rollback was explicit."""
        self._rolled_back = []

    def report(self) -> None:
        """The latest rollback was the result of a ``close``."""
        _report(self._rolled_back)
        self._rolled_back = []

    def _commit(self, *_: object) -> None:
        self._levels = [[]]
        self.excuse()

    def _roll_back(self, *_: object) -> None:
        if not self.has_session:
            self.excuse()  # the connection was still in use after any earlier rollback
        self._rolled_back += [row for level in self._levels for row in level]
        self._levels = [[]]

    def _enter_savepoint(self, *_: object) -> None:
        self._levels.append([])

    def _release_savepoint(self, *_: object) -> None:
        rows = self._leave_savepoint()
        self._levels[-1] += rows

    def _roll_back_savepoint(self, *_: object) -> None:
        self._rolled_back += self._leave_savepoint()

    def _leave_savepoint(self) -> list[str]:
        rows = self._levels.pop()
        self._levels = self._levels or [[]]  # the savepoint was older than the first row
        return rows

    def _abandon(self) -> None:
        _report([row for level in self._levels for row in level])


_BY_CONNECTION: Final[weakref.WeakKeyDictionary[sql.Connection, _Uncommitted]] = (
    weakref.WeakKeyDictionary()
)


def watch(target: object, connection: sql.Connection, description: str) -> None:
    """Call this after inserting a row.

    Args:
        target: the caller's sync session, or the connection itself.
        connection: has inserted the row.
        description: names the row in the log.
    """
    is_managed = isinstance(target, Session) and target.info.get(_IS_MANAGED)
    if is_managed or _is_autocommit(connection):
        return
    if (rows := _BY_CONNECTION.get(connection)) is None:
        rows = _BY_CONNECTION[connection] = _Uncommitted(connection)
    rows.add(description)
    connection.info.setdefault(_KEY, set()).add(rows)
    if isinstance(target, Session):
        rows.has_session = True
        target.info.setdefault(_KEY, set()).add(rows)


def exempt(session: Session) -> None:
    """Do not watch the session of a ``once`` step, which either commits or fails."""
    session.info[_IS_MANAGED] = True


def _is_autocommit(connection: sql.Connection) -> bool:
    pooled = connection.connection
    driver: Any = pooled.driver_connection
    if connection.dialect.name == "sqlite":  # a listener may send BEGIN in place of the driver
        return not driver.in_transaction
    with suppress(NotImplementedError):  # a dialect of a third party may be unable to tell
        dbapi_connection: Any = pooled.dbapi_connection
        return connection.dialect.detect_autocommit_setting(dbapi_connection)
    return False


@sql.event.listens_for(Session, "after_rollback")
def _after_explicit_rollback(session: Session) -> None:
    for rows in session.info.get(_KEY, ()):
        rows.excuse()


@sql.event.listens_for(Session, "after_transaction_end")
def _after_session_transaction(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        for rows in session.info.pop(_KEY, ()):
            rows.has_session = False
            rows.report()


@sql.event.listens_for(sql.Pool, "reset")
def _after_connection(_driver: object, record: Any, state: Any) -> None:
    for rows in record.info.pop(_KEY, ()) if record else ():
        if state.transaction_was_reset:
            rows.report()


def _report(rows: list[str]) -> None:
    if not rows:
        return
    named = ", ".join(rows[:_NAMED_ROWS_MAX])
    if len(rows) > _NAMED_ROWS_MAX:
        named += f" and {len(rows) - _NAMED_ROWS_MAX} more"
    _LOGGER.warning(
        "dropped %s, because the session or connection ended without a commit. Enqueue, start or"
        " send before you call commit(). If you meant to discard the work, call rollback()",
        named,
    )
