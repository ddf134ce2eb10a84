"""Tells ``helper_threads`` which calls in the standard library's thread pools belong to an attempt.

``ThreadPoolExecutor`` is behind ``asyncio.to_thread``, ``run_in_executor`` and ``sync_to_async``. A
pool neither copies the caller's context nor has a hook, so the methods that take a function are
wrapped. They change nothing for callers outside an attempt, and pass on no other context variable.
"""

import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from typing import Any, Final

from flowactor.orms.django.helper_threads import current_attempt

_MAPS: Final = ("map", "map_async", "starmap", "starmap_async", "imap", "imap_unordered")


def follow_attempts_into_pools() -> None:
    """Wrap the methods of the pools. Call this only once."""
    from multiprocessing.pool import ThreadPool

    _wrap(ThreadPoolExecutor, "__init__", 2, "initializer")
    _wrap(ThreadPoolExecutor, "submit", 0, None)
    _wrap(ThreadPool, "__init__", 1, "initializer")
    for name in ("apply_async", *_MAPS):
        _wrap(ThreadPool, name, 0, "func")


def _wrap(pool_class: type, name: str, position: int, keyword: str | None) -> None:
    """Wrap a method that takes a function at this position after ``self``, or by this keyword."""
    usual: Callable[..., Any] = getattr(pool_class, name)

    @wraps(usual)
    def method(pool: object, /, *args: Any, **kwargs: Any) -> Any:
        if (attempt := current_attempt()) is not None and not _has_own_interpreters(pool):
            if len(args) > position and callable(args[position]):
                function = attempt.bind(args[position])
                args = (*args[:position], function, *args[position + 1 :])
            elif keyword is not None and callable(kwargs.get(keyword)):
                kwargs[keyword] = attempt.bind(kwargs[keyword])
        return usual(pool, *args, **kwargs)

    setattr(pool_class, name, method)


def _has_own_interpreters(pool: object) -> bool:
    """True for a subclass of Python 3.14 that pickles its functions."""
    module = sys.modules.get("concurrent.futures.interpreter")
    return isinstance(pool, getattr(module, "InterpreterPoolExecutor", ()))
