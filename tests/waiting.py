"""Polls for a condition that nothing announces, such as a change in a file or another process.

Processes of old releases import this module too, so it must not import flowactor.
"""

import time
from collections.abc import Callable
from inspect import iscoroutine
from typing import Any

import trio

PATIENCE_SECONDS = 60
INTERVAL_SECONDS = 0.01

Description = str | Callable[[], str]
"""What a test is waiting for. A function is called only on failure, so it can quote logs."""


def until(
    condition: Callable[[], Any],
    what: Description = "",
    *,
    seconds: float = PATIENCE_SECONDS,
    interval: float = INTERVAL_SECONDS,
    tolerated: tuple[type[Exception], ...] = (),
) -> Any:
    """Call ``condition`` until it returns a true value, and return that value.

    Args:
        condition: asks once.
        what: for the message of the failure.
        seconds: the test fails after this long.
        interval: the seconds between two calls.
        tolerated: the errors that only mean that the condition is not met yet.
    """
    deadline = time.monotonic() + seconds
    error = None
    while True:
        try:
            if value := condition():
                return value
        except tolerated as raised:
            error = raised
        if time.monotonic() >= deadline:
            raise _failure(condition, what, seconds) from error
        time.sleep(interval)


async def until_async(
    condition: Callable[[], Any],
    what: Description = "",
    *,
    seconds: float = PATIENCE_SECONDS,
    interval: float = INTERVAL_SECONDS,
    tolerated: tuple[type[Exception], ...] = (),
    accepts: Callable[[Any], object] = bool,
) -> Any:
    """Like ``until``, by Trio's clock, which may be virtual. ``condition`` may be async, and
    ``accepts`` decides which of its values ends the wait.
    """
    error = None
    with trio.move_on_after(seconds):
        while True:
            try:
                value = condition()
                if iscoroutine(value):
                    value = await value
                if accepts(value):
                    return value
            except tolerated as raised:
                error = raised
            await trio.sleep(interval)
    raise _failure(condition, what, seconds) from error


def _failure(condition: object, what: Description, seconds: float) -> AssertionError:
    text = what() if callable(what) else what or condition
    return AssertionError(f"did not happen within {seconds:g} s: {text}")
