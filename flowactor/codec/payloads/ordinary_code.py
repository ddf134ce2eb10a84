"""Lets flowactor import a user's module while workflow code is executing.

A module may read the clock or open files when it is imported. The rules for workflow code forbid
that, so these rules and the time limits are suspended for the import. This is in the codec,
because decoding can need it.
"""

import sys
from collections.abc import Callable
from traceback import walk_stack
from types import FrameType
from typing import TypeVar

from flowactor._support.decimal_settings import current_settings, empty_context
from flowactor.codec.payloads.context import ACTIVE

T = TypeVar("T")


def call_as_ordinary_code(function: Callable[[], T]) -> T:
    """Call a function as if no workflow or step were executing in this thread."""
    scheduler = ACTIVE.scheduler
    profiler = sys.getprofile()
    # ``workflow.guards.nondeterminism`` watches workflow code with a profile function.
    is_watched = scheduler is not None and callable(profiler)
    decimals = current_settings() if scheduler is None else scheduler.context.program_decimals
    ACTIVE.scheduler = None
    if is_watched:
        sys.setprofile(None)
    try:
        return empty_context(decimals).run(function)
    finally:
        ACTIVE.scheduler = scheduler
        if is_watched:
            sys.setprofile(profiler)


def is_in_ordinary_code(frame: FrameType) -> bool:
    """True if the thread with this innermost frame is inside ``call_as_ordinary_code``."""
    return any(each.f_code is call_as_ordinary_code.__code__ for each, _ in walk_stack(frame))
