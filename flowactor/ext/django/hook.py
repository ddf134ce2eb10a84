"""Gives each attempt of a step its own database connections, as Django does for a request.

A worker process unpickles the hooks before it imports a step, and the hook uses that moment to call
``django.setup()``.
"""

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
from typing import Any

import django
from asgiref.sync import SyncToAsync, ThreadSensitiveContext, sync_to_async
from django import db
from django.apps import apps

import flowactor as fa
from flowactor.ext.django import under_test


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

    def __reduce__(self) -> tuple[Callable[..., "OwnConnections"], tuple[dict[str, str]]]:
        """A process that runs steps unpickles the hooks before it imports a step's module, which
        may import models. So this is the moment to set up Django there.
        """
        databases = db.connections.settings if under_test.is_testing() else {}
        return _in_new_process, ({alias: str(each["NAME"]) for alias, each in databases.items()},)


def set_up() -> None:
    """Set up Django from ``DJANGO_SETTINGS_MODULE``, unless the program has done so."""
    if not apps.apps_ready:
        django.setup()


def _in_new_process(test_databases: dict[str, str]) -> OwnConnections:
    """The test runner renames the databases only in its own process."""
    for alias, name in test_databases.items():
        db.connections.settings[alias]["NAME"] = name
    set_up()
    if test_databases and not under_test.is_testing():
        from django.test.utils import setup_test_environment

        setup_test_environment()
    return OwnConnections()


@contextmanager
def _in_own_thread() -> Iterator[None]:
    # In a test, the step may run in the thread of a TestCase, whose transaction must survive.
    foreign = [each for each in db.connections.all(initialized_only=True) if each.in_atomic_block]
    with _keeping_the_tests_tenant():
        _borrow_connections()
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
        with _keeping_the_tests_tenant():
            try:
                if under_test.NODES:
                    await sync_to_async(_borrow_connections)()
                yield
            finally:
                context = SyncToAsync.thread_sensitive_context.get()
                if context in SyncToAsync.context_to_thread_executor:
                    await sync_to_async(_close_connections)()


@contextmanager
def _keeping_the_tests_tenant() -> Iterator[None]:
    """Steps share the connection of a ``TestCase``, on which django-tenants stores the tenant."""
    shared = [each for node in under_test.NODES for each in node.shared.values()]
    tenants = [(each, each.tenant) for each in shared if hasattr(each, "set_tenant")]
    try:
        yield
    finally:
        for connection, tenant in tenants:
            connection.set_tenant(tenant)


def _borrow_connections() -> None:
    for node in under_test.NODES:
        for alias, connection in node.shared.items():
            db.connections[alias] = connection


def _close_connections(foreign: Collection[object] = ()) -> None:
    """Also forget Django's object for each connection, because it may hold the step's tenant."""
    for connection in db.connections.all(initialized_only=True):
        if connection in foreign:
            continue
        if not connection.allow_thread_sharing:  # otherwise it is borrowed from a test
            connection.queries_log.clear()
            with suppress(db.Error):  # the connection is gone either way, and the step has ended
                try:
                    _reset_for_the_pool(connection)
                finally:
                    connection.close()
            if connection.connection is not None:
                continue  # Django never closes an in-memory database
        del db.connections[connection.alias]


def _reset_for_the_pool(connection: Any) -> None:
    """Undo the step's ``SET`` statements. Django's pool would pass them on to the next step."""
    options, driver = connection.settings_dict["OPTIONS"], connection.connection
    if driver is None or connection.vendor != "postgresql" or not options.get("pool"):
        return
    with connection.wrap_database_errors:
        driver.rollback()
        driver.autocommit = True
        driver.execute("RESET ALL; RESET ROLE", prepare=False)
        # Django sets these only when the pool opens a connection.
        initial = {"TimeZone": connection.timezone_name, "role": options.get("assume_role")}
        for name, value in initial.items():
            if value:
                driver.execute("SELECT set_config(%s, %s, false)", [name, value])
