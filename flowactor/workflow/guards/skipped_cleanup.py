"""Warns of an ``await`` in an ``except`` or ``finally`` block that raises ``Cancelled`` at once.

That is a wait, or a call in a block that handles another error, which may be a fallback. In runs
that began below level ``CLEANUP_RUNS``, it is any call without a shield.
"""

import contextvars
import sys
from typing import Final

from flowactor.workflow.engine.errors.tracebacks import location_of
from flowactor.workflow.logs import logger

_LOCATION: Final[contextvars.ContextVar[str]] = contextvars.ContextVar("flowactor_cleanup")
"""Set in a branch that cleanup code has started in a cancelled scope, as ``gather`` does."""


def warn_if_cleanup(what: str) -> None:
    """Log a warning if the caller is cleanup code. Its call ``what`` is about to be cancelled."""
    if location := _cleanup_location() or _LOCATION.get(""):
        logger.warning(
            "%s: %s is skipped, together with the rest of its block, because its run or scope is"
            " cancelled. If it must run, shield it: with fa.CancelScope(shield=True): await ...",
            location,
            what,
        )


def inherit_cleanup(context: contextvars.Context) -> None:
    """If the caller is cleanup code, so is the new branch with this context."""
    if location := _cleanup_location():
        context.run(_LOCATION.set, location)


def _cleanup_location() -> str:
    """The current line of the user's function that is handling an exception, if there is one."""
    error = sys.exception()
    if error is None or error.__traceback__ is None:
        return ""
    handler = error.__traceback__.tb_frame
    if handler.f_globals.get("__name__", "").startswith("flowactor."):
        return ""
    return location_of(handler, handler.f_lineno)
