"""aiosqlite calls ``sqlite3`` in the connection's own thread, which has to know the attempt."""

from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Any

from flowactor.testing.crashes.effects import ATTEMPT, LINE, user_line
from flowactor.testing.crashes.patching import replace


def _in_callers_context(execute: Callable[..., Any]) -> Callable[..., Any]:
    async def observed(connection: Any, fn: Any, *args: Any, **kwargs: Any) -> Any:
        context = copy_context()
        if ATTEMPT.get() is not None:
            context.run(LINE.set, user_line())
        return await execute(connection, partial(context.run, fn), *args, **kwargs)

    return observed


def install() -> None:
    """Register the patches."""
    replace("aiosqlite.core:Connection._execute", _in_callers_context)
