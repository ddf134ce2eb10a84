"""Lets test code name the moments inside a real step at which the simulator may kill the node.

``OUTSIDE_BODY`` is set only in a real step, and connects it to the simulator.
"""

import math
from datetime import timedelta

from flowactor._support.conversions import to_seconds
from flowactor.errors import InvalidInput
from flowactor.steps.inline_calls import OUTSIDE_BODY


def crash_point(seconds: float | timedelta = 0.0) -> None:
    """Let the simulator kill the node at this point of a real step. Anywhere else, including
    production, this function does nothing.

    A crash raises a ``BaseException`` here, so open transactions are rolled back.

    Args:
        seconds: also hold the step here for this much virtual time. Another attempt of the step can
            then overtake it, which exposes races. In an async step, this works only in the event
            listeners of SQLAlchemy. Use ``async_crash_point`` elsewhere.
    """
    if (body := OUTSIDE_BODY.get()) is not None:
        body.crash_point(_checked(seconds))


async def async_crash_point(seconds: float | timedelta = 0.0) -> None:
    """Like ``crash_point``, for asyncio and Trio. It does not block the event loop."""
    if (body := OUTSIDE_BODY.get()) is not None:
        await body.pause(_checked(seconds))


def _checked(span: float | timedelta) -> float:
    seconds = to_seconds(span)
    if not 0 <= seconds < math.inf:
        raise InvalidInput(f"a crash point needs a finite duration of 0 or more, not {span!r}")
    return seconds
