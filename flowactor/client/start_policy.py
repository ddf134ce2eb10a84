"""Converts the options ``if_running``, ``if_closed`` and ``delay`` of a start."""

from typing import Literal, get_args

from flowactor.errors import InvalidInput
from flowactor.limits import NANOSECONDS, REQUEST_NUMBER_MAX
from flowactor.machine.start_policy import IfTaken, StartPolicy
from flowactor.workflow import Span, span_seconds

__all__ = ["IfClosed", "IfRunning", "start_policy"]

IfRunning = Literal["attach", "refuse", "replace"]
IfClosed = Literal["attach", "refuse", "replace", "retry"]


def start_policy(if_running: object, if_closed: object, delay: Span | None) -> StartPolicy | None:
    """None if no option is given, so that nodes of every version can read the start.

    Raises:
        InvalidInput: an option is wrong.
    """
    if if_running is None and if_closed is None and delay is None:
        return None
    delay_ns = 0 if delay is None else span_seconds(delay) * NANOSECONDS
    if not 0 <= delay_ns < REQUEST_NUMBER_MAX // 2:
        raise InvalidInput(f"delay is {delay!r}, it must be a finite number of seconds from 0 up")
    return StartPolicy(
        _choice("if_running", if_running, get_args(IfRunning)),
        _choice("if_closed", if_closed, get_args(IfClosed)),
        round(delay_ns),
    )


def _choice(name: str, given: object, choices: tuple[str, ...]) -> IfTaken:
    if given is not None and given not in choices:
        known = ", ".join(map(repr, choices))
        raise InvalidInput(f"{name} is {given!r:.80}, it must be one of {known}")
    return IfTaken(given or "")
