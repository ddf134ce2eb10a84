"""Keeps a plain step from inheriting anything through a connection of Django's ORM.

Django keeps a connection for each thread, and the threads of steps are reused. So a step gives up
its connections when it ends.
"""

import sys
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from flowactor.steps.django_connections.budget import pass_on
from flowactor.steps.django_connections.spares import reset_for_the_pool
from flowactor.steps.django_connections.surroundings import django_surroundings
from flowactor.workflow import StepCall


def invoke_like_a_request(call: StepCall) -> bytes:
    """Call a plain step. If the program uses Django, the step gets its own connections."""
    if "django.conf" not in sys.modules:
        try:
            return call.invoke_plainly()
        finally:
            leave_django_connections()  # the step itself may have set up Django
    # A transaction that is already open belongs to the caller, such as a test, and must survive.
    foreign = [each for each in _used_connections() if each.in_atomic_block]
    try:
        with django_surroundings():
            return call.invoke_plainly()
    finally:
        leave_django_connections(foreign)


def leave_django_connections(foreign: Collection[object] = (), *, may_reuse: bool = True) -> None:
    """At the end of a step, give up this thread's connections of Django's ORM.

    Args:
        foreign: the connections to leave alone, besides those that are shared between threads.
        may_reuse: a later step may get them after a reset, if ``CONN_MAX_AGE`` allows it.
    """
    for connection in _used_connections():
        if not (connection in foreign or connection.allow_thread_sharing):
            _give_up(connection, may_reuse=may_reuse)


def _give_up(connection: Any, *, may_reuse: bool) -> None:
    """Close a connection or pass it on. Also forget Django's object for it, which may hold the
    step's tenant or its ``atomic`` block.
    """
    db = sys.modules["django.db"]
    connection.queries_log.clear()
    with suppress(db.Error):  # the connection is gone either way, and the step has ended
        try:
            if connection.connection is not None and getattr(connection, "pool", None):
                reset_for_the_pool(connection)
            elif may_reuse:
                # If this keeps the session, it detaches it, so ``close`` leaves it open.
                pass_on(connection)
        finally:
            connection.close()
    if connection.connection is None or connection.closed_in_transaction:
        del db.connections[connection.alias]
    elif connection.in_atomic_block:  # Django never closes an in-memory database
        connection.in_atomic_block = False
        connection.savepoint_ids = []
        connection.atomic_blocks = []
        connection.rollback()
        connection.set_autocommit(connection.settings_dict["AUTOCOMMIT"])


def _used_connections() -> list[Any]:
    """Return this thread's connection objects, without importing or configuring Django."""
    db = sys.modules.get("django.db")
    if db is None or not hasattr(db, "close_old_connections"):  # it may be importing right now
        return []
    if not sys.modules["django.conf"].settings.configured:
        return []
    is_old = sys.modules["django"].VERSION < (4, 1)
    return list(db.connections.all() if is_old else db.connections.all(initialized_only=True))
