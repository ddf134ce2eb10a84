"""The system checks of the task options that need to import the project's code."""

import re
import sys
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Final

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

import flowactor as fa
from flowactor.ext.django import conf
from flowactor.ext.django.framework import Task
from flowactor.ext.django.jobs import find_task
from flowactor.ext.django.task_options import is_pattern
from flowactor.ext.django.task_schedules import task_schedules
from flowactor.ext.django.task_workflow import task_workflow

_TASK_DECORATOR: Final = re.compile(rb"^@[\w.]*task\b", re.MULTILINE)


def check_tasks(config: conf.Config) -> Iterator[checks.CheckMessage]:
    """Report invalid exception classes, worker labels (``on``) and schedules in the settings, and
    the entries of the option ``tasks`` that match no task.
    """
    try:
        # These calls are made only for their validation.
        config.tasks.import_errors()
        task_schedules(config)
        if config.tasks.values_of("on"):
            task_workflow(config)
    except (ImproperlyConfigured, fa.ConfigurationError) as error:
        yield checks.Error(str(error), id="flowactor.E001")
    for name in config.tasks.entries:
        problem = _problem_of_pattern(name) if is_pattern(name) else _problem_of_path(name)
        if problem:
            yield checks.Warning(
                f"The entry {name!r} of the option 'tasks' matches no task: {problem}.",
                hint="A task's path is the module that defines it, followed by its name.",
                id="flowactor.W010",
            )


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
    if type(module) is not ModuleType:  # a lazy module would be loaded
        return False
    # ``isinstance`` would evaluate lazy objects.
    tasks = [each for each in list(vars(module).values()) if issubclass(type(each), Task)]
    return any(fnmatchcase(task.module_path, pattern) for task in tasks)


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
