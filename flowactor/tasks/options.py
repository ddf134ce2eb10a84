"""The options of a task, with their defaults and their validation."""

import pkgutil
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any, Final

import attrs

from flowactor._support.durations import duration_or_same
from flowactor.errors import InvalidInput, RetryAfter
from flowactor.workflow.attributes import Retention
from flowactor.workflow.names import is_label
from flowactor.workflow.scopes import span_seconds
from flowactor.workflow.steps.definition import RetryPolicy

DEFAULT_QUEUE: Final = "default"
CONCURRENCY: Final = 10
"""The default for each queue of tasks. Every running task may hold a database connection."""
RETENTION: Final = Retention(completed=timedelta(days=7), failed=timedelta(days=30))
"""The default for finished tasks, whose arguments often contain addresses and secret links."""

_RETRY_ON_POLICY: Final = RetryPolicy(maximum_attempts=4)
"""For ``retry_on`` without ``retry``. Celery also retries three times by default."""

DURATION: Final = (int | float | timedelta, 'seconds or a timedelta, or a string such as "10m"')
_DURATION_NAMES: Final = frozenset(
    {"keep", "timeout", "start_to_close", "expires", "every", "jitter", "catch_up"}
)
"""The options and the keys of schedules whose values are durations."""
SHARED_KINDS: Final[dict[str, tuple[Any, str]]] = {
    "retry": (RetryPolicy, "a fa.RetryPolicy"),
    "retry_on": (list | tuple, "a list of exception classes or of their import paths"),
    "start_to_close": DURATION,
    "expires": DURATION,
    "process": (bool, "True or False"),
    "at_most_once": (bool, "True or False"),
    "on": (str, 'the label of a worker, such as "heavy"'),
}
"""The type and the description of each option that Django can also set for a whole queue."""
KINDS: Final = SHARED_KINDS | {
    "queue": (str, "the name of a queue"),
    "schedule": (Mapping | list | tuple, 'a dict such as {"cron": "0 3 * * *"}, or a list of them'),
}


@attrs.frozen
class TaskOptions:
    """The options of one task. ``docs/guides/tasks.md`` describes them."""

    retry: RetryPolicy | None = None
    retry_on: Sequence[type[Exception] | str] | None = None
    start_to_close: float | timedelta | None = None
    expires: float | timedelta | None = None
    process: bool | None = None
    at_most_once: bool | None = None
    on: str | None = None
    queue: str | None = None
    schedule: Mapping[str, Any] | Sequence[Mapping[str, Any]] | None = None

    @property
    def policy(self) -> RetryPolicy | None:
        """The retry policy. Without one, only ``RetryAfter`` causes a retry."""
        return _RETRY_ON_POLICY if self.retry is None and self.retry_on else self.retry

    def retries(self, error_type: type[BaseException]) -> bool:
        """True if this type of error is retried, unless the policy excludes it or is exhausted."""
        if issubclass(error_type, RetryAfter):
            return True
        if self.retry_on is None:
            return self.retry is not None
        return issubclass(error_type, tuple(map(error_class, self.retry_on)))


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


def check_value(where: str, name: str, value: Any) -> None:
    """Raise ``InvalidInput`` unless the option ``name`` can have this value."""
    kind, description = KINDS[name]
    if not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool):
        raise InvalidInput(f"{where} must be {description}, not {value!r:.80}")
    span: Any = value
    if KINDS[name] is DURATION and not span_seconds(span) > 0:  # this also refuses NaN
        raise InvalidInput(f"{where} must be more than 0")
    if name == "on" and not is_label(value):
        raise InvalidInput(f"{where} must be {description}, not {value!r:.80}")


def error_class(given: object) -> type[Exception]:
    """Import an item of ``retry_on``. Raises ``InvalidInput`` unless it is an exception class."""
    try:
        found = pkgutil.resolve_name(given) if isinstance(given, str) else given
    except (ImportError, AttributeError, ValueError) as error:
        raise InvalidInput(
            f"the option 'retry_on' names {given!r}, which cannot be imported: {error}"
        ) from error
    if not (isinstance(found, type) and issubclass(found, Exception)):
        raise InvalidInput(
            f"the option 'retry_on' contains {given!r:.80}, which is not an exception class"
        )
    return found
