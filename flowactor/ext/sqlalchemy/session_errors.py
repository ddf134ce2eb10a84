"""Replaces an engine's connections after a step's error that a new connection might not have.

SQLAlchemy does that only for a lost connection. But after a failover, a connection may still lead
to the old server, which answers every ping and refuses every write. The rule is the same as for
Django (``orms.django.session_errors``).
"""

from contextlib import suppress
from typing import Any, Final

import sqlalchemy as sql

import flowactor as fa
from flowactor._support.database_facts import depends_on_data

_IS_NEW: Final = "flowactor_is_new"
_FAILURES: Final = "flowactor_failures"
"""In the ``info`` of a connection: how many errors its engine had seen at its first checkout."""


def renew_after_errors(engine: sql.Engine) -> None:
    """After such an error, let the engine's pool replace each connection at its next checkout."""
    if engine.dialect.name == "sqlite" or hasattr(engine.dialect, _FAILURES):
        return  # a new connection to SQLite leads to the same file, or to an empty memory
    state = vars(engine.dialect)
    state[_FAILURES] = 0

    @sql.event.listens_for(engine, "handle_error")
    def note_error(context: sql.engine.ExceptionContext) -> None:
        error = context.original_exception
        is_of_driver = isinstance(error, context.dialect.loaded_dbapi.Error)
        is_connected = context.connection is not None and not context.is_disconnect
        if is_of_driver and is_connected and not depends_on_data(error):
            with suppress(fa.WorkflowMisuse):  # outside steps, errors are the program's concern
                fa.step_info()
                state[_FAILURES] += 1

    @sql.event.listens_for(engine, "connect")
    def note_new(_driver: object, record: Any) -> None:
        record.info[_IS_NEW] = True

    @sql.event.listens_for(engine, "checkout")
    def renew(_driver: object, record: Any, _pooled: object) -> None:
        # A new connection always passes, because the pool gives up after a second refusal.
        if record.info.pop(_IS_NEW, False):
            record.info[_FAILURES] = state[_FAILURES]
        elif record.info.get(_FAILURES, 0) != state[_FAILURES]:
            raise sql.exc.DisconnectionError("a step has had an error that may be its session's")
