"""Hands an enqueued task to its cluster."""

import os
from datetime import datetime, timedelta
from typing import Any

import anyio.to_thread
from attrs import frozen

from flowactor._support.conversions import delay_until
from flowactor._support.durations import duration_or_same
from flowactor.client.connection.system import wall_time
from flowactor.errors import InvalidInput
from flowactor.sync.lazy_connection import connect
from flowactor.tasks.registry import DeclaredTask
from flowactor.workflow import App
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.starting.checks import checked_seconds

Delay = float | timedelta | datetime | str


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


def due_time(delay: Delay, now: datetime) -> datetime:
    """The time at which a task with this delay is due. Raises ``InvalidInput``."""
    if isinstance(delay, datetime):
        return now + timedelta(seconds=delay_until(delay, now.timestamp()))
    return now + timedelta(seconds=checked_seconds("delay", duration_or_same(delay)))


def submit(submission: Submission) -> Any:
    """Start the task's run, and return its handle."""
    if submission.session is not None:
        raise InvalidInput("a session needs an outbox, and the app has none")
    delay = 0.0
    if submission.not_before is not None:
        delay = max(0.0, (submission.not_before - wall_time()).total_seconds())
    client = connect(os.environ.get("FLOWACTOR_CONNECT", "127.0.0.1:7400"))
    return client.start(submission.call, delay=delay)


async def asubmit(submission: Submission) -> Any:
    """Like ``submit``, without blocking the event loop."""
    return await anyio.to_thread.run_sync(submit, submission)
