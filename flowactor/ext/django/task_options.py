"""Looks up the options of a task, which come from three sources in the settings.

From the weakest to the strongest, these are: the options of all tasks or of a queue, the patterns
in the option ``tasks``, and the entry in ``tasks`` that has a task's exact path. Each option is
looked up separately, so an entry overrides only the options that it has.
"""

from collections.abc import Callable, Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Any

import attrs
from django.core.exceptions import ImproperlyConfigured

import flowactor as fa
from flowactor.tasks.adapters import KINDS, TaskOptions, check_value, error_class, listed_schedules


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
        try:
            for errors in self.values_of("retry_on"):
                for given in errors:
                    error_class(given)
        except fa.InvalidInput as error:
            raise ImproperlyConfigured(str(error)) from error

    def schedules(self) -> Iterator[tuple[str, Any]]:
        """Yield each schedule as it is written, with the path of its task."""
        for path, entry in self.entries.items():
            yield from ((path, each) for each in listed_schedules(entry.get("schedule")))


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
            check_value(f"the option {name!r}", name, given)
            continue
        for queue, value in given.items():
            where = f"the option {name!r} of the queue {queue!r}"
            if not is_queue(queue):
                raise ImproperlyConfigured(
                    f"{where} has no effect: add the queue to QUEUES in TASKS"
                )
            check_value(where, name, value)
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
        if name not in KINDS:
            raise ImproperlyConfigured(f"{where} is unknown. The options are: {', '.join(KINDS)}")
        # None resets an option that a less specific entry or the queue has set.
        if value is None:
            continue
        check_value(where, name, value)
        if name == "queue" and not is_queue(value):
            raise ImproperlyConfigured(f"{where} is {value!r}: add that queue to QUEUES in TASKS")
        if name == "schedule" and is_pattern(pattern):
            raise ImproperlyConfigured(f"{where} needs the full path of one task, not a pattern")
