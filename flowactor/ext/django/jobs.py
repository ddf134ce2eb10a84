"""Executes a Django task as a run with a single step."""

import socket
import traceback
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final

from django.utils import timezone
from django.utils.module_loading import import_string

import flowactor as fa
from flowactor.ext.django import conf
from flowactor.ext.django.framework import (
    Task,
    TaskContext,
    TaskError,
    TaskResult,
    TaskResultStatus,
    normalize_json,
    signals,
)
from flowactor.extending import as_job, decide_retry, encode_value, is_retryable

_ON_REQUEST: Final = fa.RetryPolicy(non_retryable_error_types=(Exception, fa.StepTimedOut))
"""For a queue without a policy. The step makes an exception for ``RetryAfter``."""


@dataclass(frozen=True)
class Job:
    """The input of the run: a task, given by its import path, with its arguments and options."""

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    backend: str
    queue: str
    priority: int
    run_after: datetime | None
    enqueued_at: datetime


@dataclass
class Progress:
    """The progress of a job's execution. The fields are as in Django's ``TaskResult``."""

    status: TaskResultStatus = TaskResultStatus.READY
    started_at: datetime | None = None
    last_attempted_at: datetime | None = None
    finished_at: datetime | None = None
    worker_ids: list[str] = field(default_factory=list)
    errors: list[TaskError] = field(default_factory=list)
    value: Any = None


def find_task(path: str) -> "Task[..., Any]":
    """Import a task.

    Raises:
        LookupError: the path names something else. A caller must not be able to run any function.
    """
    try:
        task = import_string(path)
    except ImportError as error:
        raise LookupError(f"the task {path} cannot be imported: {error}") from error
    if not isinstance(task, Task):
        raise LookupError(f"{path} is not a task: decorate the function with @task")  # noqa: TRY004
    return task


def result_of(job: Job, result_id: str, progress: Progress) -> "TaskResult[..., Any]":
    """Describe a job to Django. Raises like ``find_task``."""
    task = find_task(job.task).using(
        priority=job.priority, queue_name=job.queue, run_after=job.run_after, backend=job.backend
    )
    result = TaskResult(
        task=task,
        id=result_id,
        status=progress.status,
        enqueued_at=job.enqueued_at,
        started_at=progress.started_at,
        last_attempted_at=progress.last_attempted_at,
        finished_at=progress.finished_at,
        args=job.args,
        kwargs=job.kwargs,
        backend=job.backend,
        errors=list(progress.errors),
        worker_ids=list(progress.worker_ids),
    )
    object.__setattr__(result, "_return_value", progress.value)  # as Django's own backends do
    return result


@fa.step(name="django_task", retry=fa.RetryPolicy(maximum_attempts=1))
def run_task(job: Job) -> Any:
    """Call the task. It is retried if it asks for that, or if its queue has a policy."""
    info, now = fa.step_info(), timezone.now()
    attempts = [socket.gethostname()] * info.attempt
    progress = Progress(TaskResultStatus.RUNNING, now, now, worker_ids=attempts)
    running = result_of(job, info.workflow_id, progress)
    task, sender = running.task, type(running.task.get_backend())

    def finish(status: TaskResultStatus) -> None:
        """A receiver that fails is logged, and does not change the outcome of the task."""
        if getattr(info.reporter, "is_over", False):
            return  # the task was terminated or will be repeated, so this outcome is not stored
        progress.status, progress.finished_at = status, timezone.now()
        signals.task_finished.send_robust(
            sender, task_result=result_of(job, info.workflow_id, progress)
        )

    try:
        signals.task_started.send(sender, task_result=running)
        context = [TaskContext(task_result=running)] if task.takes_context else []
        value = normalize_json(task.call(*context, *job.args, **job.kwargs))
        # The signal must not report a value that the node then refuses.
        encode_value(value, Any, f"result of task {job.task}")
        progress.value = value
    except BaseException as error:
        policy = conf.load().retry.of(job.queue)
        if policy is None:
            is_retried = isinstance(error, fa.RetryAfter)
        else:
            is_retried = is_retryable(error) and not 0 < policy.maximum_attempts <= info.attempt
        decide_retry(is_retried=is_retried)
        if is_retried:
            raise
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        text = "".join(traceback.format_exception(error))
        progress.errors.append(TaskError(exception_class_path=path, traceback=text))
        finish(TaskResultStatus.FAILED)
        raise
    finish(TaskResultStatus.SUCCESSFUL)
    return progress.value


def task_workflow(config: conf.Config) -> object:
    """Return the workflow ``run_task.run``, with the retry policies and timeouts of the queues."""

    @fa.workflow(name=run_task.name)
    async def django_task(job: Job) -> Any:
        retry = config.retry.of(job.queue) or _ON_REQUEST
        seconds = config.start_to_close.of(job.queue)
        return await run_task.options(retry=retry, start_to_close=seconds)(job)

    return as_job(django_task, is_task=True)
