"""The Django app that owns the bookkeeping tables, and its system checks."""

from collections.abc import Iterator
from typing import Final

from django.apps import AppConfig
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from flowactor.ext.django import conf

_POOL_SIZE: Final = 4
"""The default of psycopg's ``min_size``, which is in turn the default of ``max_size``."""


class FlowactorConfig(AppConfig):
    """Found by Django."""

    name = "flowactor.ext.django"
    label = "flowactor"

    def ready(self) -> None:
        """Let ``manage.py check`` validate the settings."""
        checks.register(_check_settings)
        checks.register(_check_task_options)


def _check_settings(**_: object) -> list[checks.CheckMessage]:
    try:
        config = conf.load()
    except ImproperlyConfigured as error:
        return [checks.Error(str(error), id="flowactor.E001")]
    return [*_check_pools(config), *_check_sqlite(config)]


def _check_task_options(**_: object) -> list[checks.CheckMessage]:
    try:
        config = conf.load()
    except ImproperlyConfigured:
        return []  # ``_check_settings`` reports it
    if not config.has_tasks:
        return []
    from flowactor.ext.django.task_checks import check_tasks

    return list(check_tasks(config))


def _check_pools(config: conf.Config) -> Iterator[checks.CheckMessage]:
    """Warn about connection pools that are smaller than the total concurrency of the queues.

    One node may run all tasks, and each task keeps its connection until it ends.
    """
    tasks = sum(queue.concurrency or 0 for queue in config.queues)
    for alias, database in settings.DATABASES.items():
        if pool := database.get("OPTIONS", {}).get("pool"):
            options = pool if isinstance(pool, dict) else {}
            size = options.get("max_size") or options.get("min_size", _POOL_SIZE)
            if tasks > size:
                yield checks.Warning(
                    f"The option 'concurrency' lets {tasks} tasks run at once, but the connection"
                    f" pool of the database {alias!r} holds only {size} connections, so fewer"
                    " tasks can use it at once. The others wait for a connection.",
                    hint=f"Lower 'concurrency', or raise the pool's 'max_size' to {tasks + 1}, plus"
                    " the number of other steps that run at once. One connection is left to views.",
                    id="flowactor.W001",
                )


def _check_sqlite(config: conf.Config) -> Iterator[checks.CheckMessage]:
    """Warn about SQLite databases with deferred transactions, if the project has tasks.

    A deferred transaction that has read cannot wait for the write lock, whatever its timeout. A
    concurrency of 1 would not help, because views and the outbox write too.
    """
    if not config.has_tasks:
        return
    for alias, database in settings.DATABASES.items():
        is_sqlite = database.get("ENGINE", "").endswith(("sqlite3", "spatialite"))
        is_file = database.get("NAME") != ":memory:"
        mode = database.get("OPTIONS", {}).get("transaction_mode") or "DEFERRED"
        if is_sqlite and is_file and str(mode).upper() == "DEFERRED":
            yield checks.Warning(
                f"Tasks and views use the SQLite database {alias!r} at the same time. A transaction"
                " that reads before it writes can then fail with 'database is locked'.",
                hint='Add "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 30} to'
                f" DATABASES[{alias!r}], so that transactions wait for each other.",
                id="flowactor.W002",
            )
