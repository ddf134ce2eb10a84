"""Keeps a crash from damaging what a step shares with its test: connections and sessions.

SQLAlchemy closes a connection after a ``BaseException``, which would lose a database in memory, and
a session may roll back the whole transaction of the test. Neither is needed, because the driver's
observer rolls back what the step did.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from flowactor.testing.crashes.effects import ON_BEGIN, Attempt, Crash, current_attempt
from flowactor.testing.crashes.observers import sql
from flowactor.testing.crashes.patching import replace, when_imported


def _keep_connection(context: Any) -> None:
    if isinstance(context.original_exception, Crash):
        context.is_disconnect = False


def _committing(commit: Callable[..., None]) -> Callable[..., None]:
    def committed(transaction: Any, *args: Any, **kwargs: Any) -> None:
        if (attempt := current_attempt()) is None or transaction.parent is not None:
            return commit(transaction, *args, **kwargs)
        attempt.check()
        commit(transaction, *args, **kwargs)
        return sql.commit_in_test(attempt)

    return committed


def _rolling_back(rollback: Callable[..., None]) -> Callable[..., None]:
    def rolled_back(transaction: Any, *args: Any, **kwargs: Any) -> None:
        attempt = current_attempt()
        if attempt is None or not attempt.is_dead or transaction.parent is not None:
            return rollback(transaction, *args, **kwargs)
        transaction.close()
        return None

    return rolled_back


def _sessions() -> list[Any]:
    """The sessions that can be used without an event loop."""
    registry = getattr(sys.modules.get("sqlalchemy.orm.session"), "_sessions", {})
    proxy_of = getattr(sys.modules.get("sqlalchemy.ext.asyncio"), "async_session", lambda _: None)
    return [each for each in list(registry.values()) if proxy_of(each) is None]


def _share_sessions(attempt: Attempt) -> None:
    """The retry of a direct call must not inherit the unsaved changes of the dead attempt."""
    if attempt.is_direct and attempt.may_repeat:
        for session in _sessions():
            with suppress(Exception):  # the step then gets this error itself
                session.flush()
        attempt.after_death.append(_forget_changes)


def _forget_changes() -> None:
    for session in _sessions():
        for each in list(session.new):
            session.expunge(each)
        session.add_all(list(session.deleted))
        session.expire_all()


def install() -> None:
    """Register the patches."""
    when_imported(
        "sqlalchemy", lambda sql: sql.event.listen(sql.Engine, "handle_error", _keep_connection)
    )
    replace("sqlalchemy.orm.session:SessionTransaction.commit", _committing)
    replace("sqlalchemy.orm.session:SessionTransaction.rollback", _rolling_back)
    ON_BEGIN.append(_share_sessions)
