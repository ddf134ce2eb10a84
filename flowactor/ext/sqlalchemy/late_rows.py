"""Makes a session's ``close`` raise an error if it drops work that came after the last commit.

Rows of the outbox are *late* if their session has committed before, and their own transaction has
no other changes and is neither committed nor rolled back. That is how the habit of other job queues
looks: ``session.commit()``, followed by ``enqueue``. Any other ``close`` is the usual way to give
up a transaction, so ``dropped_rows`` only logs it.

**Why not raise the error in** ``enqueue``. Another commit may still follow, as in a loop.

**Why not commit late rows.** A view that enqueues first, and fails before its first write, leaves
the same transaction behind. Its task must not run.

SQLAlchemy has no event after a session has been closed, so the session's ``close`` is replaced.
"""

import inspect
import sys
from collections.abc import Awaitable
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

import sqlalchemy as sql
from attrs import Factory, define
from sqlalchemy.orm import Session, SessionTransaction

import flowactor as fa
from flowactor.ext.sqlalchemy.statements import may_write

OWN_WRITE: Final = "flowactor_own_write"
"""The execution option of a statement that inserts a row of the outbox."""
_KEY: Final = "flowactor_since_commit"
"""In the ``info`` of a session that has committed: its ``_SinceCommit``."""


@define(eq=False)
class _SinceCommit:
    """What is known about the present transaction of a session that has committed before.

    Attributes:
        connections: those whose statements are being watched.
        undo: removes the listeners and restores ``close`` when the transaction ends.
        has_written: the transaction has changes besides the rows of the outbox.
        handled_id: the id of the exception that the caller was handling when it last added a row.
        late: names the late rows, from the end of their transaction until ``close`` returns.
    """

    connections: set[sql.Connection] = Factory(set)
    undo: ExitStack = Factory(ExitStack)
    has_written: bool = False
    handled_id: int = id(None)
    late: str = ""

    def notice(self, _connection: object, _cursor: object, statement: str, *rest: Any) -> None:
        """Listen to ``before_cursor_execute``."""
        context = rest[1]
        is_own = context is not None and context.execution_options.get(OWN_WRITE)
        if not (self.has_written or is_own):
            self.has_written = may_write(statement)


def guard(session: Session, handled: BaseException | None) -> None:
    """Call this after inserting a row. ``handled`` is the caller's ``sys.exception()``."""
    if (state := session.info.get(_KEY)) is None:
        return
    state.handled_id = id(handled)
    if "close" not in vars(outer := _outermost(session)):
        outer.close = partial(_close, outer, state)
        state.undo.callback(vars(outer).pop, "close", None)


def end_transaction(session: Session, dropped: str) -> None:
    """Call this when the outermost transaction has ended. ``dropped`` names its lost rows."""
    if (state := session.info.get(_KEY)) is None:
        return
    state.late = "" if state.has_written else dropped
    state.has_written = False
    state.undo.close()


@sql.event.listens_for(Session, "after_commit")
def _after_commit(session: Session) -> None:
    if _KEY not in session.info and not session.in_nested_transaction():
        session.info[_KEY] = _SinceCommit()


@sql.event.listens_for(Session, "after_begin")
def _after_begin(session: Session, _: SessionTransaction, connection: sql.Connection) -> None:
    state = session.info.get(_KEY)
    if state is not None and connection not in state.connections:
        state.connections.add(connection)
        state.undo.callback(state.connections.discard, connection)
        sql.event.listen(connection, "before_cursor_execute", state.notice)
        state.undo.callback(sql.event.remove, connection, "before_cursor_execute", state.notice)


def _outermost(session: Session) -> Any:
    """The async session around this one, if there is one. Only its ``close`` is called where the
    program's exceptions are visible.
    """
    extension = sys.modules.get("sqlalchemy.ext.asyncio")
    return (extension and extension.async_session(session)) or session


def _close(outer: Any, state: _SinceCommit) -> Awaitable[None] | None:
    """Stands in for ``close`` of a sync or an async session."""
    session: Session = getattr(outer, "sync_session", outer)
    has_failed = sys.exception() is not None and id(sys.exception()) != state.handled_id
    is_given_up = has_failed or bool(session.new or session.dirty or session.deleted)
    state.late = ""

    def check() -> None:
        session.info.pop(_KEY, None)  # a ``scoped_session`` may lend it to the next request
        if state.late and not is_given_up:
            raise fa.InvalidInput(
                f"dropped {state.late}, which came after the session's last commit. Enqueue, start"
                " or send before you call commit(), or commit again. If you meant to discard the"
                " work, call rollback()"
            )

    async def check_after(closing: Awaitable[None]) -> None:
        await closing
        check()

    if inspect.isawaitable(closing := type(outer).close(outer)):
        return check_after(closing)
    check()
    return None
