"""Builds the ``App`` of a Django project."""

from collections.abc import Iterable
from importlib.util import find_spec
from typing import Any

from django.db import DEFAULT_DB_ALIAS

import flowactor as fa
from flowactor.ext import outbox
from flowactor.ext.django import conf
from flowactor.ext.django.hook import OwnConnections
from flowactor.ext.django.tables import Tables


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
        ConfigurationError: as for ``fa.App``.
        ImproperlyConfigured: a setting is invalid.
    """
    config = conf.load()
    workflows, queues = _listed("workflows", workflows), _listed("queues", queues)
    schedules, around = _listed("schedules", schedules), _listed("around", around)
    for alias in config.databases:
        name = "django_outbox" if alias == DEFAULT_DB_ALIAS else f"django_outbox_{alias}"
        relay, schedule = outbox.relay_of(name, Tables(alias).use, config.keep, "asyncio")
        workflows.append(relay)
        schedules.append(schedule)
    if config.queues and find_spec("django.tasks"):
        from flowactor.ext.django.jobs import run_task

        replaced = {getattr(queue, "name", None) for queue in queues}
        queues += [queue for queue in config.queues if queue.name not in replaced]
        workflows.append(run_task)
    return fa.App(
        workflows,
        queues=queues,
        schedules=schedules,
        around=[OwnConnections(), *around],
        **{"loop": "asyncio", "release": config.release, **options},
    )


def _listed(name: str, given: object) -> list[Any]:
    if isinstance(given, str | type) or not isinstance(given, Iterable):
        raise fa.ConfigurationError(f"make_app: {name} is {given!r:.80}, it must be a list")
    return list(given)
