"""Finds the cluster for a task that is being enqueued. The first of these that exists is used:

1. the cluster of the running step;
2. a node or worker of the task's app in this process, including a shared node that has yet to
   start here, and a node of the process from which this one was forked;
3. the address that the command line would use.

Under tests, a node counts only if a test has started it, and an address only if a test has named
it. The developer's own nodes would otherwise do the test's work on the real database.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final, TypeVar

import sniffio
import trio

from flowactor._support.fork_safety import notice_fork
from flowactor._support.under_test import addresses_outside_tests, is_test_runner, is_testing
from flowactor.client.client import Client
from flowactor.client.connection.redirection import CLIENT_REDIRECTION
from flowactor.client.hosts import HOSTS, ON_DEMAND, Host
from flowactor.errors import ConfigurationError, WorkflowMisuse
from flowactor.extending import reaches_outside
from flowactor.limits import ENQUEUE_TIMEOUT_SECONDS
from flowactor.sync.shared_connections import shared_connection
from flowactor.transport.contacts import (
    DEFAULT_ADDRESS,
    PARENT,
    Contact,
    contact_from_environment,
    named_addresses,
)
from flowactor.workflow import App
from flowactor.workflow.steps.calls import current_step

T = TypeVar("T")

_TEST_ADVICE: Final = (
    "To run tasks inside enqueue, use the fixture flowactor_tasks_at_once. To collect them without"
    " running them, use flowactor_recorded_tasks. To run them on a temporary node, use"
    " flowactor_client, or start your own node under flowactor_clock. If the test has a node in"
    " another process, name it with"
    ' monkeypatch.setenv("FLOWACTOR_CONNECT", address)'
)


def find_cluster(app: App, task: str) -> Client | Contact:
    """Return a client in this process, or else the way to connect.

    Raises:
        ConfigurationError: this process must not, or cannot, reach a cluster.
    """
    notice_fork()
    if (client := _client_of_step(app, task)) is not None:
        return client
    if PARENT.contact is not None:
        return _reachable(PARENT.contact, task)
    host = _host_of(app, task)
    if host is None or host.is_inherited:
        _start_shared_nodes(app, task)
        host = _host_of(app, task)
    if host is None:
        return _named_cluster(task)
    if host.is_inherited:
        return _reachable(host.contact, task)
    return host.client


def blocking_client(cluster: Client | Contact) -> Client:
    """Return a connected client whose event loop is in another thread.

    Raises:
        WorkflowMisuse: the node runs in the caller's event loop.
        Unavailable: no node answers.
    """
    if isinstance(cluster, Contact):
        return shared_connection(cluster, ENQUEUE_TIMEOUT_SECONDS)._async_client()  # noqa: SLF001
    if cluster._sender.would_deadlock:  # noqa: SLF001  # part of the client
        raise WorkflowMisuse(
            "enqueue() would block the event loop in which the node runs: await aenqueue() instead"
        )
    return cluster


async def async_client(cluster: Client | Contact) -> Client:
    """Async callers share the connection of the process, which outlives their event loops."""
    if not isinstance(cluster, Contact):
        return cluster
    connection = shared_connection(cluster, ENQUEUE_TIMEOUT_SECONDS)
    return connection._client_if_open() or await in_thread(connection._async_client)  # noqa: SLF001


async def in_thread(function: Callable[[], T]) -> T:
    """Call a blocking function from Trio or asyncio, with the caller's context variables."""
    if sniffio.current_async_library() == "trio":
        return await trio.to_thread.run_sync(function)
    return await asyncio.to_thread(function)


def _has_task(candidate: App, app: App, task: str) -> bool:
    """A test's node runs a copy of the app, and a script may have been imported twice."""
    return candidate is app or task in getattr(candidate, "tasks", ())


def _client_of_step(app: App, task: str) -> Client | None:
    step = current_step()
    client = None
    if step is not None and step.client is not None:
        with suppress(WorkflowMisuse):  # a unit test calls the step without a client
            client = step.client()
    if not isinstance(client, Client):
        return None
    sender = client._sender  # noqa: SLF001  # part of the client
    # The cluster of another app, as in ``fa.run``, could not execute the task.
    is_suitable = sender.app is None or _has_task(sender.app, app, task)
    return client if is_suitable and not sender.is_inherited else None


def _host_of(app: App, task: str) -> Host | None:
    """The latest host of the app. Those that a fork has inherited are the oldest."""
    for host in reversed(tuple(HOSTS)):
        if _has_task(host.app, app, task) and (host.is_from_test or not is_test_runner()):
            return host
    return None


def _start_shared_nodes(app: App, task: str) -> None:
    if is_test_runner() and CLIENT_REDIRECTION.active is None:
        return  # the node would open its real data directory
    for node in ON_DEMAND:
        if _has_task(node.app, app, task) and node.start():
            return


def _reachable(contact: Contact, task: str) -> Contact:
    if not contact.addresses:
        raise ConfigurationError(
            f"the task {task} cannot be enqueued in this child process, because the node of its"
            " parent has no address that another process can use. Enqueue it in the parent, or use"
            " a node that listens on a fixed port"
        )
    return contact


def _named_cluster(task: str) -> Contact:
    contact = contact_from_environment()
    # Inside ``skipping_time``, a connection leads to the test's node, whatever its address is.
    if not is_testing() or CLIENT_REDIRECTION.active is not None:
        return contact
    outside = addresses_outside_tests()
    if not named_addresses():
        reason = f"the test has started no node of its app, and {DEFAULT_ADDRESS} may be a real one"
    elif outside is None:
        reason = (
            "without flowactor's pytest plugin, it is unknown whether FLOWACTOR_CONNECT names your"
            " real cluster"
        )
    elif outside and reaches_outside(contact.addresses, outside):
        reason = (
            f"FLOWACTOR_CONNECT named {contact.addresses} before the tests began, so that may be"
            " your real cluster"
        )
    else:
        return contact
    raise ConfigurationError(f"the task {task} was not enqueued: {reason}. {_TEST_ADVICE}")
