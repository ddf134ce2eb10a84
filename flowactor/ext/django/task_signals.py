"""Sends the signals of tasks.

On Django 6, packages such as Wagtail still import the backport ``django_tasks``, which has signals
of its own. A task does not show which package has declared it, so receivers of both hear all tasks.
"""

import sys
import weakref
from typing import Any, Literal

from django.dispatch import Signal

from flowactor.ext.django.framework import signals


def signals_named(name: Literal["task_enqueued", "task_started", "task_finished"]) -> list[Signal]:
    """The framework's signal, followed by the backport's signal if anybody listens to that."""
    own = getattr(signals, name)
    other = getattr(sys.modules.get("django_tasks.signals"), name, own)
    if other is own or all(_only_logs(entry[1]) for entry in other.receivers):
        return [own]
    return [own, other]


def _only_logs(receiver: Any) -> bool:
    """True for the backport's own receiver, which would log each task a second time."""
    function = receiver() if isinstance(receiver, weakref.ref) else receiver
    return getattr(function, "__module__", "") == "django_tasks.signals"
