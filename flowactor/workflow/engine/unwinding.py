"""Tells cleanup code from other code in a cancelled scope. Since level 13.

Code is *cleanup* while it handles a cancellation that no scope has absorbed yet: in ``finally``, in
``except fa.Cancelled``, or at the end of an ``async with`` block. An error that the cleanup itself
raises has that cancellation as its context, so the enclosing blocks are still cleanup. A block that
handles any other error and may recover from it stays cancelled, because it may be a fallback.

An exit block (``guards.cleanup_blocks``) inside a cancelled scope is cleanup too, however it was
entered. The code before it may have ended under a shield, or have caught the cancellation. Only the
source code shows such a block, and a node may lack it, so the history records the answer.

A scope that cleanup code enters is *exempt*: the cancellation that is being handled does not reach
it. Deadlines, races and nurseries inside it therefore work as usual. Its ``cleanup`` attribute
limits the time of its calls (``workflow.cleanup``), and makes its waits raise ``Cancelled``.
"""

from collections.abc import Iterator
from functools import cache

from flowactor.identity import describe_key
from flowactor.levels import CLEANUP_RUNS
from flowactor.machine.commands import EXIT_BLOCK, MarkReading, ReadingKind
from flowactor.workflow.cancellation import Cancelled
from flowactor.workflow.engine.cleanup_time import CleanupTime
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.retries.cleanups import handled_error, related_errors
from flowactor.workflow.engine.tasks import CancelStatus, Task
from flowactor.workflow.guards.cleanup_blocks import open_exit_blocks


def cancellation_in(status: CancelStatus, *, is_exact: bool) -> Cancelled:
    """Create the exception for code whose innermost scope is ``status``. If ``is_exact``, its class
    is ``Cancelled`` itself.
    """
    cancelled = (Cancelled if is_exact else _ported_class())(status.why())
    cancelled._scope = status  # noqa: SLF001  # only this module uses it
    return cancelled


@cache
def _ported_class() -> type[Cancelled]:
    """A ``Cancelled`` that ``except asyncio.CancelledError`` catches too. Older runs skipped such a
    clause, so they get the plain class. Failures record both under the same name.
    """
    import asyncio  # slow to import, and clients never need it

    names = {"__module__": Cancelled.__module__, "__doc__": Cancelled.__doc__}
    return type(Cancelled.__name__, (Cancelled, asyncio.CancelledError), names)


def as_cancellation(error: BaseException) -> BaseException:
    """Return ``error``, or the cancellation that it stands for. Code that was written for asyncio
    may pass a cancellation on by raising a new ``asyncio.CancelledError``.
    """
    kind = type(error)
    if (kind.__module__, kind.__name__) != ("asyncio.exceptions", "CancelledError"):
        return error
    return next(_in_progress(error), error)


def handled_cancellation() -> Cancelled | None:
    """The latest cancellation that the running task is handling, unless it has been absorbed."""
    error = handled_error()
    return None if error is None else next(_in_progress(error), None)


def _in_progress(error: BaseException) -> Iterator[Cancelled]:
    for each in related_errors(error).values():
        scope = getattr(each, "_scope", None)
        if not isinstance(each, Cancelled) or scope is None:
            continue
        if not any(status.has_absorbed for status in scope.outwards()):
            yield each


def is_cleaning_up(status: CancelStatus) -> bool:
    """True if the running task, whose scope is ``status``, is in cleanup code that may continue."""
    handled = handled_cancellation()
    if status.cancelled:  # a scope that the cleanup has entered cancels it as usual
        return (handled is not None and handled is not status.handling) or _is_exiting(status)
    return handled is not None or status.handling is not None


def exit_depth(task: Task) -> int:
    """The number of exit blocks around the current line of the running task."""
    return task.exit_depth + open_exit_blocks()


def _is_exiting(status: CancelStatus) -> bool:
    """True if the running task is in an exit block that lies inside this cancelled scope."""
    scheduler = ACTIVE.scheduler
    if scheduler is None or scheduler.level < CLEANUP_RUNS or (task := scheduler.task) is None:
        return False
    moment = describe_key(task.next_key(EXIT_BLOCK, "reading "))
    mark = MarkReading(ReadingKind.DEFAULT, EXIT_BLOCK, moment)
    if scheduler.replay.recorded is not None:
        return mark in scheduler.replay.recorded
    if exit_depth(task) <= status.exit_depth:
        return False
    scheduler.marks += (mark,)
    return True


def cleanup_time(status: CancelStatus) -> CleanupTime | None:
    """The time for the cleanup code in this scope, or None if a shield makes it unlimited."""
    if status.cleanup is not None or not status.cancelled:
        return status.cleanup
    source = status.source()
    source.time = source.time or CleanupTime()
    return source.time


def exempt_if_cleanup(status: CancelStatus) -> None:
    """Call this when the running task has created ``status`` for a scope that it enters."""
    parent = status.parent
    assert parent is not None, "only the root has no parent"
    handled = handled_cancellation()
    if handled is None or handled is parent.handling:
        if not (parent.cancelled and _is_exiting(parent)):
            return
        handled = handled or Cancelled(parent.why())  # never raised, it only marks the cleanup
    status.handling = handled
    if status.cancelled:
        status.cleanup = cleanup_time(parent)
        status.is_exempt = True
        status.cancelled = False
