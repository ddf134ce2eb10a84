"""Lets the crash test follow an attempt into the thread in which aiosqlite calls ``sqlite3``."""

from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Any

from flowactor.testing.crashes.effects import ATTEMPT, LINE, user_line
from flowactor.testing.crashes.observers import sql
from flowactor.testing.crashes.patching import replace


def _in_callers_context(execute: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``Connection._execute`` so that its thread runs each call in the caller's context.

    The crash test can then attribute the SQL to the step's attempt, and to the user's source line.
    """

    async def observed(connection: Any, fn: Any, *args: Any, **kwargs: Any) -> Any:
        context = copy_context()
        if (attempt := ATTEMPT.get()) is not None:
            context.run(LINE.set, user_line())
            # A step that a test awaits directly may share the test's connection. If it crashes, its
            # transaction must be rolled back in the connection's thread before the retry.
            if attempt.is_awaited and attempt.may_repeat:
                raw = connection._connection  # noqa: SLF001
                attempt.before_retry.append(partial(execute, connection, sql.abort, attempt, raw))
        return await execute(connection, partial(context.run, fn), *args, **kwargs)

    return observed


def install() -> None:
    """Register the patches."""
    replace("aiosqlite.core:Connection._execute", _in_callers_context)
