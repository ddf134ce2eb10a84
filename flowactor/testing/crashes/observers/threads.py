"""Follows an attempt into the threads that it starts, and into thread pools.

If a step calls ``pool.submit(send_email)``, the email is an effect of that step, and a real crash
would end the pool's thread too. So each patch here takes the current attempt in the calling thread,
and wraps the function: in the other thread, its effects are recorded for that attempt, and it is
stopped when the attempt crashes.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from threading import Thread
from typing import Any

from flowactor.testing.crashes.effects import Crash, ObservedAttempt, current_attempt, observing
from flowactor.testing.crashes.patching import replace
from flowactor.testing.crashes.stopping import stopped_when_dead


def _stopped(attempt: ObservedAttempt) -> AbstractContextManager[None]:
    """Return a context that stops this thread's code when the attempt crashes."""
    return stopped_when_dead(
        attempt, may_die_elsewhere=attempt.may_repeat and not attempt.has_ended
    )


def _submitting(submit: Callable[..., Any]) -> Callable[..., Any]:
    def observed(pool: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        if (attempt := current_attempt()) is None:
            return submit(pool, function, *args, **kwargs)

        def call() -> Any:
            with observing(attempt), _stopped(attempt):
                return function(*args, **kwargs)

        with observing(None):  # a new thread of the pool serves others too
            return submit(pool, call)

    return observed


def _applying(apply: Callable[..., Any]) -> Callable[..., Any]:
    """Like ``_submitting``, for the thread pool of ``multiprocessing``. ``Crash`` is not an
    ``Exception`` and would kill the pool's thread, so it becomes a ``RuntimeError``.
    """

    def observed(pool: Any, func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        if (attempt := current_attempt()) is None:
            return apply(pool, func, *args, **kwargs)

        def call(*given: Any, **named: Any) -> Any:
            try:
                with observing(attempt), _stopped(attempt):
                    return func(*given, **named)
            except Crash:
                raise RuntimeError("the crash test has ended this attempt") from None

        return apply(pool, call, *args, **kwargs)

    return observed


def _starting(start: Callable[..., Any]) -> Callable[..., Any]:
    def observed(thread: Thread) -> None:
        if (attempt := current_attempt()) is not None and not thread.name.startswith("flowactor"):
            run = thread.run

            def observed_run() -> None:
                with observing(attempt), suppress(Crash), _stopped(attempt):
                    run()

            thread.run = observed_run  # type: ignore[method-assign]
        start(thread)

    return observed


def install() -> None:
    """Register the patches."""
    replace("concurrent.futures.thread:ThreadPoolExecutor.submit", _submitting)
    for name in ("apply_async", "_map_async", "imap", "imap_unordered"):
        replace(f"multiprocessing.pool:ThreadPool.{name}", _applying)
    replace("threading:Thread.start", _starting)
