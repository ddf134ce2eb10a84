"""``fa.App``: the engine's app, with the decorator that declares tasks.

Tasks need the client, Trio and asyncio. Their modules are imported late, so that a program that
only defines workflows starts quickly.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, ParamSpec, Protocol, TypedDict, TypeVar, Unpack, overload

from flowactor.client.hosts import HOSTS
from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.identity import TASK_TYPE, TASK_VERSION
from flowactor.tasks.options import (
    CONCURRENCY,
    DEFAULT_QUEUE,
    TaskOptions,
    check_value,
    error_class,
    with_durations,
)
from flowactor.tasks.periodic import listed_schedules, name_of, task_schedule
from flowactor.workflow import Queue, Retention, RetryPolicy, Schedule, Step
from flowactor.workflow import app as engine
from flowactor.workflow.attributes import encode_retention
from flowactor.workflow.definition import WorkflowDefinition, definition_of
from flowactor.workflow.engine.signatures import looks_async
from flowactor.workflow.namesakes import importable_name
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.starting.queues import place_of

if TYPE_CHECKING:
    from flowactor.tasks.hosting import AppTasks, Framework
    from flowactor.tasks.task import Task

P = ParamSpec("P")
R = TypeVar("R")


class TaskKeywords(TypedDict, total=False):
    """The keywords of ``App.task``."""

    retry: RetryPolicy | None
    retry_on: Sequence[type[Exception] | str] | None
    start_to_close: float | timedelta | str | None
    expires: float | timedelta | str | None
    process: bool
    at_most_once: bool
    on: str | None
    queue: Queue | str | None
    priority: int
    retention: Retention | None
    cron: str | Sequence[str] | None
    every: float | timedelta | str | None
    timezone: str | None
    schedule: Mapping[str, Any] | Sequence[Mapping[str, Any]] | None


class _Decorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> Task[P, R]: ...


class App(engine.App):
    __doc__ = engine.App.__doc__

    @functools.cached_property
    def tasks(self) -> dict[str, Task[..., Any]]:
        """The tasks that ``task`` has declared, by their names."""
        return {}

    _host: AppTasks | None = None
    _default_queues: frozenset[str] = frozenset()
    """The names of the queues that only tasks have named, and that have the default limit."""

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task(self, /, **options: Unpack[TaskKeywords]) -> _Decorator: ...
    def task(
        self, function: Callable[..., Any] | None = None, /, **options: Unpack[TaskKeywords]
    ) -> Any:
        """Declare a function as a background task. A plain function runs in a thread, and an async
        function under asyncio.

        Args:
            function: the function, when used without parentheses.
            retry: the retry policy. By default, an error fails the task.
            retry_on: the errors to retry, as classes or import paths. Without ``retry``, the task
                gets four attempts.
            start_to_close: the time limit of each attempt.
            expires: no attempt begins later than this after the task was due.
            process: run the task in a separate process.
            at_most_once: an interrupted attempt fails the task, instead of being repeated.
            on: the label of the workers that run the task. By default, nodes run it.
            queue: its queue; ``"default"`` if omitted. A queue that the app does not define runs
                ten tasks at once.
            priority: tasks with higher priorities start first; the default is 0.
            retention: how long it is kept once it has finished. The default is the app's
                retention, or else 7 days, and 30 days after a failure.
            cron: also run the task at these times, without arguments.
            every: also run the task at this interval, without arguments.
            timezone: the time zone of ``cron``; UTC by default.
            schedule: a dict with the keywords of ``Schedule`` and with ``name``, ``args`` and
                ``kwargs``, or a list of such dicts.

        Raises:
            ConfigurationError: ``function`` cannot be a task, or an option is invalid.
        """

        def decorate(function: Callable[..., Any]) -> Task[..., Any]:
            name = _name_of(function)
            try:
                return self._declare(name, function, dict(options))
            except (InvalidInput, ConfigurationError) as error:
                raise ConfigurationError(f"task {name}: {error}") from None

        return decorate if function is None else decorate(function)

    def _declare(
        self, name: str, function: Callable[..., Any], given: dict[str, Any]
    ) -> Task[..., Any]:
        from flowactor.tasks.task import Task

        if unknown := [key for key in given if key not in TaskKeywords.__annotations__]:
            known = ", ".join(TaskKeywords.__annotations__)
            raise InvalidInput(f"the option {unknown[0]!r} is unknown. The options are: {known}")
        priority, retention = given.pop("priority", 0), given.pop("retention", None)
        encode_retention(retention)
        queue = DEFAULT_QUEUE if given.get("queue") is None else given["queue"]
        place_of(queue, None, priority)
        options = _options_of(given | {"queue": getattr(queue, "name", queue)})
        self._check_function(name, function, options)
        task = Task(self, name, function, options, priority=priority, retention=retention)
        is_new_queue = all(each.name != options.queue for each in self.queues)
        queues, schedules = self._queues_with(queue), self._schedules_with(task)
        is_changed = (queues, schedules) != (self.queues, self.schedules)
        if (is_changed or self._host is None) and any(host.app is self for host in HOSTS):
            raise InvalidInput(
                "the app is already running, so it is too late to declare its first task, a queue"
                " or a schedule. Import this module at startup, in the module that --app names"
            )
        if is_changed:
            self._redeclare(queues, schedules)
        if isinstance(queue, Queue):
            self._default_queues -= {queue.name}
        elif is_new_queue:
            self._default_queues |= {queue}
        self._host_tasks()
        self._offer_to_workers(options.on)
        self.tasks[name] = task
        return task

    def _check_function(
        self, name: str, function: Callable[..., Any], options: TaskOptions
    ) -> None:
        is_top_level = ":" not in name
        if name in self.tasks and not is_top_level:  # at the top level, its module was reloaded
            raise InvalidInput("the app already has this task: give each its own __qualname__")
        if options.process and not is_top_level:
            raise InvalidInput(
                "with process=True, define it at the top of its module, so that another process"
                " can import it"
            )
        if looks_async(function) and self._uses_trio:
            raise InvalidInput(
                "async tasks run under asyncio, but the app's loop or its lifespan is Trio's. Pass"
                ' loop="asyncio" to fa.App, or make the task a plain function that calls trio.run'
            )

    def _schedules_with(self, task: Task[..., Any]) -> tuple[Schedule, ...]:
        """The app's schedules, with the task's in place of those of an earlier definition."""
        from flowactor.tasks.task import stored_call

        earlier = self.tasks.get(task.name)
        given = listed_schedules(earlier and earlier.options.schedule)
        replaced = {name_of(task.name, each) for each in given}
        schedules = {each.name: each for each in self.schedules if each.name not in replaced}
        call_of = functools.partial(stored_call, task)
        for each in listed_schedules(task.options.schedule):
            schedule = task_schedule(task.name, each, task.options, call_of)
            if schedules.setdefault(schedule.name, schedule) is not schedule:
                raise InvalidInput(
                    f"two schedules are called {schedule.name!r}. Give each its own 'name'"
                )
        return tuple(schedules.values())

    def _queues_with(self, queue: Queue | str) -> tuple[Queue, ...]:
        """The app's queues, including one that a task has named or defined."""
        queues = {each.name: each for each in self.queues}
        if isinstance(queue, str):
            queues.setdefault(queue, Queue(queue, concurrency=CONCURRENCY))
        elif queues.get(queue.name, queue) == queue or queue.name in self._default_queues:
            queues[queue.name] = queue
        else:
            raise InvalidInput(f"the app already has the queue {queue.name} with other limits")
        return tuple(queues.values())

    def _host_tasks(self, framework: Framework | None = None) -> None:
        """Register the workflow of all tasks, unless the app has it."""
        from flowactor.tasks.hosting import AppTasks
        from flowactor.tasks.workflow import task_workflow

        if self._host is None:
            self._host = AppTasks(self, self.tasks, framework)
            self._add_workflows([task_workflow(self._host)])

    def _offer_to_workers(self, label: str | None) -> None:
        """Steps are otherwise built on demand, but a worker must know its steps in advance."""
        from flowactor.tasks.workflow import placed_step

        assert self._host is not None
        body = self._host.body
        if label and not any(step.on == label and step.function is body for step in self.steps):
            self.steps += tuple(placed_step(self._host, label, process=x) for x in (False, True))

    def _without_workflows(self) -> None:
        # Such an app is meant for tasks, even if their modules have not been imported yet.
        if all(queue.name != DEFAULT_QUEUE for queue in self.queues):
            self._default_queues = frozenset({DEFAULT_QUEUE})
            self._redeclare(self._queues_with(DEFAULT_QUEUE), self.schedules)
        self._host_tasks()

    @property
    def is_blank(self) -> bool:
        """True if it was given nothing to run. Its nodes change no queue and remove no schedule."""
        workflows = [name for name, _ in self.registered if name != TASK_TYPE]
        queues = [queue for queue in self.queues if queue.name not in self._default_queues]
        return not (workflows or queues or self.schedules or self.tasks)

    def _stand_in(self, workflow_type: str, version: int) -> WorkflowDefinition | None:
        # Registering the type in every app instead would give tasks to the nodes of other apps.
        if (workflow_type, version) != (TASK_TYPE, TASK_VERSION):
            return None
        from flowactor.tasks.registry import run_task

        return definition_of(run_task.run)

    def _is_at_most_once_task(self, call: Call | None) -> bool:
        return self._host is not None and self._host.is_at_most_once(call)

    def _is_at_most_once_framework_task(self, item: object) -> bool:
        return self._host is not None and self._host.is_at_most_once_framework_task(item)


def add_framework(app: App, framework: Framework) -> None:
    """Let a new app run the tasks of another framework too."""
    app._host_tasks(framework)  # noqa: SLF001  # one module, one owner
    for label in sorted(set(framework.values_of("on"))):
        app._offer_to_workers(label)  # noqa: SLF001


def _name_of(function: Any) -> str:
    """The path of a task. A function that is not at the top of its module gets ``outer:inner``."""
    from flowactor.tasks.task import Task

    inner = inspect.unwrap(function) if callable(function) else None
    if isinstance(function, Step | Task) or not inspect.isfunction(inner):
        raise ConfigurationError(f"@app.task needs a function, not {function!r:.80}")
    is_generator = inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner)
    is_method = inner.__code__.co_varnames[: inner.__code__.co_argcount][:1] == ("self",)
    if is_generator or is_method or inner.__name__ == "<lambda>":
        raise ConfigurationError(
            f"{inner.__qualname__} cannot be a task. A task is a function with a name that returns"
            " its result. It must not yield, and its first parameter must not be self"
        )
    within_module = function.__qualname__.replace(".<locals>", "").replace(".", ":")
    return f"{importable_name(function.__module__)}.{within_module}"


def _options_of(given: dict[str, Any]) -> TaskOptions:
    """Validate the keywords. ``cron``, ``every`` and ``timezone`` become one more schedule."""
    options = {name: value for name, value in with_durations(given).items() if value is not None}
    times = {name: options.pop(name) for name in ("cron", "every", "timezone") if name in options}
    for name, value in options.items():
        check_value(f"the option {name!r}", name, value)
    if "retry_on" in options:
        options["retry_on"] = tuple(map(error_class, options["retry_on"]))
    if times:
        options["schedule"] = [times, *listed_schedules(options.get("schedule"))]
    return TaskOptions(**options)
