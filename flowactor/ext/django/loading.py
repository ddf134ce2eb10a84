"""Imports the project's modules in a process that executes tasks.

``django.setup()`` imports only the models and what ``AppConfig.ready`` names. A web server also
imports the middleware, the URLconf with its views, and the template tags. Any of these may connect
a receiver, and a task that ran without it would succeed and silently do less.

So ``load_project`` imports them before the first task, together with the modules that are known to
have tasks. It is called in the main thread wherever the host allows that, because some modules can
only be imported there.

**Why not in** ``make_app``. The views often import the module that calls it, and ``migrate`` must
work while the views cannot be imported yet.

**Why a failure is only logged.** A machine for tasks may lack a library that only the views need.
"""

import asyncio
import functools
import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Final

import attrs
from django import db
from django.apps import apps
from django.conf import settings
from django.core import checks
from django.utils.module_loading import import_string, module_has_submodule

import flowactor as fa
from flowactor._support.import_decimals import noting_decimals
from flowactor.ext import system
from flowactor.ext.django import conf
from flowactor.ext.django.task_options import is_pattern
from flowactor.tasks.adapters import import_module_of

_LOGGER: Final = logging.getLogger("flowactor")
_SETUP_SECONDS: Final = 30
"""How long a task waits for ``django.setup()`` if its node was started in ``AppConfig.ready``."""
_TEMPORARY_ERRORS: Final = (db.Error, ConnectionError, TimeoutError, fa.WorldError)
_RETRY_PAUSE_FACTOR: Final = 20
"""After a failed retry, the next one waits this many times as long as the retry took."""

_Part = tuple[str, Callable[[], object]]
"""The description of a part of the project, and the function that imports it."""


@attrs.define
class _Progress:
    """How far this process has come.

    Attributes:
        to_retry: the parts whose import needs something that was down, such as the database.
    """

    lock: "threading.RLock" = attrs.Factory(threading.RLock)
    is_loaded: bool = False
    to_retry: list[_Part] = attrs.Factory(list)
    retry_at: float = 0.0

    def has_work(self) -> bool:
        return not self.is_loaded or (bool(self.to_retry) and system.now() >= self.retry_at)


_PROGRESS: Final = _Progress()


def load_project() -> None:
    """Import the project, unless this process has done so. Any thread may call this."""
    progress = _PROGRESS
    # The URLconf must not be imported early: the admin's URLs depend on the later apps.
    if not (progress.has_work() and apps.ready):
        return
    with progress.lock, _like_a_shell(), noting_decimals():
        if not progress.has_work():
            return
        began = system.now()
        is_retry = progress.is_loaded
        parts = progress.to_retry if is_retry else list(_parts())
        progress.to_retry = [part for part in parts if _must_retry(part, logs=not is_retry)]
        progress.is_loaded = True
        if is_retry:
            progress.retry_at = began + _RETRY_PAUSE_FACTOR * (system.now() - began)


def _must_retry(part: _Part, *, logs: bool) -> bool:
    """Import a part of the project, and return True if that has failed but may work later."""
    name, load = part
    try:
        load()
    except (Exception, SystemExit) as error:  # a module may raise anything
        is_temporary = isinstance(error, _TEMPORARY_ERRORS)
        if logs or not is_temporary:
            _LOGGER.warning(
                "%s cannot be imported%s. Tasks and steps still run, but without the signal"
                " receivers that it would connect",
                name,
                ", and is tried again later" if is_temporary else "",
                exc_info=True,
            )
        return is_temporary
    return False


def import_task_module(path: str) -> None:
    """Import the project, and then the module of the task at ``path``.

    Raises:
        LookupError: the module cannot be imported.
    """
    apps.ready_event.wait(_SETUP_SECONDS)
    load_project()
    import_module_of(path, _like_a_shell, "list the task in the option 'tasks'")


def _parts() -> Iterator[_Part]:
    for path in settings.MIDDLEWARE:
        yield f"the middleware {path}", functools.partial(import_string, path)
    # These checks are Django's public way to import the views and the template tags.
    yield "the URLconf", functools.partial(checks.run_checks, tags=[checks.Tags.urls])
    yield "a template engine", functools.partial(checks.run_checks, tags=[checks.Tags.templates])
    for name in _task_modules(conf.load()):
        yield f"the module {name}", functools.partial(import_module, name)


def _task_modules(config: conf.Config) -> list[str]:
    """The module ``tasks`` of each app, and the modules of the tasks that the settings name."""
    if not config.has_tasks:
        return []
    installed = apps.get_app_configs()
    names = [f"{app.name}.tasks" for app in installed if module_has_submodule(app.module, "tasks")]
    names += [path.rpartition(".")[0] for path in config.tasks.entries if not is_pattern(path)]
    return list(dict.fromkeys(names))


@contextmanager
def _like_a_shell() -> Iterator[None]:
    """Let the imports in the block find an event loop in any thread, and query the database without
    leaving a connection behind.
    """
    opened = [each for each in db.connections.all(initialized_only=True) if each.connection]
    is_main_thread = threading.current_thread() is threading.main_thread()
    if not is_main_thread:
        asyncio.set_event_loop(_loop_for_imports())
    try:
        yield
    finally:
        if not is_main_thread:
            asyncio.set_event_loop(None)
        for connection in db.connections.all(initialized_only=True):
            if connection not in opened and not connection.allow_thread_sharing:
                connection.close()


@functools.cache
def _loop_for_imports() -> asyncio.AbstractEventLoop:
    return asyncio.new_event_loop()
