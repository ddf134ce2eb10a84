"""The backend for ``django.tasks``. Each task is a run, and ``result_ids`` relates their ids.

A task first becomes a row in the outbox (see ``starts``), and the relay then starts its run.

``get_result`` searches the outbox before the cluster, because the relay deletes a row only after
the run exists. This module and ``jobs`` need the tasks framework, so nothing imports them unless a
project uses tasks.
"""

import re
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Final, ParamSpec, TypeVar, cast

import attrs
from django.utils import timezone

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.django import conf
from flowactor.ext.django.clients import get_client
from flowactor.ext.django.framework import (
    BaseTaskBackend,
    InvalidTask,
    Task,
    TaskError,
    TaskResult,
    TaskResultDoesNotExist,
    TaskResultStatus,
)
from flowactor.ext.django.jobs import (
    JobProgress,
    call_of,
    find_task,
    job_of,
    project_time,
    result_of,
)
from flowactor.ext.django.result_ids import workflow_id_of
from flowactor.ext.django.starts import enqueue_row
from flowactor.ext.django.tables import Tables
from flowactor.ext.django.task_signals import signals_named
from flowactor.ext.outbox.tables import load
from flowactor.extending import is_sealed, members_of, refuse_in_workflow
from flowactor.tasks.adapters import JOB_INPUT, NOT_ENQUEUED, TASK_TYPE, Job, ReturnValue

P = ParamSpec("P")
R = TypeVar("R")

_RESULT_ID: Final = re.compile(r"[!-~]{1,200}")
"""``enqueue`` chooses 32 hexadecimal digits, but schedules and callers of ``start`` do not."""
_DELAY_SECONDS_MAX: Final = 70 * 365 * 86_400
"""A ``run_after`` in the year 9999 stands for "never", but the cluster would refuse that delay."""
_ATTEMPTS: Final = ("step_scheduled", "attempt_started")
"""The history events with which an attempt begins."""
_WRAPPERS: Final = {
    "flowactor.errors.NonRetryableError": f"step {TASK_TYPE} raised ",
    "builtins.RuntimeError": "coroutine raised StopIteration",
}
"""The errors that only wrap their cause, with the beginnings of their messages."""


class Backend(BaseTaskBackend):
    """Runs each task on a node. A task that is enqueued in a transaction runs if and only if that
    transaction commits.
    """

    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = True

    def enqueue(
        self, task: "Task[P, R]", args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> "TaskResult[P, R]":
        """Write the task to the outbox, from which a node starts its run."""
        self.validate_task(task)
        try:
            find_task(task.module_path)
        except LookupError as error:
            raise InvalidTask(f"a node could not find this task by its name: {error}") from None
        job = replace(job_of(task, args, kwargs, timezone.now()), backend=str.__str__(self.alias))
        call = call_of(job, task)
        result_id = outbox.new_key(call)
        not_before = 0.0 if job.run_after is None else job.run_after.timestamp()
        not_before = min(not_before, job.enqueued_at.timestamp() + _DELAY_SECONDS_MAX)
        # The result id is also the row's primary key, by which ``_in_outbox`` finds it.
        row = attrs.evolve(outbox.Start.of(call, result_id), key=result_id, not_before=not_before)
        enqueue_row(row)
        result: Any = result_of(job, result_id, JobProgress())
        for signal in signals_named("task_enqueued"):
            signal.send(type(self), task_result=result)
        return cast("TaskResult[P, R]", result)

    async def aenqueue(
        self, task: "Task[P, R]", args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> "TaskResult[P, R]":
        """Like ``enqueue``, for async views, steps and tasks."""
        refuse_in_workflow()
        return await super().aenqueue(task, list(args), dict(kwargs))

    def get_result(self, result_id: str) -> "TaskResult[..., Any]":
        """Look up a task. Its row leaves the outbox only after its run exists, so the outbox has to
        be searched first.

        Raises:
            TaskResultDoesNotExist: there is no such task, or its retention period is over.
            WorldError: the cluster does not answer.
        """
        result_id = str(result_id)
        if not _RESULT_ID.fullmatch(result_id):
            raise TaskResultDoesNotExist(result_id)
        try:
            job, progress = _in_outbox(result_id) or _in_cluster(workflow_id_of(result_id))
            return result_of(job, result_id, progress)
        except (fa.NotFound, fa.InvalidInput, LookupError) as error:
            raise TaskResultDoesNotExist(result_id) from error


def _in_outbox(result_id: str) -> tuple[Job, JobProgress] | None:
    """Look up a task that has a row. The row stays for a moment after its delivery, during which
    the task may even finish.
    """
    for alias in conf.load().databases:
        tables = Tables(alias)
        if not tables.has("starts"):
            continue
        for row in load(tables, "starts", outbox.Start, ("key", "exact", result_id)):
            if is_sealed(row.call):  # after a restore; the handle waits for its delivery
                continue
            call = row.decoded()
            if call.name != TASK_TYPE:
                continue
            if row.attempted:  # its delivery has begun
                with suppress(fa.NotFound, fa.WorldError):
                    return _in_cluster(row.id, row.run_id)
            return fa.decode_value(call.arguments, JOB_INPUT)[0], JobProgress()
    return None


def _in_cluster(workflow_id: str, run_id: str | None = None) -> tuple[Job, JobProgress]:
    """Reconstruct a task's call and its progress from the history of its run."""
    view = get_client().get_handle(workflow_id, run_id).describe()
    if view.workflow_type != TASK_TYPE:
        raise fa.NotFound(f"{workflow_id} is a run of {view.workflow_type}")
    # A run that waits in its queue answers no query, so the job is read from its history.
    result_type: Any = ReturnValue
    run = get_client().get_handle(workflow_id, view.run_id, result_type=result_type)
    events = run.history()
    inputs = [event.value_as(JOB_INPUT)[0] for event in events if event.kind == "input"]
    job = inputs[-1]  # a debounce replaces the input
    progress = JobProgress()
    # A stored call, such as a schedule's, only has a placeholder for this time.
    if job.enqueued_at == NOT_ENQUEUED:
        job = replace(job, enqueued_at=_time(view.started_ns, job))
    if attempts := [event for event in events if event.kind in _ATTEMPTS]:
        progress.status = TaskResultStatus.RUNNING
        progress.started_at = _time(attempts[0].stamp_ns, job)
        progress.last_attempted_at = _time(attempts[-1].stamp_ns, job)
        progress.worker_ids = [f"node {event.node}" for event in attempts]
    if not view.status.is_open:
        progress.finished_at = _time(view.closed_ns, job)
        try:
            progress.value, progress.status = run.result(), TaskResultStatus.SUCCESSFUL
        except fa.RunError as error:
            progress.status, progress.errors = TaskResultStatus.FAILED, [_error(run, error)]
    return job, progress


def _time(stamp_ns: int, job: Job) -> datetime:
    """Convert a time of the cluster, whose clock may be behind the clock of the caller."""
    time = datetime.fromtimestamp(max(stamp_ns / 1e9, job.enqueued_at.timestamp()), UTC)
    return project_time(time)


def _error(run: "fa.sync.WorkflowHandle[Any]", error: fa.RunError) -> TaskError:
    """Describe the task's exception, or the cancellation or termination by an operator."""
    if (failure := run.wait().failure) is not None:
        failure = _as_raised(failure)
        text = "".join(_traceback_lines(failure))
        return TaskError(exception_class_path=failure.error_type, traceback=text)
    name = type(error).__name__
    return TaskError(exception_class_path=f"flowactor.{name}", traceback=f"{name}: {error}\n")


def _as_raised(failure: Any) -> Any:
    """Undo what has happened to the task's exception on its way through the step and the workflow.

    A step wraps errors such as ``SystemExit``, and a coroutine wraps ``StopIteration``. The
    workflow gets ``StepFailed`` in place of a class that it cannot raise.
    """
    wrapper = _WRAPPERS.get(failure.error_type)
    if wrapper and failure.cause is not None and failure.message.startswith(wrapper):
        failure = failure.cause
    return _with_original_classes(failure)


def _with_original_classes(failure: Any) -> Any:
    error_type = failure.error_type
    if error_type == "flowactor.errors.StepFailed" and failure.details:
        error_type = fa.decode_value(failure.details).get("error_type") or error_type
    cause = failure.cause and _with_original_classes(failure.cause)
    return attrs.evolve(failure, error_type=error_type, cause=cause)


def _traceback_lines(failure: Any) -> Iterator[str]:
    """Format a stored failure like a Python traceback, with its causes and group members."""
    if failure.cause is not None:
        yield from _traceback_lines(failure.cause)
        yield "\nThe above exception led to the following exception:\n\n"
    yield "Traceback (most recent call last):\n"
    for frame in failure.traceback:
        yield f'  File "{frame.file}", line {frame.line}, in {frame.function}\n    {frame.text}\n'
    name = failure.error_type.removeprefix("builtins.")
    yield f"{name}: {failure.message}\n" if failure.message else f"{name}\n"
    yield from (f"{note}\n" for note in failure.notes)
    for number, member in enumerate(members_of(failure), 1):
        yield f"+---------------- {number} ----------------\n"
        yield textwrap.indent("".join(_traceback_lines(member)), "| ")
