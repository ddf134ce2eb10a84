"""Turns the option ``schedule`` of a task into ordinary schedules."""

import hashlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import attrs

from flowactor.errors import InvalidInput
from flowactor.tasks.options import TaskOptions
from flowactor.workflow.scopes import span_seconds
from flowactor.workflow.starting.calls import Call
from flowactor.workflow.starting.schedules import Schedule

_NAME_LENGTH_MAX: Final = 64
_KEYS: Final = (
    *(each.name for each in attrs.fields(Schedule) if each.kw_only),
    "name",
    "args",
    "kwargs",
)

CallMaker = Callable[[Sequence[Any], Mapping[str, Any]], Call]


def listed_schedules(given: Any) -> list[Any]:
    """The items of the option ``schedule``, which are not validated yet."""
    return [given] if isinstance(given, Mapping) else list(given or ())


def name_of(path: str, given: Mapping[str, Any]) -> str:
    """The name of a task's schedule. By default it is the task's path, and if that is too long, a
    hash replaces its beginning.
    """
    if "name" in given:
        name: str = given["name"]
        return name
    if len(path) <= _NAME_LENGTH_MAX:
        return path
    prefix = f"{hashlib.sha256(path.encode()).hexdigest()[:8]}-"
    return prefix + path[len(prefix) - _NAME_LENGTH_MAX :]


def has_started(path: str, given: object, workflow_id: str) -> bool:
    """True if this schedule of a task has started the run, whose id is ``NAME@TIME``."""
    return isinstance(given, Mapping) and name_of(path, given) == workflow_id.rpartition("@")[0]


def task_schedule(
    path: str, given: object, options: TaskOptions, call_of: CallMaker, timezone: str | None = None
) -> Schedule:
    """Build one schedule of a task. ``timezone`` is the default for ``cron``.

    Raises:
        InvalidInput: the schedule is invalid.
    """
    if not isinstance(given, Mapping) or given.keys() - set(_KEYS):
        raise InvalidInput(
            f"{given!r:.80} must be a dict with some of these keys: {', '.join(_KEYS)}"
        )
    settings = {key: value for key, value in given.items() if key != "name"}
    args = settings.pop("args", ())
    kwargs = settings.pop("kwargs", {})
    if not (isinstance(args, list | tuple) and isinstance(kwargs, Mapping)):
        raise InvalidInput("'args' must be a list, and 'kwargs' a dict")
    if timezone and "cron" in settings:
        settings.setdefault("timezone", timezone)
    schedule = Schedule(name_of(path, given), call_of(args, kwargs), **settings)
    # A task's wait counts from its scheduled time, so the jitter alone could make it expire.
    if options.expires is not None and schedule.jitter >= (limit := span_seconds(options.expires)):
        raise InvalidInput(
            f"its 'jitter' ({schedule.jitter:g} s) must be less than the task's 'expires'"
            f" ({limit:g} s), or some runs would expire before they start. Lower 'jitter', or"
            " raise 'expires'"
        )
    return schedule
