"""Closes suspended workflow code permanently, even if it catches ``GeneratorExit``.

Python closes a coroutine again when it frees it. That may happen at any time, so the code would run
in the middle of another run's activation. Code that refuses to end is therefore finalized here,
while its own run is the current one, and never runs again.
"""

import ctypes
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Final

from flowactor.workflow.guards import await_chains

_call_finalizer: Final[Callable[[object], None]] = ctypes.PYFUNCTYPE(None, ctypes.py_object)(
    ("PyObject_CallFinalizer", ctypes.pythonapi)
)
"""Finalizes an object now. CPython then frees it without finalizing it again."""


def close_permanently(body: Coroutine[Any, Any, Any]) -> None:
    """Close ``body``. Errors from its cleanup code are ignored, since no caller could handle them.

    Raises:
        KeyboardInterrupt: it is meant for the process.
    """
    try:
        _close(body)
    finally:
        if isinstance(hook := sys.unraisablehook, _Reports):
            sys.unraisablehook = hook.usual


def _close(body: Coroutine[Any, Any, Any]) -> None:
    """Close the coroutine. If it is still suspended, finalize it and everything that it awaits."""
    try:
        body.close()
    except KeyboardInterrupt:
        raise
    except BaseException:  # noqa: BLE001, S110  # see above
        pass
    # From the outside in: a coroutine that runs again can replace those it awaits.
    finalized = 0
    while getattr(body, "cr_frame", None) is not None:
        awaited = await_chains.chain_of(body)
        if finalized == len(awaited):
            break
        _call_finalizer(awaited[finalized])
        finalized += 1


class _Reports:
    """Replaces ``sys.unraisablehook``: leaves out coroutines that ignore ``GeneratorExit``."""

    def __init__(self) -> None:
        self.usual = sys.unraisablehook

    def __call__(self, found: "sys.UnraisableHookArgs") -> None:
        if "ignored GeneratorExit" not in str(found.exc_value):
            self.usual(found)


def silence_ignored_exits() -> None:
    """Until ``close_permanently`` returns, do not report code that ignores ``GeneratorExit``."""
    if not isinstance(sys.unraisablehook, _Reports):
        sys.unraisablehook = _Reports()
