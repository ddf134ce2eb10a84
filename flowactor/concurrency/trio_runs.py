"""Starts flowactor's own Trio event loops."""

from _thread import RLock
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

T = TypeVar("T")


class _PlainLock(trio.abc.Instrument):
    """Trio refuses to run if the lock of its queue of calls is not a plain ``RLock``. Lock
    profilers such as Datadog's replace ``threading.RLock`` with a wrapper.
    """

    def before_run(self) -> None:
        trio.lowlevel.current_trio_token()._reentry_queue.lock = RLock()  # noqa: SLF001


def run_trio(
    main: Callable[[], Awaitable[T]],
    *instruments: trio.abc.Instrument,
    clock: trio.abc.Clock | None = None,
) -> T:
    """Like ``trio.run``, but it also works under a lock profiler."""
    return trio.run(main, clock=clock, instruments=[_PlainLock(), *instruments])
