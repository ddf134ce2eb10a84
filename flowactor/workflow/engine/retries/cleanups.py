"""Tells which calls of a run were its cleanup, so that a retry can run them again.

Suppose that ``work()`` fails, and a ``finally`` block calls ``release()`` before the run fails. A
retry calls ``work()`` again, so it must also run ``release()`` again instead of reusing its result.

A call is cleanup if the code made it while handling a cancellation, or an error that the run then
failed with. That covers ``finally``, ``except`` and the exit of ``async with``. A fallback for an
error from which the code recovered is not cleanup. Neither is work that the code did between
catching an error and raising it again outside the ``except`` block.
"""

import sys
from contextvars import Context, ContextVar
from typing import Final

from flowactor.identity import StepKey
from flowactor.workflow.cancellation import Cancelled

_INHERITED: Final[ContextVar[BaseException]] = ContextVar("flowactor_handled_error")


def handled_error() -> BaseException | None:
    """The error that the running task is handling, or that its spawner was handling."""
    return sys.exception() or _INHERITED.get(None)


def inherit_handled_error(context: Context) -> None:
    """Pass the handled error on to the branch with this context."""
    if (error := sys.exception()) is not None:
        context.run(_INHERITED.set, error)


def cleanup_among(calls: dict[StepKey, BaseException], end: BaseException) -> tuple[StepKey, ...]:
    """Return the keys of the calls that were cleanup.

    Args:
        calls: for each call, the error that the code was handling when it made the call.
        end: the error with which the run ends.
    """
    fatal = related_errors(end).keys()
    return tuple(
        key
        for key, handled in calls.items()
        if _is_cancellation(handled) or not fatal.isdisjoint(related_errors(handled))
    )


def _is_cancellation(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_cancellation, error.exceptions))
    return isinstance(error, Cancelled)


def related_errors(error: BaseException) -> dict[int, BaseException]:
    """An error with its causes and its members, by identity."""
    found = dict[int, BaseException]()
    waiting = [error]
    while waiting:
        if id(each := waiting.pop()) not in found:
            found[id(each)] = each
            members = each.exceptions if isinstance(each, BaseExceptionGroup) else ()
            waiting += (x for x in (each.__cause__, each.__context__, *members) if x is not None)
    return found
