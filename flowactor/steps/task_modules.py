"""Imports the module of a Django task before its time limit starts.

All tasks share one step, so importing the step's function does not import the task.
"""

from contextlib import suppress
from importlib import import_module
from typing import Final

from flowactor.workflow import StepInfo

_IMPORTED: Final[set[str]] = set()
"""Unlike ``sys.modules``, this lacks the modules that another thread is still importing."""


def task_module(info: StepInfo) -> str:
    """Return the name of the task's module, or an empty string for any other step."""
    return info.task.rpartition(".")[0]


def needs_import(info: StepInfo) -> bool:
    """True for a task, until ``import_task`` has succeeded for its module."""
    return bool(info.task) and task_module(info) not in _IMPORTED


def import_task(info: StepInfo) -> None:
    """Import the task's module, if that is possible."""
    with suppress(Exception):  # the step tries again, and then waits for a deploy
        import_module(task_module(info))
        _IMPORTED.add(task_module(info))
