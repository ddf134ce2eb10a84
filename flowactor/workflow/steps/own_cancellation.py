"""Cancels the asyncio tasks of an attempt without cancelling the other tasks that they await.

asyncio passes a cancellation on to whatever a task awaits, which may be a cached task that other
work needs. Nothing public says what a task awaits. So for that moment, all other tasks of the event
loop refuse to be cancelled, and their awaiter gets its ``CancelledError`` when its wait ends.

That takes time for each task of the loop. In an outage, a thousand attempts may fail at once, so
their cancellations are collected and made together.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

Task = asyncio.Task[Any]


class Cancellations:
    """The cancellations that are due in the next pass of one event loop."""

    def __init__(self) -> None:
        self._due: dict[Task, None] = {}
        self._own: set[Task] = set()
        self._is_refusing = False

    def add(self, tasks: Iterable[Task], own: Iterable[Task]) -> None:
        """Cancel ``tasks`` soon. The cancellation may pass on to ``own``, but to no other task."""
        if not self._due:
            asyncio.get_running_loop().call_soon(self._cancel_due)
        self._due.update(dict.fromkeys(tasks))
        self._own.update(own)

    def _cancel_due(self) -> None:
        due, own = self._due, self._own
        self._due, self._own = {}, set()
        usual: Final = {task: task.cancel for task in asyncio.all_tasks().difference(due, own)}
        for task, cancel in usual.items():
            task.cancel = partial(self._cancel_unless_refusing, cancel)  # type: ignore[method-assign]
        self._is_refusing = True
        try:
            for task in due:
                task.cancel()
        finally:
            self._is_refusing = False
            for task, cancel in usual.items():
                if getattr(cancel, "__self__", None) is task:
                    del task.cancel
                else:  # somebody else has replaced the method too, as ``steps.host_loop`` does
                    task.cancel = cancel  # type: ignore[method-assign]

    def _cancel_unless_refusing(self, cancel: Callable[[object], bool], msg: object = None) -> bool:
        # Another thread may look this method up now, for the event loop to call it later.
        return not self._is_refusing and cancel(msg)
