"""Joins the tasks of ``@app.task`` and the tasks of a framework in the one workflow of an app."""

import functools
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, Protocol

from flowactor.codec.values import decode_value
from flowactor.identity import TASK_TYPE
from flowactor.tasks.attempts import run_attempt
from flowactor.tasks.jobs import JOB_INPUT, Job
from flowactor.tasks.options import TaskOptions
from flowactor.tasks.registry import DeclaredTask, Registry, run_task
from flowactor.tasks.sources import BoundJob, TaskSource
from flowactor.workflow import App
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.steps.transactional import has_single_attempt


class Framework(TaskSource, Protocol):
    """The tasks of another framework, such as Django."""

    @property
    def body(self) -> Callable[[Job], Any]:
        """The function that a child process imports. It must execute both kinds of jobs."""

    def values_of(self, option: str) -> Iterable[Any]:
        """Every value that one of its tasks may have for an option."""

    def declaration_of(self, item: object) -> tuple[object, TaskOptions] | None:
        """The function and the options of an object, or None unless it is one of its tasks."""

    def may_use_processes(self) -> bool:
        """False while the option ``process`` must be ignored."""


class AppTasks:
    """The ``TaskHost`` of an app."""

    def __init__(
        self, app: App, tasks: Mapping[str, DeclaredTask], framework: Framework | None
    ) -> None:
        self._app: Final = app
        self._tasks: Final = tasks
        self._registry: Final = Registry(tasks)
        self._framework: Final = framework

        # A child process has no app, and imports the wrapped function by its name instead.
        @functools.wraps(framework.body if framework else run_task.function)
        def body(job: Job) -> object:
            return run_attempt(self, job)

        self.body: Callable[[Job], Any] = body

    def _source(self, job: Job) -> TaskSource:
        return self._framework if job.backend and self._framework else self._registry

    def bind(self, job: Job, *, checks_arguments: bool) -> BoundJob:
        """See ``TaskSource``."""
        return self._source(job).bind(job, checks_arguments=checks_arguments)

    def form_of(self, job: Job) -> str | None:
        """See ``TaskSource``."""
        return self._source(job).form_of(job)

    def scheduled_job(self, job: Job, workflow_id: str) -> Job | None:
        """See ``TaskSource``."""
        return self._source(job).scheduled_job(job, workflow_id)

    def may_use_processes(self) -> bool:
        """See ``KindSource``."""
        return self._framework is None or self._framework.may_use_processes()

    def loaded(self, job: Job) -> object:
        """See ``KindSource``."""
        return self._registry.loaded(job.task)

    def has_queue(self, name: str) -> bool:
        """See ``TaskHost``."""
        return any(queue.name == name for queue in self._app.queues)

    def is_at_most_once(self, call: Call | None) -> bool:
        """True for the call of a task that ``must_not_repeat``. If the call is unknown, or this
        node cannot read it, any such task counts.
        """
        if call is None:
            return self._may_have_at_most_once_task()
        if call.name != TASK_TYPE:
            return False
        try:
            (job,) = decode_value(call.arguments, JOB_INPUT)
            # A task of ``@app.task`` may not be imported yet.
            if job.backend and not self._may_have_at_most_once_task():
                return False
            bound = self.bind(job, checks_arguments=False)
        except Exception:  # noqa: BLE001  # importing a task runs the project's code
            return self._may_have_at_most_once_task()
        return must_not_repeat(bound.function, bound.options)

    def is_at_most_once_framework_task(self, item: object) -> bool:
        """True if the object is one of the framework's tasks, and it ``must_not_repeat``."""
        declaration = self._framework.declaration_of(item) if self._framework else None
        return declaration is not None and must_not_repeat(*declaration)

    def _may_have_at_most_once_task(self) -> bool:
        if any(must_not_repeat(task.function, task.options) for task in self._tasks.values()):
            return True
        if self._framework is None:
            return False
        return any(self._framework.values_of("at_most_once")) or any(
            policy.rule().is_single for policy in self._framework.values_of("retry")
        )


def must_not_repeat(function: object, options: TaskOptions) -> bool:
    """True if a task has the option ``at_most_once``, or a single attempt."""
    if options.at_most_once:
        return True
    return options.retry is not None and has_single_attempt(function, options.retry.rule())
