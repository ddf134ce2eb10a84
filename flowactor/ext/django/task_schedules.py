"""Periodic tasks: turns the option ``schedule`` into schedules, and a task into a ``Call``."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import attrs
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.django import conf
from flowactor.ext.django.framework import Task
from flowactor.ext.django.jobs import NOT_ENQUEUED, call_of, find_task, job_of
from flowactor.ext.django.schedule_settings import default_name, given_schedules
from flowactor.ext.django.task_arguments import misfit

_KEYS: Final = (
    *(each.name for each in attrs.fields(fa.Schedule) if each.kw_only),
    "name",
    "args",
    "kwargs",
)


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
    for path, given in given_schedules(config):
        where = f"the option 'schedule' of the task {path!r}"
        try:
            schedule = _schedule(path, given)
            _check_jitter(config, path, schedule)
        except (LookupError, fa.InvalidInput) as error:
            raise ImproperlyConfigured(f"{where}: {error}") from error
        if schedules.setdefault(schedule.name, schedule) is not schedule:
            raise ImproperlyConfigured(
                f"{where}: two schedules are called {schedule.name!r}. Give each its own 'name'"
            )
    return list(schedules.values())


def _schedule(path: str, given: object) -> fa.Schedule:
    if not isinstance(given, Mapping) or given.keys() - set(_KEYS):
        raise fa.InvalidInput(
            f"{given!r:.80} must be a dict with some of these keys: {', '.join(_KEYS)}"
        )
    options = dict(given)
    name = options.pop("name", default_name(path))
    args = options.pop("args", ())
    kwargs = options.pop("kwargs", {})
    if not (isinstance(args, list | tuple) and isinstance(kwargs, Mapping)):
        raise fa.InvalidInput("'args' must be a list, and 'kwargs' a dict")
    if "cron" in options:
        options.setdefault("timezone", settings.TIME_ZONE or "UTC")
    call = task_call(find_task(path), args, kwargs)
    # This attribute lets any deploy change or remove the schedule, without a higher ``release``.
    return fa.Schedule(
        name, call.with_options({"attributes": {"follows_deploys": True}}), **options
    )


def _check_jitter(config: conf.Config, path: str, schedule: fa.Schedule) -> None:
    """A task's wait counts from its scheduled time, so the jitter alone could make it expire."""
    job = job_of(find_task(path), (), {}, NOT_ENQUEUED)
    expires = config.tasks.of(job.task, job.queue).expires
    if expires is None:
        return
    limit = outbox.seconds_of("expires", expires, may_be_infinite=True)
    if schedule.jitter >= limit:
        raise fa.InvalidInput(
            f"its 'jitter' ({schedule.jitter:g} s) must be less than the task's 'expires'"
            f" ({limit:g} s), or some runs would expire before they start. Lower 'jitter', or"
            " raise 'expires'"
        )
