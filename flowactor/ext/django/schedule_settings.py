"""Finds the schedules of periodic tasks in the settings. ``task_schedules`` validates them."""

import hashlib
from collections.abc import Iterator, Mapping
from typing import Any, Final

from flowactor.ext.django import conf

_NAME_LENGTH_MAX: Final = 64


def given_schedules(config: conf.Config) -> Iterator[tuple[str, object]]:
    """Yield each schedule as it is written, with the path of its task."""
    for path, entry in config.tasks.entries.items():
        given = entry.get("schedule")
        if isinstance(given, Mapping):
            yield path, given
        else:
            yield from ((path, each) for each in given or ())


def schedule_of_run(config: conf.Config, workflow_id: str) -> tuple[str, Mapping[str, Any]] | None:
    """Find the entry of ``given_schedules`` for a run, whose id is ``NAME@TIME``."""
    name, _, _ = workflow_id.rpartition("@")
    for path, given in given_schedules(config):
        if isinstance(given, Mapping) and given.get("name", default_name(path)) == name:
            return path, given
    return None


def default_name(path: str) -> str:
    """The task's path. If that is too long, a hash replaces its beginning."""
    if len(path) <= _NAME_LENGTH_MAX:
        return path
    prefix = f"{hashlib.sha256(path.encode()).hexdigest()[:8]}-"
    return prefix + path[len(prefix) - _NAME_LENGTH_MAX :]
