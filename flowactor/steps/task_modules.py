"""Imports the module of a task, and a Django project, before the task's time limit starts.

All tasks share one step, so importing the step's function does not import the task. Only an
integration knows what else to import. Its hook in ``App(around=)`` has the method ``_LOAD`` for
that, which takes the path of a task or an empty string.

A task's path names the module of its function. Another module may have declared it, as with
``app.task(pictures.resize)``, so a node tells its other processes which module that was.
"""

import decimal
import logging
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from importlib import import_module
from inspect import currentframe
from traceback import walk_stack
from types import ModuleType
from typing import Final

from flowactor._support.import_decimals import noting_decimals
from flowactor.concurrency.bridge.green_threads import without_gevent_patches
from flowactor.errors import NonRetryableError
from flowactor.workflow import Hook, StepInfo
from flowactor.workflow.namesakes import importable_name

_LOAD: Final = "__flowactor_load__"
_DECLARES: Final = "__flowactor_declares__"
"""True for a hook whose project may add tasks, queues and schedules to the app when it loads."""

DECLARED_IN: Final[dict[str, str]] = {}
"""For the path of each ``@app.task`` in this process, the module whose import has declared it."""

_IMPORTED: Final[set[str]] = set()
"""Unlike ``sys.modules``, this lacks the modules that another thread is still importing."""
_MODULE_LOCKS: "Final[dict[str, threading.RLock]]" = {}
_LOGGER: Final = logging.getLogger("flowactor")


def import_module_of(
    path: str,
    surroundings: Callable[[], AbstractContextManager[object]] = nullcontext,
    advice: str = "import its module in the module of the app",
) -> ModuleType:
    """Import the module of the task at ``path``. A new module is imported in ``surroundings``.

    Raises:
        LookupError: the module cannot be imported. If it needs the main thread, the message has the
            ``advice`` on how to import it at the start.
    """
    name = path.rpartition(".")[0]
    if name not in sys.modules and name == importable_name("__main__"):
        return sys.modules["__main__"]  # the script must not run a second time
    if is_new := name not in sys.modules:
        _LOGGER.info("importing the module of the task %s", path)
    try:
        # The lock makes other threads wait until the decimal context has been noted.
        with _MODULE_LOCKS.setdefault(name, threading.RLock()):
            if not is_new:
                return import_module(name)  # waits if another thread is still importing it
            with surroundings(), noting_decimals():
                return import_module(name)
    except Exception as error:  # the module of a bad deploy may raise anything
        needs_main_thread = "main thread" in str(error)  # ``signal.signal`` has no special error
        hint = f". To import it at the start, {advice}" if needs_main_thread else ""
        raise LookupError(f"the task {path} cannot be imported: {error}{hint}") from error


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

    If the program is in the middle of an import, that is left to the first task where possible. The
    project may need the module that is being imported, and would find only half of it.
    """
    if threading.current_thread() is threading.main_thread() and not _is_importing():
        load_project(hooks)
    else:
        load_declarations(hooks)


def load_declarations(hooks: Iterable[Hook]) -> None:
    """Import a project that cannot wait for the first task, because a node reads the app's queues
    and schedules when it starts, and removes the schedules that are missing.

    Call this in the thread that starts the node. If that thread is in the middle of an import,
    any other thread that needs the same module would wait for it forever.
    """
    load_project(hook for hook in hooks if getattr(type(hook), _DECLARES, False))


def _is_importing() -> bool:
    """True below the top level of a module that the project could import. Code that was passed to
    ``exec``, such as the main loop of a pytest-xdist worker, does not count.
    """
    return importing_module() != "__main__"


def importing_module() -> str:
    """The innermost module that this thread is importing, or else ``"__main__"``."""
    stack = (frame for frame, _ in walk_stack(currentframe()))
    names = (each.f_globals.get("__name__") for each in stack if each.f_code.co_name == "<module>")
    return next((name for name in names if name in sys.modules and name != "__main__"), "__main__")


def import_declaration(path: str, module: str) -> None:
    """In a node's other process, import the ``module`` that has declared a task, unless importing
    its function was enough. Raises whatever that module raises.

    Raises:
        NonRetryableError: no import has declared the task in the node either.
    """
    if not module or path in DECLARED_IN:
        return
    try:
        variables = vars(import_module_of(path))
    except LookupError:
        return  # the task waits for a deploy
    if path in DECLARED_IN or path.rpartition(".")[2] not in variables:
        return
    if module == "__main__":
        raise NonRetryableError(
            f"the task {path} runs in another process, where no import declares it. Call app.task"
            " at the top level of a module, and not in a function or below"
            ' `if __name__ == "__main__"`'
        )
    import_module(module)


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
        import_module_of(info.task)
        _IMPORTED.add(task_module(info))
