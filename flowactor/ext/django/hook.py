"""Gives each attempt of a step its own database connections, as Django does for a request."""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    nullcontext,
    suppress,
)

import django
from asgiref.sync import SyncToAsync, ThreadSensitiveContext, sync_to_async
from django import db
from django.apps import apps

import flowactor as fa


class OwnConnections:
    """The hook. It ignores ``CONN_MAX_AGE``, because a step's thread may never be used again."""

    def __call__(
        self, call: fa.Invocation
    ) -> AbstractContextManager[None] | AbstractAsyncContextManager[None]:
        if call.kind != "step":
            return nullcontext()
        if not call.is_async:
            return _in_own_thread()
        try:
            asyncio.get_running_loop()
        except RuntimeError:  # Django's async ORM does not work under Trio
            return nullcontext()
        return _in_event_loop()

    def __reduce__(self) -> tuple[Callable[[], "OwnConnections"], tuple[()]]:
        """A process that runs steps unpickles the hooks before it imports a step's module, which
        may import models. So this is the moment to set up Django there.
        """
        return _in_new_process, ()


def set_up() -> None:
    """Set up Django from ``DJANGO_SETTINGS_MODULE``, unless the program has done so."""
    if not apps.apps_ready:
        django.setup()


def _in_new_process() -> OwnConnections:
    set_up()
    return OwnConnections()


@contextmanager
def _in_own_thread() -> Iterator[None]:
    # In a test, the step may run in the thread of a TestCase, whose transaction must survive.
    foreign = [each for each in db.connections.all(initialized_only=True) if each.in_atomic_block]
    try:
        yield
    finally:
        _close_connections(foreign)


@asynccontextmanager
async def _in_event_loop() -> AsyncIterator[None]:
    """Give the step its own thread for ORM calls. Otherwise all async steps would share one thread
    and one connection. The thread is created by the first call.
    """
    async with ThreadSensitiveContext():
        try:
            yield
        finally:
            if SyncToAsync.thread_sensitive_context.get() in SyncToAsync.context_to_thread_executor:
                await sync_to_async(_close_connections)()


def _close_connections(foreign: Collection[object] = ()) -> None:
    for connection in db.connections.all(initialized_only=True):
        if connection not in foreign:
            connection.queries_log.clear()
            with suppress(db.Error):  # the connection is gone either way, and the step has ended
                connection.close()
