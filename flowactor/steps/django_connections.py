"""Keeps plain steps from reusing a dead connection of Django's ORM.

Django keeps a connection for each thread, and checks it only before and after a request. Threads of
steps are reused, so without the same check every retry could get the same dead connection. This
covers any app; ``flowactor.ext.django`` does more. Nothing here imports Django.
"""

import sys
from contextlib import suppress
from typing import Any

from flowactor.steps.connection_budget import pass_on
from flowactor.workflow import StepCall


def invoke_like_a_request(call: StepCall) -> bytes:
    """Call a plain step. If the program uses Django, check its connections before and after."""
    _close_old_connections()
    try:
        return call.invoke_plainly()
    finally:
        _close_old_connections()
        _leave_connections()


def _close_old_connections() -> None:
    for connection in _own_connections():
        with suppress(sys.modules["django.db"].Error):  # Django has dropped the connection anyway
            connection.close_if_unusable_or_obsolete()


def _leave_connections() -> None:
    for connection in _own_connections():
        # The next step in this thread must not inherit a tenant of django-tenants.
        if hasattr(connection, "set_schema_to_public"):
            connection.set_schema_to_public()
        with suppress(sys.modules["django.db"].Error):
            pass_on(connection)


def _own_connections() -> list[Any]:
    db = sys.modules.get("django.db")
    if db is None or not hasattr(db, "close_old_connections"):  # it may be importing right now
        return []
    if not sys.modules["django.conf"].settings.configured:
        return []
    return [each for each in _used_connections(db) if not _is_foreign(each)]


def _used_connections(db: Any) -> Any:
    is_old = sys.modules["django"].VERSION < (4, 1)
    return db.connections.all() if is_old else db.connections.all(initialized_only=True)


def _is_foreign(connection: Any) -> bool:
    """True if closing the connection would end the transaction of a test, or of another thread."""
    return bool(connection.in_atomic_block or connection.allow_thread_sharing)
