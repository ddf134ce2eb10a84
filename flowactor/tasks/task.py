"""The object that ``@app.task`` returns."""

import copy
import functools
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Generic, ParamSpec, Self, TypeVar

import attrs

from flowactor.client.connection.system import wall_time
from flowactor.client.handle import WorkflowHandle
from flowactor.errors import InvalidInput, UnknownWorkflowType, WorkflowMisuse
from flowactor.steps.task_modules import DECLARED_IN, importing_module
from flowactor.sync.handle import WorkflowHandle as BlockingHandle
from flowactor.tasks.arguments import TaskArguments
from flowactor.tasks.hosting import must_not_repeat
from flowactor.tasks.jobs import NOT_ENQUEUED, Job
from flowactor.tasks.options import DEFAULT_QUEUE, RETENTION, TaskOptions
from flowactor.tasks.registry import DECLARED, DeclaredTask, job_call
from flowactor.tasks.submitting import Delay, Submission, asubmit, due_time, submit
from flowactor.workflow import App, Queue, Retention, execute_child, now, start_child
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.guards.awaits import watched
from flowactor.workflow.starting.calls import Call, adapt_calls
from flowactor.workflow.starting.queues import place_of

P = ParamSpec("P")
R = TypeVar("R")


@attrs.frozen
class _Choices:
    """What ``using`` can change."""

    queue: str
    priority: int
    key: str | None = None
    delay: Delay | None = None
    session: object | None = None


class Task(DeclaredTask, Generic[P, R]):
    """A function that runs in the background. ``App.task`` creates it.

    Calling a task simply runs its function. In a workflow, await the call: it enqueues the task,
    and returns its result.

    Attributes:
        app: the app that runs it.
        name: its import path, under which it is stored and shown.
        function: the undecorated function.
    """

    function: Callable[P, R]

    def __init__(
        self,
        app: App,
        name: str,
        function: Callable[P, R],
        options: TaskOptions,
        *,
        priority: int = 0,
        retention: Retention | None = None,
    ) -> None:
        functools.update_wrapper(self, function)
        self.app = app
        self.name = name
        self.function = function
        self.options = options
        self.arguments = TaskArguments(function, name)
        # A run without a retention of its own gets the app's.
        self._retention = retention or (None if app.keep else RETENTION)
        self._choices = _Choices(options.queue or DEFAULT_QUEUE, priority)
        DECLARED[name] = self
        DECLARED_IN[name] = importing_module()

    def using(
        self,
        *,
        delay: Delay | None = None,
        queue: Queue | str | None = None,
        key: str | None = None,
        priority: int | None = None,
        session: object | None = None,
    ) -> Self:
        """Return the same task with other settings for ``enqueue``. None keeps a setting.

        Args:
            delay: how long the task waits before it joins its queue, or the time at which it does.
            queue: another of the app's queues.
            key: the task's key in the queue. Keys take turns, and each is limited by ``per_key``.
            priority: tasks with higher priorities start first.
            session: a SQLAlchemy session. The task runs if and only if its transaction commits.

        Raises:
            InvalidInput: a setting is invalid.
        """
        name = queue.name if isinstance(queue, Queue) else queue
        known = [each.name for each in self.app.queues]
        if name is not None and name not in known:
            raise InvalidInput(
                f"task {self.name}: the app has no queue {name!r:.80}. Add it to"
                f" fa.App(queues=[...]). The app's queues are: {', '.join(known)}"
            )
        place_of(name or self._choices.queue, key, priority)
        if delay is not None:
            due_time(delay, NOT_ENQUEUED)  # only to validate it
        given: dict[str, Any] = {
            "delay": delay,
            "queue": name,
            "key": key,
            "priority": priority,
            "session": session,
        }
        changes = {option: value for option, value in given.items() if value is not None}
        variant = copy.copy(self)
        variant._choices = attrs.evolve(self._choices, **changes)  # noqa: SLF001  # the same class
        return variant

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> BlockingHandle[Any]:
        """Store a call of the task, which a node then executes. Returns the handle of its run.

        Raises:
            InvalidInput: the arguments do not fit the function or its type hints.
            WorkflowMisuse: the caller is workflow code, which must await ``aenqueue``.
            Unavailable: no node answers, and no outbox can take the task.
            ConfigurationError: a test would reach a cluster that it has not started or named.
        """
        if ACTIVE.scheduler is not None:
            raise WorkflowMisuse(
                f"a workflow cannot block in enqueue: write 'await {self._short}.aenqueue(...)'"
            )
        return submit(self._submission(args, kwargs))

    def aenqueue(
        self, /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, WorkflowHandle[Any]]:
        """Like ``enqueue``, for async code. In a workflow, it enqueues the task exactly once, and
        returns a ``RunHandle``. The task runs even if the workflow ends first.
        """
        if ACTIVE.scheduler is None:
            return asubmit(self._submission(args, kwargs))
        body = self._as_child(args, kwargs, to_end=False)
        return watched(body, f"{self._short}.aenqueue", sys._getframe(1), "")  # noqa: SLF001

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        if ACTIVE.scheduler is None:
            return self.function(*args, **kwargs)
        body = self._as_child(args, kwargs, to_end=True)
        awaitable: Any = watched(body, self._short, sys._getframe(1), "task ")  # noqa: SLF001
        result: R = awaitable
        return result

    def __flowactor_at_most_once__(self) -> bool:
        """Lets ``AtMostOnceWork`` recognize the workflows that enqueue such a task."""
        return must_not_repeat(self.function, self.options)

    def __repr__(self) -> str:
        return f"<task {self.name}>"

    @property
    def _short(self) -> str:
        return str(vars(self)["__name__"])

    def _submission(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Submission:
        delay, enqueued_at = self._choices.delay, wall_time()
        not_before = None if delay is None else due_time(delay, enqueued_at)
        arguments = self.arguments.encode(args, kwargs)
        call = self._call(arguments, enqueued_at, not_before)
        return Submission(self.app, self, arguments, call, not_before, self._choices.session)

    async def _as_child(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], *, to_end: bool
    ) -> Any:
        """The input has no absolute time, so that the retry of a failed run finds the same call."""
        if self._choices.session is not None:
            raise WorkflowMisuse(f"task {self.name}: a workflow cannot use a session")
        delay = timedelta()
        if self._choices.delay is not None:
            started = now()
            delay = due_time(self._choices.delay, started) - started
        call = self._call(self.arguments.encode(args, kwargs), NOT_ENQUEUED, NOT_ENQUEUED + delay)
        try:
            if to_end:
                return await execute_child(call, delay=delay)
            return await start_child(call, delay=delay, on_parent_close="abandon")
        except UnknownWorkflowType:
            raise UnknownWorkflowType(
                f"no node runs tasks, so {self.name} cannot be enqueued: list this workflow in the"
                " app that declares the task, and run that app"
            ) from None

    def _call(self, arguments: bytes, enqueued_at: datetime, run_after: datetime | None) -> Call:
        queue, priority = self._choices.queue, self._choices.priority
        job = Job(self.name, [arguments], {}, "", queue, priority, run_after, enqueued_at)
        call = job_call(job, queue, self._retention, self._choices.key)
        return attrs.evolve(
            call, result_type=self.arguments.returns, compared_by=self.arguments.compared_by
        )


def stored_call(task: Task[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
    """Implement ``fa.call`` for a task. The call is the same whenever it is made.

    Raises:
        InvalidInput: the arguments do not fit, or the task has a setting that a call cannot keep.
    """
    choices = task._choices  # noqa: SLF001  # one module, one owner
    if choices.delay is not None or choices.session is not None:
        raise InvalidInput(
            f"fa.call cannot apply the delay or the session of {task.name}: pass them to the start"
        )
    return task._call(task.arguments.encode(args, kwargs), NOT_ENQUEUED, None)  # noqa: SLF001


@adapt_calls
def _call_of_task(target: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call | None:
    return stored_call(target, args, kwargs) if isinstance(target, Task) else None
