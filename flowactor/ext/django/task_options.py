"""Looks up the options of a task, which come from three sources in the settings.

From the weakest to the strongest, these are: the options of all tasks or of a queue, the patterns
in the option ``tasks``, and the entry in ``tasks`` that has a task's exact path. Each option is
looked up separately, so an entry overrides only the options that it has.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from fnmatch import fnmatchcase
from typing import Any, Final

import attrs
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

import flowactor as fa
from flowactor._support.durations import duration_or_same
from flowactor.ext import outbox

_RETRY_ON_POLICY: Final = fa.RetryPolicy(maximum_attempts=4)
"""For ``retry_on`` without ``retry``. Celery also retries three times by default."""

DURATION: Final = (int | float | timedelta, 'seconds or a timedelta, or a string such as "10m"')
_DURATION_NAMES: Final = frozenset(
    {"keep", "timeout", "start_to_close", "expires", "every", "jitter", "catch_up"}
)
"""The options and the keys of schedules whose values are durations."""
SHARED_KINDS: Final[dict[str, tuple[Any, str]]] = {
    "retry": (fa.RetryPolicy, "a fa.RetryPolicy"),
    "retry_on": (list | tuple, "a list of exception classes or of their import paths"),
    "start_to_close": DURATION,
    "expires": DURATION,
    "process": (bool, "True or False"),
    "at_most_once": (bool, "True or False"),
    "on": (str, 'the label of a worker, such as "heavy"'),
}
"""The type and the description of each option that both queues and tasks can have."""
_KINDS: Final = SHARED_KINDS | {
    "queue": (str, "the name of a queue"),
    "schedule": (Mapping | list | tuple, 'a dict such as {"cron": "0 3 * * *"}, or a list of them'),
}


@attrs.frozen
class TaskOptions:
    """The options of one task. ``docs/reference/tasks.md`` describes them."""

    retry: fa.RetryPolicy | None = None
    retry_on: Sequence[type[Exception] | str] | None = None
    start_to_close: float | timedelta | None = None
    expires: float | timedelta | None = None
    process: bool | None = None
    at_most_once: bool | None = None
    on: str | None = None
    queue: str | None = None
    schedule: Mapping[str, Any] | Sequence[Mapping[str, Any]] | None = None

    @property
    def policy(self) -> fa.RetryPolicy | None:
        """The retry policy. Without one, only ``RetryAfter`` causes a retry."""
        return _RETRY_ON_POLICY if self.retry is None and self.retry_on else self.retry

    def retries(self, error_type: type[BaseException]) -> bool:
        """True if this type of error is retried, unless the policy excludes it or is exhausted."""
        if issubclass(error_type, fa.RetryAfter):
            return True
        if self.retry_on is None:
            return self.retry is not None
        return issubclass(error_type, tuple(map(_error_class, self.retry_on)))


@attrs.frozen
class TaskSettings:
    """The options of all tasks, as the settings have them.

    Attributes:
        shared: for each option, a value for all queues, or a dict with values for some of them.
        entries: the option ``tasks``, from the least specific entry to the most specific.
    """

    shared: Mapping[str, Any] = attrs.Factory(dict)
    entries: Mapping[str, Mapping[str, Any]] = attrs.Factory(dict)

    def of(self, path: str, queue: str) -> TaskOptions:
        """Return the options of a task in a queue."""
        options = {
            name: given.get(queue) if isinstance(given, Mapping) else given
            for name, given in self.shared.items()
        }
        for pattern, entry in self.entries.items():
            if fnmatchcase(path, pattern):
                options.update(entry)
        return TaskOptions(**options)

    def values_of(self, name: str) -> list[Any]:
        """Return every value that the settings give to an option."""
        given = self.shared.get(name)
        values = list(given.values()) if isinstance(given, Mapping) else [given]
        values += [entry.get(name) for entry in self.entries.values()]
        return [value for value in values if value is not None]

    def import_errors(self) -> None:
        """Import the classes in ``retry_on``. Their modules may need Django to be set up.

        Raises:
            ImproperlyConfigured: one of them is not an exception class.
        """
        for errors in self.values_of("retry_on"):
            for error in errors:
                _error_class(error)


def with_durations(options: Mapping[str, Any]) -> dict[str, Any]:
    """Parse every duration that is written as a string, also in queues, tasks and schedules.
    Invalid values stay as they are, and are refused later.
    """
    return {name: _parsed(name, value) for name, value in options.items()}


def _parsed(name: str, value: Any) -> Any:
    if name in _DURATION_NAMES:
        if isinstance(value, Mapping):
            return {queue: duration_or_same(each) for queue, each in value.items()}
        return duration_or_same(value)
    if name == "tasks" and isinstance(value, Mapping):
        return {path: _parsed_entry(entry) for path, entry in value.items()}
    if name == "schedule" and isinstance(value, list | tuple):
        return [_parsed_entry(each) for each in value]
    return _parsed_entry(value) if name == "schedule" else value


def _parsed_entry(entry: object) -> object:
    return with_durations(entry) if isinstance(entry, Mapping) else entry


def is_pattern(name: str) -> bool:
    """False for the exact path of a task."""
    return "*" in name


def checked_settings(
    shared: Mapping[str, Any], entries: Mapping[Any, Any], is_queue: Callable[[str], bool]
) -> TaskSettings:
    """Validate the options without importing any of the project's modules.

    Raises:
        ImproperlyConfigured, InvalidInput: an option is invalid.
    """
    for name, given in shared.items():
        if not isinstance(given, Mapping):
            _check_value(f"the option {name!r}", name, given)
            continue
        for queue, value in given.items():
            where = f"the option {name!r} of the queue {queue!r}"
            if not is_queue(queue):
                raise ImproperlyConfigured(
                    f"{where} has no effect: add the queue to QUEUES in TASKS"
                )
            _check_value(where, name, value)
    for pattern, entry in entries.items():
        _check_entry(pattern, entry, is_queue)
    return TaskSettings(shared, {name: entries[name] for name in sorted(entries, key=_specificity)})


def _specificity(name: str) -> tuple[bool, int]:
    """The sort key of entries: shorter patterns, then longer patterns, then exact paths."""
    return not is_pattern(name), len(name.replace("*", ""))


def _check_entry(pattern: object, entry: object, is_queue: Callable[[str], bool]) -> None:
    if not (isinstance(pattern, str) and isinstance(entry, Mapping)):
        raise ImproperlyConfigured(
            f"the option 'tasks' has an invalid entry for {pattern!r:.80}: map the import path of a"
            ' task to a dict, as in {"shop.tasks.send": {"start_to_close": 30}}'
        )
    for name, value in entry.items():
        where = f"the option {name!r} of the task {pattern!r}"
        if name not in _KINDS:
            raise ImproperlyConfigured(f"{where} is unknown. The options are: {', '.join(_KINDS)}")
        # None resets an option that a less specific entry or the queue has set.
        if value is None:
            continue
        _check_value(where, name, value)
        if name == "queue" and not is_queue(value):
            raise ImproperlyConfigured(f"{where} is {value!r}: add that queue to QUEUES in TASKS")
        if name == "schedule" and is_pattern(pattern):
            raise ImproperlyConfigured(f"{where} needs the full path of one task, not a pattern")


def _check_value(where: str, name: str, value: Any) -> None:
    kind, description = _KINDS[name]
    if not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool):
        raise ImproperlyConfigured(f"{where} must be {description}, not {value!r:.80}")
    if _KINDS[name] is DURATION and not outbox.seconds_of(where, value, may_be_infinite=True):
        raise ImproperlyConfigured(f"{where} must be more than 0")


def _error_class(given: object) -> type[Exception]:
    try:
        error_class = import_string(given) if isinstance(given, str) else given
    except ImportError as error:
        raise ImproperlyConfigured(
            f"the option 'retry_on' names {given!r}, which cannot be imported: {error}"
        ) from error
    if not (isinstance(error_class, type) and issubclass(error_class, Exception)):
        raise ImproperlyConfigured(
            f"the option 'retry_on' contains {given!r:.80}, which is not an exception class"
        )
    return error_class
