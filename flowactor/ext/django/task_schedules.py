"""Periodic tasks: turns the option ``schedule`` into schedules, and a task into a ``Call``."""

import functools
from collections.abc import Mapping, Sequence
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

import flowactor as fa
from flowactor.ext.django import conf
from flowactor.ext.django.framework import Task
from flowactor.ext.django.jobs import call_of, find_task, job_of
from flowactor.ext.django.task_arguments import misfit
from flowactor.tasks.adapters import NOT_ENQUEUED, task_schedule


def task_call(task: "Task[..., Any]", args: Sequence[Any], kwargs: Mapping[str, Any]) -> fa.Call:
    """Implement ``fa.call`` for a task. The call is the same whenever it is made.

    Raises:
        InvalidInput: the arguments do not fit, or are not JSON.
    """
    if problem := misfit(task, args, kwargs):
        raise fa.InvalidInput(f"the arguments do not fit the task {task.module_path}: {problem}")
    if task.run_after is not None:
        raise fa.InvalidInput(
            f"fa.call cannot apply the run_after of {task.module_path}: pass delay= to the start"
        )
    try:
        # ``NOT_ENQUEUED`` is a constant placeholder for the time, which each run fills in.
        job = job_of(task, args, kwargs, NOT_ENQUEUED)
    except (TypeError, ValueError) as error:
        raise fa.InvalidInput(
            f"the arguments of {task.module_path} must be JSON: {error}"
        ) from None
    return call_of(job, task)


def task_schedules(config: conf.Config) -> list[fa.Schedule]:
    """Return the schedules in the settings. This imports their tasks.

    Raises:
        ImproperlyConfigured: a schedule is invalid, or its task does not exist.
    """
    schedules: dict[str, fa.Schedule] = {}
    for path, given in config.tasks.schedules():
        where = f"the option 'schedule' of the task {path!r}"
        try:
            task = find_task(path)
            job = job_of(task, (), {}, NOT_ENQUEUED)
            options = config.tasks.of(job.task, job.queue)
            call = functools.partial(task_call, task)
            schedule = task_schedule(path, given, options, call, settings.TIME_ZONE or "UTC")
        except (LookupError, fa.InvalidInput) as error:
            raise ImproperlyConfigured(f"{where}: {error}") from error
        if schedules.setdefault(schedule.name, schedule) is not schedule:
            raise ImproperlyConfigured(
                f"{where}: two schedules are called {schedule.name!r}. Give each its own 'name'"
            )
    return list(schedules.values())
