"""Reads the setting ``FLOWACTOR``, and the ``OPTIONS`` of flowactor's backends in ``TASKS``.

All of these sources are merged into one ``Config``. None overrides another, so an option that is
given twice must have the same value.
"""

import functools
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import timedelta
from importlib.util import find_spec
from os import PathLike, fspath
from typing import Any, Final

import attrs
from django.conf import global_settings, settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.dispatch import receiver
from django.utils.module_loading import import_string

import flowactor as fa
from flowactor.ext import home, outbox
from flowactor.ext.django.task_options import TaskSettings, checked_settings
from flowactor.tasks.adapters import CONCURRENCY, DURATION, RETENTION, SHARED_KINDS, with_durations

PACKAGE: Final = "flowactor.ext.django"
TIMEOUT_SECONDS: Final = 10
"""The default for each call of ``get_client()``. Gunicorn kills a worker after 30 seconds."""

_ADDRESS: Final = "127.0.0.1:7400"
"""The default of the option ``connect``."""

_KINDS: Final[dict[str, tuple[Any, str]]] = {
    "connect": (str, 'a string such as "127.0.0.1:7400"'),
    "tls": (str | PathLike | None, "the path of a directory"),
    "token": (str, "a string"),
    "app": (str, 'a string such as "shop.workflows:app"'),
    "keys": (str | PathLike | None, "the path of a key file"),
    "compress": (bool, "True or False"),
    "release": (int, "a whole number"),
    "databases": (list | tuple, "a list of aliases from DATABASES"),
    "keep": DURATION,
    "timeout": DURATION,
    "concurrency": (int | Mapping, "a whole number, or a dict with a number for each queue"),
    # Options of tasks, such as ``retry`` and ``expires``, that can be set for whole queues.
    **{
        name: (kind | Mapping, f"{description}, or a dict with a value for each queue")
        for name, (kind, description) in SHARED_KINDS.items()
    },
    "tasks": (Mapping, "a dict with the options of tasks, by path or pattern"),
    "retention": (fa.Retention, "a fa.Retention"),
}
"""The type of each option, and its description for error messages."""


@attrs.frozen
class Config:
    """The validated settings. The guide describes the options.

    Attributes:
        databases: the aliases that have the bookkeeping tables. Empty if the app is not installed.
        queues: the queues of tasks. Empty if no backend in ``TASKS`` uses flowactor.
    """

    databases: tuple[str, ...]
    queues: tuple[fa.Queue, ...]
    connect: str = _ADDRESS
    tls: str | None = None
    token: str = attrs.field(default="", repr=False)
    keys: str | None = None
    compress: bool = False
    app: str = ""
    release: int = 0
    keep: float | timedelta = outbox.KEEP
    timeout: float | timedelta = TIMEOUT_SECONDS
    tasks: TaskSettings = attrs.Factory(TaskSettings)
    retention: fa.Retention = RETENTION

    @property
    def has_tasks(self) -> bool:
        """True if the project uses our backend, and has a tasks framework."""
        return bool(self.queues and (find_spec("django.tasks") or find_spec("django_tasks")))


def load() -> Config:
    """Return the project's configuration.

    Raises:
        ImproperlyConfigured: a setting is invalid.
    """
    return _cached_read()


def _read() -> Config:
    options: dict[str, Any] = {}
    for where, given in _sources():
        for name, value in _checked(where, given).items():
            if options.setdefault(name, value) != value:
                raise ImproperlyConfigured(
                    f"{where} has a different value for {name!r} than FLOWACTOR or an earlier"
                    " backend. A project uses one cluster, so set each option only once"
                )
    for name in ("tls", "keys"):
        if options.get(name) is not None:
            options[name] = fspath(options[name])
    try:
        queues = _queues(options.pop("concurrency", CONCURRENCY))
        shared = {name: options.pop(name) for name in SHARED_KINDS if name in options}
        is_queue = functools.partial(_is_queue, queues)
        options["tasks"] = checked_settings(shared, options.get("tasks", {}), is_queue)
        config = Config(_databases(options.pop("databases", None)), queues, **options)
        outbox.seconds_of("keep", config.keep, may_be_infinite=True)
        if not outbox.seconds_of("timeout", config.timeout):
            raise ImproperlyConfigured("the option 'timeout' must be more than 0")
    except fa.InvalidInput as error:
        raise ImproperlyConfigured(f"the settings of flowactor: {error}") from None
    return config


_cached_read = functools.cache(_read)


@receiver(setting_changed)
def forget(**_: object) -> None:
    """Make ``load`` read the settings again. This replaces the cache instead of clearing it,
    because a thread that is still reading the old settings would store them in it afterwards.
    """
    global _cached_read  # noqa: PLW0603
    _cached_read = functools.cache(_read)


def real_addresses() -> str:
    """Return the option ``connect`` as it is without any ``override_settings``."""
    original = settings._wrapped  # noqa: SLF001  # Django has no public way to undo an override
    # Each override wraps the previous settings. ``settings.configure`` wraps Django's defaults.
    while getattr(original, "default_settings", global_settings) is not global_settings:
        original = original.default_settings
    for _, given in _sources(original):
        if isinstance(given, Mapping) and "connect" in given:
            return str(given["connect"])
    return _ADDRESS


def _backends(source: object = settings) -> dict[str, Mapping[str, Any]]:
    backends: Mapping[str, Mapping[str, Any]] = getattr(source, "TASKS", {})
    return {alias: each for alias, each in backends.items() if _is_backend(each.get("BACKEND", ""))}


def _is_backend(path: str) -> bool:
    """True for our backend, even if this Django cannot import it, and for its subclasses."""
    with suppress(ImportError):
        return _is_ours(path) or any(_is_ours(cls.__module__) for cls in import_string(path).mro())
    return False


def _is_ours(path: str) -> bool:
    return f"{path}.".startswith(f"{PACKAGE}.")


def _sources(source: object = settings) -> Iterator[tuple[str, object]]:
    yield "FLOWACTOR", getattr(source, "FLOWACTOR", {})
    for alias, backend in _backends(source).items():
        yield f"TASKS[{alias!r}]['OPTIONS']", backend.get("OPTIONS", {})


def _checked(where: str, given: object) -> Mapping[str, Any]:
    if not isinstance(given, Mapping):
        raise ImproperlyConfigured(f"{where} must be a dict, not a {type(given).__name__}")
    options = with_durations(given)
    for name, value in options.items():
        if name not in _KINDS:
            raise ImproperlyConfigured(
                f"{where} has the unknown option {name!r}. The options are: {', '.join(_KINDS)}"
            )
        kind, description = _KINDS[name]
        # ``True`` is an instance of ``int``, but it is not a valid number here.
        is_misplaced_bool = isinstance(value, bool) and issubclass(int, kind)
        if not isinstance(value, kind) or is_misplaced_bool:
            raise ImproperlyConfigured(
                f"{where}[{name!r}] must be {description}, but its type is {type(value).__name__}"
            )
    return options


def _queues(concurrency: int | Mapping[str, int]) -> tuple[fa.Queue, ...]:
    """Return the queues of all our backends, each with its limit from ``concurrency``."""
    names = {name for each in _backends().values() for name in each.get("QUEUES") or ["default"]}
    if isinstance(concurrency, Mapping) and any(_allows_any_queue(x) for x in _backends().values()):
        names.update(concurrency)
    limits = dict.fromkeys(names, concurrency) if isinstance(concurrency, int) else concurrency
    if unknown := sorted(set(limits) - names):
        raise ImproperlyConfigured(
            f"the option 'concurrency' names the queue {unknown[0]!r}: add it to QUEUES in TASKS"
        )
    # ``str.__str__`` turns a member of a string enum into its plain value.
    return tuple(
        fa.Queue(str.__str__(name), concurrency=limits.get(name, CONCURRENCY))
        for name in sorted(names)
    )


def _is_queue(queues: tuple[fa.Queue, ...], name: str) -> bool:
    is_any_allowed = any(map(_allows_any_queue, _backends().values()))
    return is_any_allowed or any(queue.name == name for queue in queues)


def _allows_any_queue(backend: Mapping[str, Any]) -> bool:
    """True if ``QUEUES`` is given and empty, which turns off Django's check of queue names."""
    return not backend.get("QUEUES", ["default"])


def _databases(given: list[str] | None) -> tuple[str, ...]:
    """By default, all databases in which ``migrate`` may create the tables, the default first."""
    if not any(map(_is_ours, settings.INSTALLED_APPS)):
        return ()
    if given is not None:
        if unknown := [alias for alias in given if alias not in settings.DATABASES]:
            raise ImproperlyConfigured(
                f"the option 'databases' names {unknown[0]!r}, which is not in DATABASES"
            )
        return tuple(dict.fromkeys(given))
    usable = [
        alias
        for alias, database in settings.DATABASES.items()
        if database.get("ENGINE", "") not in ("", "django.db.backends.dummy")
        and not database.get("TEST", {}).get("MIRROR")  # a replica
    ]
    if router.routers:  # their answer may depend on the tenant of the current request
        usable = home.without_tenant(functools.partial(_migrated, usable))
    return tuple(sorted(usable, key=lambda alias: alias != DEFAULT_DB_ALIAS))


def _migrated(aliases: list[str]) -> list[str]:
    """Return the databases that the routers allow. This runs in a temporary thread."""
    try:
        return [
            alias
            for alias in aliases
            if router.allow_migrate(alias, "flowactor", model_name="start")
        ]
    finally:
        connections.close_all()  # this thread ends
