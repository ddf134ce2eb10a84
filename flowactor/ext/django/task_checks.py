"""The system checks of the task options that need to import the project's code."""

import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

import flowactor as fa
from flowactor.ext.django import conf
from flowactor.ext.django.backend import Backend
from flowactor.ext.django.framework import Task
from flowactor.ext.django.jobs import find_task
from flowactor.ext.django.task_options import is_pattern
from flowactor.ext.django.task_schedules import task_schedules

_TASK_DECORATOR: Final = re.compile(rb"^@[\w.]*task\b", re.MULTILINE)


def check_tasks(config: conf.Config) -> Iterator[checks.CheckMessage]:
    """Report invalid exception classes, worker labels (``on``) and schedules in the settings, the
    entries of the option ``tasks`` that match no task, and queues that an absent worker can block.
    """
    try:
        # These calls are made only for their validation.
        config.tasks.import_errors()
        task_schedules(config)
    except (ImproperlyConfigured, fa.ConfigurationError) as error:
        yield checks.Error(str(error), id="flowactor.E001")
    for name, options in config.tasks.entries.items():
        problem = _problem_of_pattern(name) if is_pattern(name) else _problem_of_path(name)
        if not problem:
            continue
        text = f"The entry {name!r} of the option 'tasks' matches no task: {problem}."
        hint = "A task's path is the module that defines it, followed by its name."
        if options.get("at_most_once") and _is_certainly_wrong(name):
            text += " The task that you mean would run without at_most_once."
            yield checks.Error(text, hint=hint, id="flowactor.E001")
        else:
            yield checks.Warning(text, hint=hint, id="flowactor.W010")
    if config.tasks.values_of("on"):
        yield from _check_shared_queues(config)


def _check_shared_queues(config: conf.Config) -> Iterator[checks.CheckMessage]:
    """Warn about each queue whose tasks do not all have the same label."""
    for app in apps.get_app_configs():
        with suppress(Exception):  # the module is missing, or has no task that could run
            import_module(f"{app.name}.tasks")
    # For each queue, an example of a task with each label. Nodes have the empty label.
    examples: dict[str, dict[str, str]] = {queue.name: {} for queue in config.queues}
    for module in list(sys.modules.values()):
        for task in _tasks_in(module):
            if task.backend in settings.TASKS and isinstance(task.get_backend(), Backend):
                path = task.module_path
                queue = config.tasks.of(path, task.queue_name).queue or task.queue_name
                labels = examples.setdefault(queue if queue in examples else "default", {})
                labels.setdefault(config.tasks.of(path, queue).on or "", path)
    # Django has no registry of tasks, so assume that there are more in the default queue.
    if labels := examples.get("default", {}):
        others = config.tasks.of("", "default")
        if others.queue in (None, "default"):
            labels.setdefault(others.on or "", "any task without options")
    for queue, labels in examples.items():
        if len(labels) > 1:
            label = max(labels)
            yield checks.Warning(
                f"The task {labels[label]} runs on workers with the label {label!r}, but shares the"
                f" queue {queue!r} with {labels[min(labels)]}, which does not. While those workers"
                " are absent or busy, their waiting tasks can block the whole queue.",
                hint="Add a queue for that label to QUEUES, and set the option 'queue' with 'on'.",
                id="flowactor.W011",
            )


def _is_certainly_wrong(name: str) -> bool:
    """For an entry that matches no task: False if the task may exist after all. The search for a
    pattern is incomplete, and a module may need a library that only other machines have.
    """
    if is_pattern(name):
        return False
    module = name.rpartition(".")[0] or name
    try:
        import_module(module)
    except ModuleNotFoundError as error:
        return f"{module}.".startswith(f"{error.name}.")
    except Exception:  # noqa: BLE001  # the module may raise anything
        return False
    return True


def _problem_of_path(path: str) -> str:
    """Return why ``path`` is not the path of a task, or "" if it is."""
    try:
        actual = find_task(path).module_path
    except LookupError as error:
        return str(error)
    return "" if actual == path else f"that task is defined as {actual}"


def _problem_of_pattern(pattern: str) -> str:
    """Return a message if no task matches ``pattern``, and otherwise "". Django has no registry of
    tasks, so this searches the imported modules, and then imports the likely ones.
    """
    if any(_has_match(module, pattern) for module in list(sys.modules.values())):
        return ""
    for name in _likely_modules(pattern):
        with suppress(Exception):  # a broken module has no task that could run
            if _has_match(import_module(name), pattern):
                return ""
    return "no task was found whose path fits this pattern"


def _has_match(module: object, pattern: str) -> bool:
    return any(fnmatchcase(task.module_path, pattern) for task in _tasks_in(module))


def _tasks_in(module: object) -> "list[Task[..., Any]]":
    if type(module) is not ModuleType:  # a lazy module would be loaded
        return []
    # ``isinstance`` would evaluate lazy objects.
    return [each for each in list(vars(module).values()) if issubclass(type(each), Task)]


def _likely_modules(pattern: str) -> Iterator[str]:
    """The module that the pattern begins with, or else the installed apps, and their submodules
    whose source has a task decorator. Importing all submodules could have side effects.
    """
    named = pattern.partition("*")[0].rpartition(".")[0]
    for package in [named] if named else [app.name for app in apps.get_app_configs()]:
        yield package
        for folder in getattr(sys.modules.get(package), "__path__", ()):
            for file in sorted(Path(folder).rglob("*.py")):
                if file.stem == "tasks" or _TASK_DECORATOR.search(file.read_bytes()):
                    parts = file.relative_to(folder).with_suffix("").parts
                    yield ".".join((package, *parts)).removesuffix(".__init__")
