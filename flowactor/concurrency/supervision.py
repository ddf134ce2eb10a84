"""Restarts a task that crashes, up to a limit; unwraps the errors of nurseries.

An ``AssertionError`` is never retried, because a restart would hide a broken invariant. There is no
supervision tree, because only the actors of runs are restarted, and they are independent of each
other.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

import trio

from flowactor.errors import WorldError


class RestartLimitExceeded(WorldError):
    """The task crashed more often than the limit allows; the last error is the cause."""


async def supervise(
    name: str,
    run: Callable[[], Awaitable[None]],
    *,
    restarts_max: int,
    within_seconds: float,
    backoff_initial_seconds: float,
    backoff_max_seconds: float = 5.0,
    on_crash: Callable[[Exception], None],
) -> None:
    """Call ``run()`` until it returns; call it again after a crash.

    Args:
        name: names the task in errors.
        run: the task.
        restarts_max: the number of restarts allowed within ``within_seconds``.
        within_seconds: the window of that limit.
        backoff_initial_seconds: the delay before the first restart in the window. It doubles with
            each further one.
        backoff_max_seconds: the longest delay.
        on_crash: called with the error of each crash; must not raise.

    Raises:
        RestartLimitExceeded: the limit was exceeded.
        AssertionError: ``run`` found a broken invariant, which a restart would only hide. Raised
            unchanged, also if it is inside an exception group.
    """
    restarts: deque[float] = deque()
    while True:
        try:
            await run()
        except Exception as error:
            on_crash(error)
            if is_broken_invariant(error):
                raise
            while restarts and restarts[0] <= trio.current_time() - within_seconds:
                restarts.popleft()
            if len(restarts) >= restarts_max:
                raise RestartLimitExceeded(
                    f"{name} crashed with {error!r} after {len(restarts)} restarts within "
                    f"{within_seconds:g} s; the limit is {restarts_max}"
                ) from error
        else:
            return
        delay_seconds = min(backoff_initial_seconds * 2.0 ** len(restarts), backoff_max_seconds)
        restarts.append(trio.current_time())
        await trio.sleep(delay_seconds)


def is_broken_invariant(error: BaseException) -> bool:
    """True for an ``AssertionError``, also inside an exception group."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_broken_invariant, error.exceptions))
    return isinstance(error, AssertionError)


@contextmanager
def single_error() -> Iterator[None]:
    """Raise the only error that occurred in the block without the exception groups of the nurseries
    around it. Several errors stay in their group.
    """
    try:
        yield
    except BaseExceptionGroup as group:
        only: BaseException = group
        while isinstance(only, BaseExceptionGroup) and len(only.exceptions) == 1:
            only = only.exceptions[0]
        if isinstance(only, BaseExceptionGroup):
            raise
        raise only from only.__cause__
