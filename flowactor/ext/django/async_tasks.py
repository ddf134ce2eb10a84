"""Runs the coroutine of an async task in the event loop that its process shares.

``Task.call`` uses asgiref's ``async_to_sync``, which normally creates a loop for each call. A
client at module level would then keep connections of a loop that has closed.

If a thread was started by ``sync_to_async``, asgiref uses the loop that started it instead. So the
task's thread is made to look like such a thread. It still executes the task's ORM calls, which
gives each task its own connection.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from asgiref.sync import SyncToAsync, iscoroutinefunction

from flowactor.ext.django.framework import Task
from flowactor.extending import shared_asyncio_loop


@contextmanager
def in_shared_loop(task: "Task[..., Any]") -> Iterator[None]:
    """Surround ``task.call``. This does nothing for a task that is not async."""
    if not iscoroutinefunction(task.func):
        yield
        return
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
