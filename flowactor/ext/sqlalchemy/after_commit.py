"""Calls a function once a session has committed, for tests that run their tasks at once.

A call belongs to the savepoints that were open when it was added, and is dropped if one of them is
rolled back. The event ``after_commit`` also follows a savepoint, and its listeners cannot use the
session. So the calls are made at the end of the outermost transaction.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final

import sqlalchemy as sql
from sqlalchemy.orm import Session, SessionTransaction

import flowactor as fa
from flowactor.ext.sqlalchemy.sessions import is_scoped

_KEY: Final = "flowactor_after_commit"


class _Calls:
    """The calls that wait for the commit of one session."""

    def __init__(self, session: Session) -> None:
        self.waiting: list[tuple[SessionTransaction, Callable[[], object]]] = []
        self._is_committing = False
        sql.event.listen(session, "before_commit", self._before_commit)
        sql.event.listen(session, "after_rollback", self._after_rollback)
        sql.event.listen(session, "after_soft_rollback", self._drop)
        sql.event.listen(session, "after_transaction_end", self._end)

    def _before_commit(self, session: Session) -> None:
        self._is_committing = not session.in_nested_transaction()

    def _after_rollback(self, _: Session) -> None:
        self._is_committing = False

    def _drop(self, _: Session, rolled_back: SessionTransaction) -> None:
        self.waiting = [each for each in self.waiting if not _is_within(each[0], rolled_back)]

    def _end(self, _: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is None:
            due = self.waiting if self._is_committing else []
            self.waiting, self._is_committing = [], False
            for _transaction, call in due:
                call()


def _is_within(inner: SessionTransaction | None, outer: SessionTransaction) -> bool:
    return inner is not None and (inner is outer or _is_within(inner.parent, outer))


def call_after_commit(
    given: Any, function: Callable[[], None], async_function: Callable[[], Awaitable[None]]
) -> None:
    """Call ``function`` after the session's commit, or ``async_function`` if the session is async.

    Raises:
        InvalidInput: ``given`` is not a session.
    """
    if is_scoped(given):
        given = given()
    session = getattr(given, "sync_session", given)
    if not isinstance(session, Session):
        raise fa.InvalidInput(
            f"without a node, a test must pass a session, not {given!r:.80}. To test a task with a"
            " connection, use the fixture flowactor_client"
        )
    if _KEY not in session.info:
        session.info[_KEY] = _Calls(session)
    transaction = session.get_nested_transaction() or session.get_transaction() or session.begin()
    call = function if session is given else lambda: sql.util.await_only(async_function())
    session.info[_KEY].waiting.append((transaction, call))
