"""The top-level tasks of a run, and how they determine its end.

A run has one main task, and a task for each async handler in progress. Normally it ends when all of
them have ended, with the result or the error of the main task. If a signal handler fails, the other
tasks are cancelled and the run fails with the handler's error.
"""

from typing import Any, Final

from flowactor.workflow.cancellation import Cancelled
from flowactor.workflow.engine.late_changes import LateChanges
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.engine.tasks import CancelStatus, Parent, Task
from flowactor.workflow.guards.endless_loops import describe_loop


class RunTasks:
    """The parent of the run's top-level tasks: the main task and async handlers."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.result: Any = None
        self.error: BaseException | None = None
        self.site = ""  # of the endless loop that ended the run
        self.loop_turns = 0  # how often tasks were resumed in that loop, or 0 without one
        self._scheduler: Final = scheduler
        self._main: Task | None = None
        self._main_ended = False
        self._open = 0  # top-level tasks that have not ended, including the main task
        self._handlers = 0  # handler tasks that were ever started

    @property
    def done(self) -> bool:
        return self._main_ended and not self._open

    def waits_only_for(self, handlers: int) -> bool:
        """True if exactly this many handlers are all that keeps the run open."""
        return self._main_ended and self._open == handlers

    def start(self, body: Any, site: str) -> None:
        """Start the main task. ``body`` is its coroutine, and ``site`` its location in the code."""
        self._open += 1
        self._main = self._scheduler.spawn(
            body, self._scheduler.root_path, self, self._scheduler.root, site
        )

    def start_handler(
        self, body: Any, site: str, parent: Parent | None = None, scope: CancelStatus | None = None
    ) -> Task:
        """Start the task of a handler.

        Handlers are numbered -1, -2 and so on, so their paths never collide with branches of the
        main task. If ``parent`` is given, it must forward the end of the task to
        ``child_finished``.
        """
        self._open += 1
        self._handlers += 1
        path = (*self._scheduler.root_path, -self._handlers)
        status = scope or self._scheduler.root
        return self._scheduler.spawn(body, path, parent or self, status, site)

    def begin_new_handlers(self) -> None:
        """Note that the handlers that start from now on are running for the first time.

        An activation that is executed again may include new messages. Their handlers must not be
        treated as replaying.
        """
        if self._scheduler.replay.repeated_handlers is None:
            self._scheduler.replay.repeated_handlers = self._handlers

    def child_finished(self, task: Task, value: Any, error: BaseException | None) -> None:
        self._open -= 1
        if task is self._main:
            self._main_ended = True
            self.result = value
            # The error of a failed handler takes precedence over the outcome of the main task.
            if self.error is None or isinstance(self.error, Cancelled):
                self.error = error
        elif error is not None and not isinstance(error, Cancelled):
            self.fail(error)
        if self._scheduler.late_changes is not None and self.done:
            self._conclude_continuation(self._scheduler.late_changes)

    def _conclude_continuation(self, late_changes: LateChanges) -> None:
        """The last handler has ended, so the arguments of ``continue_as_new`` are final."""
        if self.error is None and not self._scheduler.root.called:
            try:
                late_changes.conclude()
            except Exception as error:  # noqa: BLE001  # user code computes the arguments
                self.error = error

    def fail(self, error: BaseException) -> None:
        """Fail the run because code outside the main task failed. The main task is cancelled and
        may clean up; then the run ends with ``error``.
        """
        if self.error is None:
            self.error = error
        if self._main is None:  # the run failed before its main task began, as in ``__init__``
            self._main_ended = True
            return
        root = self._scheduler.root
        if not root.called:  # the run has not been cancelled yet
            root.called = True
            root.reason = "a signal handler failed"
            self._scheduler.deliver_cancellation(root)

    def release(self) -> None:
        """Drop the reference to the main task, which refers to this object."""
        self._main = None

    def exit(self, error: BaseException) -> None:
        """End the run now: suspended tasks are closed without waiting for them."""
        self.error = error
        self._main_ended = True
        self._open = 0
        self._scheduler.dispose()

    def end_loop(self, task: Task | None, turns: int) -> None:
        """End the run now: ``task``, by default the main one, was stopped in an endless loop."""
        stopped = task or self._main
        assert stopped is not None, "code that runs has a task"
        error, self.site = describe_loop(stopped, turns, self._scheduler.level)
        self.loop_turns = turns
        self.exit(error)
