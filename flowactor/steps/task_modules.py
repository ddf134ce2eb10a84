"""Imports a Django project, and the module of a task, before the task's time limit starts.

All tasks share one step, so importing the step's function does not import the task. Only the
integration knows what to import. Its hook in ``App(around=)`` has the method ``_LOAD`` for that,
which takes the path of a task or an empty string.
"""

import decimal
import threading
from collections.abc import Iterable
from contextlib import suppress
from inspect import currentframe
from traceback import walk_stack
from typing import Final

from flowactor.concurrency.bridge.green_threads import without_gevent_patches
from flowactor.workflow import Hook, StepInfo

_LOAD: Final = "__flowactor_load__"

_IMPORTED: Final[set[str]] = set()
"""Unlike ``sys.modules``, this lacks the modules that another thread is still importing."""


def load_project(hooks: Iterable[Hook], task: str = "") -> None:
    """Import the project of the app with these hooks, if it has one, and then the task's module.

    Raises:
        LookupError: the task's module cannot be imported.
    """
    for hook in hooks:
        if load := getattr(type(hook), _LOAD, None):
            load(hook, task)


def load_project_in_own_process(hooks: Iterable[Hook]) -> None:
    """Import the project in a process that belongs to flowactor, and not to a web server."""
    if loaders := [hook for hook in hooks if hasattr(type(hook), _LOAD)]:
        with without_gevent_patches():
            load_project(loaders)


def load_project_for_host(hooks: Iterable[Hook]) -> None:
    """Import the project when a program starts a node or a worker in its main thread.

    If the program is in the middle of an import, that is left to the first task. The project may
    need the module that is being imported, and would find only half of it.
    """
    is_importing = any(
        frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__") != "__main__"
        for frame, _ in walk_stack(currentframe())
    )
    if threading.current_thread() is threading.main_thread() and not is_importing:
        load_project(hooks)


def task_module(info: StepInfo) -> str:
    """Return the name of the task's module, or an empty string for any other step."""
    return info.task.rpartition(".")[0]


def needs_import(info: StepInfo) -> bool:
    """True for a task, until ``import_task`` has succeeded for its module."""
    return bool(info.task) and task_module(info) not in _IMPORTED


def import_task(info: StepInfo, hooks: Iterable[Hook]) -> None:
    """Import the project and the task's module, if that is possible."""
    # After a ``LookupError``, the step tries again, and then waits for a deploy. The task gets the
    # decimal context that the import leaves (``import_decimals``), but other work here does not.
    with suppress(LookupError), decimal.localcontext():
        load_project(hooks, info.task)
        _IMPORTED.add(task_module(info))
