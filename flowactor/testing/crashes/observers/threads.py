"""Follows an attempt into the threads that it starts, and into thread pools."""

from collections.abc import Callable
from contextlib import suppress
from threading import Thread
from typing import Any

from flowactor.testing.crashes.effects import Crash, current_attempt, observing
from flowactor.testing.crashes.patching import replace


def _submitting(submit: Callable[..., Any]) -> Callable[..., Any]:
    def observed(pool: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        if (attempt := current_attempt()) is None:
            return submit(pool, function, *args, **kwargs)

        def call() -> Any:
            with observing(attempt):
                return function(*args, **kwargs)

        with observing(None):  # a new thread of the pool serves others too
            return submit(pool, call)

    return observed


def _starting(start: Callable[..., Any]) -> Callable[..., Any]:
    def observed(thread: Thread) -> None:
        if (attempt := current_attempt()) is not None and not thread.name.startswith("flowactor"):
            run = thread.run

            def observed_run() -> None:
                with observing(attempt), suppress(Crash):
                    run()

            thread.run = observed_run  # type: ignore[method-assign]
        start(thread)

    return observed


def install() -> None:
    """Register the patches."""
    replace("concurrent.futures.thread:ThreadPoolExecutor.submit", _submitting)
    replace("threading:Thread.start", _starting)
