"""Runs the coroutine of an async task in the event loop that its process shares.

``Task.call`` uses asgiref's ``async_to_sync``, which normally creates a loop for each call. A
client at module level would then keep connections of a loop that has closed.

If a thread was started by ``sync_to_async``, asgiref uses the loop that started it instead. So the
task's thread is made to look like such a thread. It still executes the task's ORM calls, which
gives each task its own connection.

That loop outlives the attempt, so the coroutine runs inside ``extending.as_async_body``.
"""

import functools
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from asgiref.sync import SyncToAsync, iscoroutinefunction

from flowactor.ext.django.framework import Task
from flowactor.ext.django.task_copies import copy_of_task
from flowactor.extending import as_async_body, shared_asyncio_loop


def call_task(task: "Task[..., Any]", /, *args: Any, **kwargs: Any) -> object:
    """Call a task, which may be async, in the thread of its step."""
    if not iscoroutinefunction(task.func):
        return task.call(*args, **kwargs)

    @functools.wraps(task.func)
    async def body(*args: Any, **kwargs: Any) -> object:
        return await as_async_body(task.func(*args, **kwargs))

    with _in_shared_loop():
        return copy_of_task(task, func=body).call(*args, **kwargs)


@contextmanager
def _in_shared_loop() -> Iterator[None]:
    thread_state = vars(SyncToAsync.threadlocal)
    before = dict(thread_state)
    with shared_asyncio_loop() as loop:
        if loop is not None:
            thread_state.update(main_event_loop=loop, main_event_loop_pid=os.getpid())
        try:
            yield
        finally:
            thread_state.clear()
            thread_state.update(before)
