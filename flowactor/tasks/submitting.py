"""Hands an enqueued task to its cluster (see ``clusters``), or to the outbox of its app.

With a session, a task always goes to the outbox. Without one, it goes straight to the cluster, and
to the outbox only if a remote cluster cannot take it.

**Why not prefer the outbox, as Django's backend does.** Django knows the caller's connection. Here
the row needs a connection of its own, which would wait for the caller's lock in SQLite.
"""

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final, Protocol

import sniffio
from attrs import frozen

from flowactor._support.conversions import delay_until
from flowactor._support.durations import duration_or_same
from flowactor._support.under_test import is_test_runner
from flowactor.client.client import Client
from flowactor.client.connection.system import SystemEntropy
from flowactor.client.handle import WorkflowHandle
from flowactor.errors import (
    NotFound,
    Refused,
    Unavailable,
    UnknownWorkflowType,
)
from flowactor.sync.client import Client as BlockingClient
from flowactor.sync.handle import WorkflowHandle as BlockingHandle
from flowactor.sync.request_sender import BlockingSender
from flowactor.sync.shared_connections import shared_connection
from flowactor.tasks.clusters import async_client, blocking_client, find_cluster, in_thread
from flowactor.tasks.handles import WaitingSender
from flowactor.tasks.registry import DeclaredTask, before_its_queue
from flowactor.tasks.waiting import BlockingTaskHandle, TaskHandle
from flowactor.transport.contacts import Contact
from flowactor.workflow import App
from flowactor.workflow.namesakes import importable_name
from flowactor.workflow.outboxes import astart_in_session, fallback_of, start_in_session
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.starting.checks import checked_seconds

Delay = float | timedelta | datetime | str

_ENTROPY: Final = SystemEntropy()
_NOT_DEPLOYED: Final = (NotFound, UnknownWorkflowType)
"""The task's queue, or the app's first task, has yet to reach the nodes."""


@frozen
class Submission:
    """One call of ``enqueue`` outside a workflow.

    Attributes:
        arguments: the encoded arguments, which ``task.arguments.decode`` reads.
        call: the start of the run, with its queue, retention, context and result type.
        not_before: the time at which the task is due, if it has a delay.
        session: the session with whose transaction the task commits, if any.
    """

    app: App
    task: DeclaredTask
    arguments: bytes
    call: Call
    not_before: datetime | None
    session: object | None


class Runner(Protocol):
    """Executes tasks in place of a cluster."""

    def submit(self, submission: Submission) -> BlockingHandle[Any]: ...

    async def asubmit(self, submission: Submission) -> WorkflowHandle[Any]: ...


RUNNERS: Final[list[Runner]] = []
"""Empty, except inside ``testing.run_tasks_at_once`` and ``testing.record_tasks``."""


def due_time(delay: Delay, now: datetime) -> datetime:
    """The time at which a task with this delay is due. Raises ``InvalidInput``."""
    if isinstance(delay, datetime):
        checked_seconds("delay", delay_until(delay, now.timestamp()))
        return max(delay.astimezone(UTC), now)
    return now + timedelta(seconds=checked_seconds("delay", duration_or_same(delay)))


def submit(submission: Submission) -> BlockingHandle[Any]:
    """Store the task, and return its handle."""
    if RUNNERS:
        return RUNNERS[-1].submit(submission)
    return BlockingTaskHandle(_store(submission))


async def asubmit(submission: Submission) -> WorkflowHandle[Any]:
    """Like ``submit``, without blocking the event loop."""
    if RUNNERS:
        return await RUNNERS[-1].asubmit(submission)
    return TaskHandle(await _astore(submission))


def _store(submission: Submission) -> BlockingHandle[Any]:
    call, delay = submission.call, submission.not_before
    if (session := submission.session) is not None:
        task_id = _ENTROPY.token_hex(16)
        start_in_session(submission.app.steps, session, call, id=task_id, delay=delay)
        return _waiting_sender(submission).blocking_handle(task_id, call.result_type)
    cluster = find_cluster(submission.app, submission.task.name)
    if start_or_keep := _with_fallback(submission, cluster):
        return _waiting_sender(submission).blocking_handle(start_or_keep(), call.result_type)
    with _explained(submission, cluster):
        client = blocking_client(cluster)
        try:
            return _start(client, submission)
        except Refused as error:
            if not _is_replaced(client, error):
                raise
        return _start(blocking_client(cluster), submission)


async def _astore(submission: Submission) -> WorkflowHandle[Any]:
    call, delay = submission.call, submission.not_before
    if (session := submission.session) is not None:
        task_id = _ENTROPY.token_hex(16)
        await astart_in_session(submission.app.steps, session, call, id=task_id, delay=delay)
        return _waiting_sender(submission).handle(task_id, call.result_type)
    cluster = find_cluster(submission.app, submission.task.name)
    loop = asyncio.get_running_loop() if sniffio.current_async_library() == "asyncio" else None
    if start_or_keep := _with_fallback(submission, cluster, loop):
        return _waiting_sender(submission).handle(await in_thread(start_or_keep), call.result_type)
    with _explained(submission, cluster):
        client = await async_client(cluster)
        try:
            return await _astart(client, submission)
        except Refused as error:
            if not _is_replaced(client, error):
                raise
        return await _astart(await async_client(cluster), submission)


def _start(client: Client, submission: Submission) -> BlockingHandle[Any]:
    sender = client._sender  # noqa: SLF001  # both clients share one session
    blocking = BlockingClient(BlockingSender(lambda: sender, sender.entropy))
    try:
        return blocking.start(submission.call, delay=submission.not_before)
    except _NOT_DEPLOYED:
        return blocking.start(before_its_queue(submission.call), delay=submission.not_before)


async def _astart(client: Client, submission: Submission) -> WorkflowHandle[Any]:
    try:
        return await client.start(submission.call, delay=submission.not_before)
    except _NOT_DEPLOYED:
        return await client.start(before_its_queue(submission.call), delay=submission.not_before)


def _waiting_sender(submission: Submission) -> WaitingSender:
    return WaitingSender(partial(find_cluster, submission.app, submission.task.name))


def _is_replaced(client: Client, error: Refused) -> bool:
    """True if nothing was sent, and a new cluster may have the address."""
    return client._sender.is_refused and not error.outcome_unknown  # noqa: SLF001  # its own part


def _with_fallback(
    submission: Submission, cluster: Client | Contact, loop: asyncio.AbstractEventLoop | None = None
) -> Callable[[], str] | None:
    """Return a function that starts the task, or else keeps it in the app's outbox, and returns its
    id. A test has no such fallback, because the app's own engine may lead to the real database.

    ``loop`` is the event loop that waits for the function, in which the engine may have to connect.
    """
    if not isinstance(cluster, Contact) or is_test_runner():
        return None
    if (fallback := fallback_of(submission.app.steps)) is None:
        return None

    def start_or_keep() -> str:
        task_id, connect = _ENTROPY.token_hex(16), partial(shared_connection, cluster)
        call, delay = submission.call, submission.not_before
        fallback(call, cluster.addresses, connect, id=task_id, delay=delay, loop=loop)
        return task_id

    return start_or_keep


@contextmanager
def _explained(submission: Submission, cluster: Client | Contact) -> Iterator[None]:
    """Say what to do if no node answers, or if the nodes cannot take the task."""
    task = submission.task.name
    try:
        yield
    except Unavailable as error:
        if not isinstance(cluster, Contact) or error.outcome_unknown:
            raise
        # Only for development: the task's module may not import the app's other tasks, and a node
        # stops the schedules that its app does not declare.
        app = _path_of(submission)
        raise Unavailable(
            f"the task {task} was not enqueued, because no node at {cluster.addresses} could take"
            f" it: {error}. While you develop, start a node with 'flowactor dev {app}'. In"
            " production, run 'flowactor node --app MODULE:APP --data flowactor-data --bootstrap'"
            " with a module that imports all of your tasks. If your nodes have other addresses, set"
            " FLOWACTOR_CONNECT"
        ) from None
    except UnknownWorkflowType as error:
        error.add_note(
            f"The task {task} was not enqueued, because the app of these nodes has no tasks."
            " Restart them with the task's app. If they belong to another project, set"
            " FLOWACTOR_CONNECT."
        )
        raise


def _path_of(submission: Submission) -> str:
    """``MODULE:NAME`` of the app, if the task's module has a variable for it."""
    module = sys.modules.get(submission.task.function.__module__)
    for name, value in vars(module).copy().items() if module else ():
        if value is submission.app:
            return f"{importable_name(submission.task.function.__module__)}:{name}"
    return "MODULE:APP"
