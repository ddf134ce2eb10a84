"""Replaces an engine's connections after a step's error that a new connection might not have.

SQLAlchemy does that only for a lost connection. But after a failover, a connection may still lead
to the old server, which answers every ping and refuses every write. The rule is the same as for
Django (``steps.django_connections.session_errors``).
"""

from contextlib import suppress
from typing import Any

import sqlalchemy as sql

import flowactor as fa
from flowactor._support.database_facts import depends_on_data


def renew_after_errors(engine: sql.Engine) -> None:
    """After such an error, let the engine's pool replace each connection at its next checkout."""
    if engine.dialect.name == "sqlite" or hasattr(engine.dialect, "flowactor_has_failed"):
        return  # a new connection to SQLite leads to the same file, or to an empty memory
    state = vars(engine.dialect)
    state["flowactor_has_failed"] = False

    @sql.event.listens_for(engine, "handle_error")
    def note_error(context: sql.engine.ExceptionContext) -> None:
        error = context.original_exception
        is_of_driver = isinstance(error, context.dialect.loaded_dbapi.Error)
        is_connected = context.connection is not None and not context.is_disconnect
        if is_of_driver and is_connected and not depends_on_data(error):
            with suppress(fa.WorkflowMisuse):  # outside steps, errors are the program's concern
                fa.step_info()
                state["flowactor_has_failed"] = True

    @sql.event.listens_for(engine, "checkout")
    def renew(*_: Any) -> None:
        if state["flowactor_has_failed"]:
            state["flowactor_has_failed"] = False
            raise sql.exc.InvalidatePoolError("a step has had an error that may be its session's")
