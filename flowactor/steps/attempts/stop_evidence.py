"""Tells whether the stop of a node or worker can have made an attempt fail.

A stop can make a healthy attempt fail in two ways. A process manager may signal every process of
the service, including an executor's pool and the programs that a step runs. And a node that drains
while Python exits has lost its thread pools. The resulting errors can have any type and message.

So there is *evidence* of a stop if a signal can have hit a program that the attempt's process has
started (``signal_reach``), or if Python is exiting. ``collector`` draws the conclusion.

**Why not drain before Python closes its pools.** Other threads may keep using a node for a long
time after the main thread has ended.

**Costs.** Threads share their programs, so one step's program can be evidence for another step. In
a process that has programs, a final failure waits a moment for a signal.
"""

import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

import trio

from flowactor._support.python_exit import at_start_of_exit
from flowactor.limits import LOOK_SECONDS
from flowactor.steps.signal_reach import SAME_MOMENT_SECONDS, ended_children, has_programs

_SIGNAL_WAIT_SECONDS: Final = 3 * SAME_MOMENT_SECONDS
"""How long a failure waits for the signal that may have caused it."""
_STOP_WAIT_SECONDS: Final = 3.0
"""How much later than its child processes a node may learn of a stop."""
_POOLS_WAIT_SECONDS: Final = 60.0
"""How long a failure waits while Python closes its pools. Their work may be waiting for the run."""

_PYTHON_EXITS: Final = threading.Event()
at_start_of_exit(_PYTHON_EXITS.set)


class StopEvidence:
    """The evidence for one attempt. Create it before the attempt begins.

    Args:
        has_hit_programs: returns whether a signal can have hit a program of this process.
        is_stopping: returns whether this process knows of a stop. Any thread may call both.
    """

    __slots__ = ("_ended", "_has_hit_programs", "_is_cleared", "_is_noted", "_is_stopping")

    def __init__(
        self, has_hit_programs: Callable[[], bool], is_stopping: Callable[[], bool] = lambda: False
    ) -> None:
        self._has_hit_programs: Final = has_hit_programs
        self._is_stopping: Final = is_stopping
        self._is_noted = False
        self._is_cleared = False  # it is settled that the failure is the body's own
        self._ended: Final = ended_children()

    def note(self) -> None:
        """Note evidence that only the caller knows of."""
        self._is_noted = True

    def rule_out(self) -> None:
        """Note that a failure of the attempt is its own."""
        self._is_cleared = True

    def is_found(self) -> bool:
        """True if there is evidence."""
        if self._is_cleared:
            return False
        return self._is_noted or _PYTHON_EXITS.is_set() or self._has_hit_programs()

    def is_possible(self) -> bool:
        """True if there is evidence, or if a signal that arrives late may still bring it."""
        if self._is_cleared:
            return False
        return self.is_found() or has_programs() or ended_children() != self._ended

    async def wait_for_stop(self, is_stopping: Callable[[], bool]) -> bool:
        """Wait briefly for evidence and then for a stop. Return True if both have come."""
        await _wait_until(self.is_found, _SIGNAL_WAIT_SECONDS)
        if not self.is_found():
            return False
        await _wait_until(lambda: is_stopping() or not _is_closing_pools(), _POOLS_WAIT_SECONDS)
        await _wait_until(is_stopping, _STOP_WAIT_SECONDS)
        return is_stopping()

    def blames_stop(self, may_repeat: bool, set_waiting: Callable[[bool], None] | None) -> bool:
        """In a failing body: True if the failure will be attributed to a stop.

        The body waits for a signal and a stop here, instead of in the collector. It then never
        announces a failure that the collector takes back.

        Args:
            may_repeat: False if the failure must stand, whatever has caused it.
            set_waiting: pauses the body's time limit. Without it, the body waits only briefly.
        """
        if may_repeat and self.is_possible():
            if set_waiting is not None:
                set_waiting(True)
            is_stop = _block_until(self.is_found, _SIGNAL_WAIT_SECONDS) and (
                set_waiting is None
                or _block_until(
                    lambda: self._is_stopping() or _is_closing_pools(), _STOP_WAIT_SECONDS
                )
            )
            if set_waiting is not None:
                set_waiting(False)
            if is_stop:
                return True
        self._is_cleared = True
        return False


STOP_CHECK: Final = ContextVar[Callable[[bool], bool]]("stop check", default=lambda _: False)
"""In a plain step, its ``StopEvidence.blames_stop``. The argument is ``may_repeat``."""


async def _wait_until(condition: Callable[[], bool], seconds: float) -> None:
    await trio.lowlevel.checkpoint()
    with trio.move_on_after(seconds):
        while not condition():  # noqa: ASYNC110  # Python's exit has no event
            await trio.sleep(LOOK_SECONDS)


def _is_closing_pools() -> bool:
    return _PYTHON_EXITS.is_set() and threading.main_thread().is_alive()


def _block_until(condition: Callable[[], bool], seconds: float) -> bool:
    """Like ``_wait_until``, in the thread of a body. Returns the last value of the condition."""
    for _ in range(round(seconds / LOOK_SECONDS)):
        if condition():
            return True
        threading.Event().wait(LOOK_SECONDS)
    return condition()
