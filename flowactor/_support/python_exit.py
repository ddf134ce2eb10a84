"""Notices that Python has begun to exit.

Python first closes the pools of ``concurrent.futures`` and waits for their work. Then it marks the
main thread as ended, and waits for the other threads. Only then does it call ``atexit`` handlers.
"""

import threading
from collections.abc import Callable
from importlib import import_module


def at_start_of_exit(function: Callable[[], object]) -> None:
    """Call ``function`` before Python closes the pools, or now if it is too late for that."""
    try:
        # These modules register themselves on import, and the last one is called first.
        for pools in ("thread", "process"):
            import_module(f"concurrent.futures.{pools}")
        threading._register_atexit(function)  # type: ignore[attr-defined]  # noqa: SLF001
    except RuntimeError:
        function()
