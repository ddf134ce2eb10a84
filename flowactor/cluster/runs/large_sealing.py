"""Keeps the sealing and opening of large values off the engine's thread.

Sealing a large value takes long enough to delay heartbeats, so it is done on the workflow side.
"""

from collections.abc import Callable
from typing import Any, Final, TypeVar

from flowactor.cluster.group.nursery import Tasks
from flowactor.cluster.user_code import UserCode
from flowactor.errors import QueryFailed
from flowactor.limits import LARGE_BYTES_MIN

T = TypeVar("T")

RunBySize = Callable[[int, Callable[[], Any], Callable[[Any], object]], None]
"""See ``LargeSealing.run``."""


async def by_size(code: UserCode, size: int, function: Callable[[], T]) -> T:
    """Return ``function()``, which works on ``size`` bytes. If that is a large amount, the function
    is called on the workflow side.
    """
    if size >= LARGE_BYTES_MIN:
        try:
            return await code.call(function)
        except QueryFailed:  # it was interrupted to make room for workflow code
            pass
    return function()


class LargeSealing:
    """``by_size`` for callers that cannot wait."""

    def __init__(self, tasks: Tasks, code: UserCode) -> None:
        self._tasks: Final = tasks
        self._code: Final = code

    def run(self, size: int, function: Callable[[], T], done: Callable[[T], object]) -> None:
        """Pass the result of ``function``, which must not raise, to ``done``. For a small size,
        this happens before the call returns.
        """

        async def later() -> None:
            done(await by_size(self._code, size, function))

        if size < LARGE_BYTES_MIN:
            done(function())
        else:
            self._tasks.start_soon(later, name="sealing of a large value")


def run_at_once(_size: int, function: Callable[[], T], done: Callable[[T], object]) -> None:
    """Stands in for ``LargeSealing.run`` where there is no other thread."""
    done(function())
