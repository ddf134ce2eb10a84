"""Lets flowactor import a user's module while workflow code is executing.

A module may read the clock or open files when it is imported. The rules for workflow code forbid
that, so they are suspended for the import. This is in the codec, because decoding can need it.
"""

import sys
from collections.abc import Callable
from contextvars import Context
from typing import TypeVar

from flowactor.codec.payloads.context import ACTIVE

T = TypeVar("T")


def call_as_ordinary_code(function: Callable[[], T]) -> T:
    """Call a function as if no workflow or step were executing in this thread."""
    scheduler = ACTIVE.scheduler
    profiler = sys.getprofile()
    # ``workflow.guards.nondeterminism`` watches workflow code with a profile function.
    is_watched = scheduler is not None and callable(profiler)
    ACTIVE.scheduler = None
    if is_watched:
        sys.setprofile(None)
    try:
        return Context().run(function)
    finally:
        ACTIVE.scheduler = scheduler
        if is_watched:
            sys.setprofile(profiler)
