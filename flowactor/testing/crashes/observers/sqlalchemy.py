"""Keeps a crash from damaging what a step shares with its test: connections and sessions.

A real crash ends the process, and the retry gets new connections. A simulated crash only raises
``Crash``, a ``BaseException``, and the test continues with the same objects.

SQLAlchemy closes a connection after a ``BaseException``, which would lose a database in memory, and
a session may roll back the whole transaction of the test. Neither is needed, because the driver's
observer rolls back what the step did.

A session's transaction with a ``parent`` is a nested one, and is left alone.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from flowactor.testing.crashes.effects import ON_BEGIN, Crash, ObservedAttempt, current_attempt
from flowactor.testing.crashes.observers import sql
from flowactor.testing.crashes.patching import replace, when_imported


def _keep_connection(context: Any) -> None:
    if isinstance(context.original_exception, Crash):
        context.is_disconnect = False


def _committing(commit: Callable[..., None]) -> Callable[..., None]:
    """Wrap a session's commit, which may not reach the driver inside a test's transaction."""

    def committed(transaction: Any, *args: Any, **kwargs: Any) -> None:
        if (attempt := current_attempt()) is None or transaction.parent is not None:
            return commit(transaction, *args, **kwargs)
        attempt.check()
        # The first call notices savepoints that were mistaken for commits. The last reports this
        # commit as an effect, if the driver has not seen it.
        sql.before_orm_commit(attempt)
        commit(transaction, *args, **kwargs)
        return sql.commit_in_test(attempt)

    return committed


def _rolling_back(rollback: Callable[..., None]) -> Callable[..., None]:
    """Wrap a session's rollback, so that a crashed attempt cannot roll back the test's work."""

    def rolled_back(transaction: Any, *args: Any, **kwargs: Any) -> None:
        attempt = current_attempt()
        if attempt is None or not attempt.is_dead or transaction.parent is not None:
            return rollback(transaction, *args, **kwargs)
        transaction.close()
        return None

    return rolled_back


def _share_sessions(attempt: ObservedAttempt) -> None:
    """Prepare the sessions for a step that the test calls directly.

    The retry must not inherit the unsaved changes of the crashed attempt, so those are discarded
    after the crash. The test's own changes are flushed first, so that they survive.
    """
    if not (attempt.is_direct and attempt.may_repeat):
        return
    registry = getattr(sys.modules.get("sqlalchemy.orm.session"), "_sessions", {})
    # Returns the ``AsyncSession`` that wraps a session, or None for a synchronous session.
    proxy_of = getattr(sys.modules.get("sqlalchemy.ext.asyncio"), "async_session", lambda _: None)
    for session in list(registry.values()):
        if (proxy := proxy_of(session)) is not None:
            attempt.before_body.append(proxy.flush)
            attempt.before_retry.append(partial(proxy.run_sync, _forget_changes, reloads=True))
        else:
            with suppress(Exception):  # the step then gets this error itself
                session.flush()

    def forget() -> None:
        for each in list(registry.values()):
            if proxy_of(each) is None:
                _forget_changes(each)

    attempt.after_death.append(forget)


def _forget_changes(session: Any, *, reloads: bool = False) -> None:
    """Discard a session's unsaved additions, deletions and changes. ``reloads`` also refreshes its
    objects, because async code cannot load an expired attribute by reading it.
    """
    for each in list(session.new):
        session.expunge(each)
    session.add_all(list(session.deleted))  # adding an object cancels its pending deletion
    session.expire_all()
    if not reloads:
        return
    for each in list(session):
        try:
            session.refresh(each)
        except sys.modules["sqlalchemy.exc"].InvalidRequestError:  # its row was rolled back
            session.expunge(each)


def install() -> None:
    """Register the patches."""
    when_imported(
        "sqlalchemy", lambda sql: sql.event.listen(sql.Engine, "handle_error", _keep_connection)
    )
    replace("sqlalchemy.orm.session:SessionTransaction.commit", _committing)
    replace("sqlalchemy.orm.session:SessionTransaction.rollback", _rolling_back)
    ON_BEGIN.append(_share_sessions)
