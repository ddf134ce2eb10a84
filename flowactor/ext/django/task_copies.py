"""Copies a Django task without the checks of its constructor."""

from dataclasses import fields
from typing import Any

from flowactor.ext.django.framework import Task


def copy_of_task(task: "Task[..., Any]", **changes: object) -> "Task[..., Any]":
    """Return a copy with other values in some fields.

    Unlike ``Task.using``, this accepts a queue that has since been removed from the settings.
    """
    copy = object.__new__(type(task))
    for name, value in ({x.name: getattr(task, x.name) for x in fields(task)} | changes).items():
        object.__setattr__(copy, name, value)
    return copy
