"""Finds the steps of an app that have a label, so that a simulation can start workers for them.

An app lists its workflows, but not the steps that they call. So this module follows the names that
the workflows' code refers to, without running any of it.

If it finds none, no workers start, and the nodes execute every step.
"""

import gc
import sys
from collections import deque
from collections.abc import Iterator, Mapping
from functools import partial
from types import FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any, Final
from weakref import WeakKeyDictionary

from flowactor.errors import ConfigurationError
from flowactor.workflow import App, Step
from flowactor.workflow.guards.program_code import names_in

WORKERS_PER_LABEL: Final = 2
WORKER_SLOTS: Final = 4
WORKER_LEASE_SECONDS: Final = 3.0
"""Shorter than in production, so that the faults of a short simulation outlast it."""

LabelledSteps = Mapping[str, Mapping[str, Step[..., Any]]]
"""Label -> name of a step -> the step."""

_HOLDERS: Final = (
    *(list, tuple, set, frozenset, dict, deque, MappingProxyType),
    *(partial, MethodType, staticmethod, classmethod, property),
)
"""The only types of the standard library whose contents are searched."""
# Each app is searched only once, so later changes to it are not noticed.
_FOUND: Final[WeakKeyDictionary[App, list[Step[..., Any]]]] = WeakKeyDictionary()


def steps_for_workers(app: App, worker_app: App | None = None) -> LabelledSteps:
    """The steps that workers execute, sorted by label and name.

    A step of ``worker_app`` replaces the declaration with the same name in ``app``. Labels for
    which ``app`` has an executor are left out, because the nodes serve them.

    Raises:
        ConfigurationError: ``worker_app`` is not an app, or has no step with a label.
    """
    given: object = worker_app
    if given is not None and not (isinstance(given, App) and _labelled(given)):
        raise ConfigurationError(
            "worker_app (--worker-app) must be an App that lists steps with a label, as in"
            " fa.App([render])"
        )
    by_label: dict[str, dict[str, Step[..., Any]]] = {}
    for each in (app,) if worker_app is None else (app, worker_app):
        for step in _labelled(each):
            if step.on is not None and step.on not in app.executors:
                by_label.setdefault(step.on, {})[step.name] = step
    return {label: dict(sorted(by_label[label].items())) for label in sorted(by_label)}


def worker_names(app: App, worker_app: App | None = None) -> dict[str, str]:
    """Name of each simulated worker, such as ``gpu-1`` -> its label."""
    return {
        f"{label}-{number}": label
        for label in steps_for_workers(app, worker_app)
        for number in range(1, WORKERS_PER_LABEL + 1)
    }


def _labelled(app: App) -> list[Step[..., Any]]:
    if app not in _FOUND:
        _FOUND[app] = [step for step in _reachable_steps(app) if step.on is not None]
    return _FOUND[app]


def _reachable_steps(app: App) -> Iterator[Step[..., Any]]:
    """Walk the object graph from the app's definitions, and yield each step in it.

    ``seen`` keeps the visited objects alive, so that Python cannot reuse their ids.
    """
    waiting: list[object] = [definition.cls for definition in app.definitions]
    seen: dict[int, object] = {}
    while waiting:
        value = waiting.pop()
        if id(value) not in seen:
            seen[id(value)] = value
            if issubclass(type(value), Step):  # ``isinstance`` would wake up lazy proxies
                yield value  # type: ignore[misc]
            else:
                waiting.extend(_referents(value))


def _referents(value: Any) -> Iterator[object]:
    """Yield the objects through which ``value`` may lead to a step."""
    kind = type(value)
    if kind is FunctionType:
        yield from _used_by(value)
    elif issubclass(kind, type):
        if not _is_standard(value.__module__):
            yield from (*vars(value).values(), *value.__bases__)
    elif issubclass(kind, _HOLDERS) or not _is_standard(kind.__module__):
        yield from gc.get_referents(value)


def _used_by(function: FunctionType) -> Iterator[object]:
    """The values that a function has captured, and the globals that its code names."""
    yield from gc.get_referents(*function.__closure__ or ())
    yield from (function.__defaults__, function.__kwdefaults__, vars(function))
    module = str(function.__globals__.get("__name__"))
    if _is_standard(module) or module.startswith("flowactor."):
        return
    # For ``tasks.render``, the code only lists the names "tasks" and "render". So every name is
    # looked up in the globals, and in each module that is found that way.
    names = dict.fromkeys(names_in(function.__code__))
    scopes = [function.__globals__]
    seen = {module}
    for scope in scopes:  # grows with each module that the code names
        for value in (scope[name] for name in names if name in scope):
            if not issubclass(type(value), ModuleType):
                yield value
            elif value.__name__ not in seen and not _is_library(value.__name__):
                seen.add(value.__name__)
                scopes.append(vars(value))


def _is_standard(module: object) -> bool:
    return str(module).partition(".")[0] in sys.stdlib_module_names


def _is_library(module: str) -> bool:
    return _is_standard(module) or module.partition(".")[0] == "flowactor"
