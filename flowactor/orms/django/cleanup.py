"""Keeps a step from inheriting anything through a connection of Django's ORM.

Django keeps a connection for each thread, and the threads of steps are reused. So a step gives up
the connections of its own thread and of its ``helper_threads`` when it ends.
"""

import sys
import threading
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import (
    AbstractAsyncContextManager,
    asynccontextmanager,
    suppress,
)
from typing import Any, Final

import trio
from attrs import evolve

from flowactor.orms.connection_users import is_in_asyncio
from flowactor.orms.django.budget import limit_connections, pass_on
from flowactor.orms.django.helper_threads import (
    AttemptConnections,
    current_attempt,
    separate_connections,
)
from flowactor.orms.django.session_errors import note_error
from flowactor.orms.django.spares import reset_for_the_pool
from flowactor.orms.django.surroundings import django_surroundings
from flowactor.orms.django.thread_pools import follow_attempts_into_pools
from flowactor.workflow import StepCall
from flowactor.workflow.steps.calls import current_step

_PREPARING: Final = threading.Lock()
_IS_PREPARED: Final = threading.Event()


def invoke_like_a_request(invoke: Callable[[], bytes]) -> bytes:
    """Call a plain step. If the program uses Django, the step gets its own connections."""
    if "django.conf" not in sys.modules:
        try:
            return invoke()
        finally:
            if "django.conf" in sys.modules:  # the step itself has set up Django
                leave_django_connections()
    # A transaction that is already open belongs to the caller, such as a test, and must survive.
    foreign = [each for each in _used_connections() if each.in_atomic_block]
    attempt = _begin_attempt(threading.current_thread())
    try:
        with django_surroundings(), attempt.entered():
            return invoke()
    finally:
        leave_django_connections(foreign)
        attempt.end()


def has_own_django_connections() -> bool:
    """True in the thread of a plain step that ``invoke_like_a_request`` has prepared."""
    if (attempt := current_attempt()) is None:
        return False
    return attempt.own_thread is threading.current_thread() and attempt.info is current_step()


def with_own_connections(call: StepCall) -> StepCall:
    """Return the call of an async step. If the program uses Django, it gets its own connections."""
    if _orm() is None:
        return call
    return evolve(call, around=(_around_async_step, *call.around))


def _around_async_step(_call: object) -> AbstractAsyncContextManager[None]:
    return _in_asyncio() if is_in_asyncio() else _in_trio()


@asynccontextmanager
async def _in_asyncio() -> AsyncIterator[None]:
    """Also give the step its own thread for ORM calls, as an async view has. Otherwise all steps
    would share one thread. The thread is created by the first call.
    """
    asgiref = sys.modules["asgiref.sync"]
    attempt = _begin_attempt(None)
    async with asgiref.ThreadSensitiveContext():
        try:
            with attempt.entered():
                yield
        finally:
            try:
                if attempt.leave_event_loop():
                    await asgiref.sync_to_async(attempt.end)()
            finally:
                attempt.end_soon()  # also if a cancellation has cut the wait short


@asynccontextmanager
async def _in_trio() -> AsyncIterator[None]:
    attempt = _begin_attempt(None)
    try:
        with attempt.entered():
            yield
    finally:
        try:
            if attempt.leave_event_loop():
                # The threads of the default limiter may all be waiting for these connections.
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(attempt.end, limiter=trio.CapacityLimiter(1))
        finally:
            attempt.end_soon()


def _begin_attempt(own_thread: threading.Thread | None) -> AttemptConnections:
    if (db := _orm()) is not None and not _IS_PREPARED.is_set():
        with _PREPARING:
            if not _IS_PREPARED.is_set():
                limit_connections()
                separate_connections(db.connections)
                follow_attempts_into_pools()
                _IS_PREPARED.set()
    return AttemptConnections(current_step(), _release_in_helper, own_thread)


def _release_in_helper(connection: Any) -> None:
    # Django's test runner cannot drop a database that has spare connections.
    test_state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    _release(connection, may_reuse=not hasattr(test_state, "saved_data"))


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
    """Release a connection. Also forget Django's object for it, which may hold the step's tenant or
    its ``atomic`` block.
    """
    _release(connection, may_reuse=may_reuse)
    if connection.connection is None or connection.closed_in_transaction:
        del sys.modules["django.db"].connections[connection.alias]


def _release(connection: Any, *, may_reuse: bool) -> None:
    """Close a connection, or pass its session on."""
    connection.queries_log.clear()
    if connection.connection is None:
        return
    note_error(connection, sys.exception())  # the step may have used the driver directly
    with suppress(sys.modules["django.db"].Error):  # it is gone either way, and the step has ended
        try:
            if getattr(connection, "pool", None):
                reset_for_the_pool(connection)
            elif may_reuse:
                # If this keeps the session, it detaches it, so ``close`` leaves it open.
                pass_on(connection)
        finally:
            connection.close()
    is_open = connection.connection is not None and not connection.closed_in_transaction
    if is_open and connection.in_atomic_block:  # Django never closes an in-memory database
        connection.in_atomic_block = False
        connection.savepoint_ids = []
        connection.atomic_blocks = []
        connection.rollback()
        connection.set_autocommit(connection.settings_dict["AUTOCOMMIT"])


def _orm() -> Any:
    """Return ``django.db`` if the program has imported it and configured Django, or else None."""
    db = sys.modules.get("django.db")
    if db is None or not hasattr(db, "close_old_connections"):  # it may be importing right now
        return None
    return db if sys.modules["django.conf"].settings.configured else None


def _used_connections() -> list[Any]:
    """Return this thread's connection objects, without importing or configuring Django."""
    if (db := _orm()) is None:
        return []
    is_old = sys.modules["django"].VERSION < (4, 1)
    return list(db.connections.all() if is_old else db.connections.all(initialized_only=True))
