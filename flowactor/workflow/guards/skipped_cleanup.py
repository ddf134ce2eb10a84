"""Warns of an ``await`` in an ``except`` or ``finally`` block that raises ``Cancelled`` at once.

That is a wait, or a call in a block that handles another error, which may be a fallback. In runs
that began below level ``CLEANUP_RUNS``, it is any call without a shield.

It also warns if a cancellation arrives while a ``finally`` block is already running.
"""

import contextvars
import sys
from typing import Final

from flowactor.levels import CLEANUP_RUNS
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.errors.tracebacks import location_of
from flowactor.workflow.guards.cleanup_blocks import open_exit_blocks
from flowactor.workflow.logs import logger

_LOCATION: Final[contextvars.ContextVar[str]] = contextvars.ContextVar("flowactor_cleanup")
"""Set in a branch that cleanup code has started in a cancelled scope, as ``gather`` does."""


def warn_if_cleanup(what: str) -> None:
    """Log a warning if the caller is cleanup code. Its call ``what`` is about to be cancelled."""
    if location := _cleanup_location() or _LOCATION.get("") or _exit_block_location():
        logger.warning(
            "%s: %s is skipped, together with the rest of its block, because its run or scope is"
            " cancelled. If it must run, shield it: with fa.CancelScope(shield=True): await ...",
            location,
            what,
        )


def warn_if_interrupted() -> None:
    """Log a warning if the running task's wait was cancelled from outside its exit block."""
    if location := _exit_block_location():
        logger.warning(
            "%s: a cancellation has interrupted this cleanup, and the rest of its block is skipped."
            " Check whether the call has had its effect. If it must finish, shield it: with"
            " fa.CancelScope(shield=True): await ...",
            location,
        )


def inherit_cleanup(context: contextvars.Context) -> None:
    """If the caller is cleanup code, so is the new branch with this context."""
    if location := _cleanup_location():
        context.run(_LOCATION.set, location)


def _exit_block_location() -> str:
    """The running task's current line, if it is in an exit block that is cancelled from outside."""
    scheduler = ACTIVE.scheduler
    if scheduler is None or scheduler.level < CLEANUP_RUNS or (task := scheduler.task) is None:
        return ""
    if task.is_held_back:  # its call is still going to run
        return ""
    cancelled = next((each for each in task.status.outwards() if each.cancelled), None)
    if cancelled is None or task.exit_depth + open_exit_blocks() <= cancelled.source().exit_depth:
        return ""
    return call_sites.described(call_sites.here(task.site))


def _cleanup_location() -> str:
    """The current line of the user's function that is handling an exception, if there is one."""
    error = sys.exception()
    if error is None or error.__traceback__ is None:
        return ""
    handler = error.__traceback__.tb_frame
    if handler.f_globals.get("__name__", "").startswith("flowactor."):
        return ""
    return location_of(handler, handler.f_lineno)
