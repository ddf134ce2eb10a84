"""Builds the ``App`` of a Django project."""

import functools
from collections.abc import Iterable
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

from django.conf import settings
from django.db import connections

import flowactor as fa
from flowactor.ext import databases, outbox
from flowactor.ext.django import conf, destination
from flowactor.ext.django.hook import OwnConnections
from flowactor.ext.django.tables import Tables
from flowactor.extending import adapt_calls


def make_app(
    workflows: Iterable[Any] = (),
    *,
    queues: Iterable[fa.Queue] = (),
    schedules: Iterable[fa.Schedule] = (),
    around: Iterable[Any] = (),
    **options: Any,
) -> fa.App:
    """Return an ``App`` for this Django project. It takes the same arguments as ``fa.App``.

    Besides ``workflows``, the app runs the project's tasks and starts the runs in the outbox of
    each database. It closes the database connections of a step when the step ends. Its async steps
    run under asyncio, unless you pass ``loop``. A queue in ``queues`` replaces the task queue of
    the same name.

    Raises:
        ConfigurationError: as for ``fa.App``, or a cron schedule lacks its time zone although
            ``TIME_ZONE`` is not UTC.
        ImproperlyConfigured: a setting is invalid.
    """
    config = conf.load()
    workflows, queues = _listed("workflows", workflows), _listed("queues", queues)
    schedules, around = _listed("schedules", schedules), _listed("around", around)
    # Each database has an outbox: tables of starts and messages that commit with the project's
    # transactions. A scheduled workflow, the relay, delivers their rows to the cluster.
    for alias in config.databases:
        databases.warn_if_untested(connections[alias].vendor, repr(alias))
        name, route = destination.relay_name(alias), functools.partial(destination.route_to, alias)
        tables = Tables(alias)
        relay, schedule = outbox.relay_of(
            name,
            tables.use,
            config.keep,
            "asyncio",
            tables.listen,
            call_tables=tables.call_on_new_connection,
            route=route,
        )
        workflows.append(relay)
        schedules.append(schedule)
    if config.has_tasks:
        from flowactor.ext.django.task_schedules import task_schedules

        replaced = {getattr(queue, "name", None) for queue in queues}
        queues += [queue for queue in config.queues if queue.name not in replaced]
        schedules += task_schedules(config)
        config.tasks.import_errors()  # checks the exception classes that the task options name
    app = fa.App(
        workflows,
        queues=queues,
        schedules=schedules,
        around=[OwnConnections(), *around],
        **{"loop": "asyncio", "release": config.release, **options},
    )
    if config.has_tasks:
        from flowactor.ext.django.jobs import DjangoTasks  # needs ``django.tasks``
        from flowactor.tasks.adapters import add_framework

        add_framework(app, DjangoTasks())
    _check_zones(app.schedules)
    return app


@adapt_calls
def _call_of_task(target: object, args: tuple[Any, ...], kwargs: dict[str, Any]) -> fa.Call | None:
    """Let ``fa.call`` and ``fa.Schedule`` accept a task. The project may lack a tasks framework, so
    nothing is imported for other targets.
    """
    task: Any = target
    if not (hasattr(task, "enqueue") and hasattr(task, "module_path")):
        return None
    from flowactor.ext.django.task_schedules import task_call

    return task_call(task, args, kwargs)


def _check_zones(schedules: Iterable[fa.Schedule]) -> None:
    """Refuse schedules that default to UTC although the project has another ``TIME_ZONE``.
    Following that setting instead would move the schedules that already exist.
    """
    zone = settings.TIME_ZONE
    for schedule in schedules:
        if schedule.has_default_timezone and zone and not _is_utc(zone):
            raise fa.ConfigurationError(
                f"the schedule {schedule.name} has no timezone, so it would follow UTC, although"
                f" TIME_ZONE is {zone!r}. For local time, pass timezone=settings.TIME_ZONE. To"
                ' keep UTC, pass timezone="UTC"'
            )


def _is_utc(name: str) -> bool:
    """True if the zone agrees with UTC in winter and in summer."""
    zone = ZoneInfo(name)
    return not any(datetime(2025, month, 1, tzinfo=zone).utcoffset() for month in (1, 7))


def _listed(name: str, given: object) -> list[Any]:
    if isinstance(given, str | type) or not isinstance(given, Iterable):
        raise fa.ConfigurationError(f"make_app: {name} is {given!r:.80}, but it must be a list")
    return list(given)
