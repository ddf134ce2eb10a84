"""Keeps the stop of a node or worker from deciding the outcome of a step.

A stop can make a healthy attempt fail in two ways. A process manager may signal every process of
the service, including an executor's pool and the programs that a step runs. And a node that drains
while Python exits has lost its thread pools. The resulting errors can have any type and message.

So an attempt counts as *disturbed* if a signal can have hit a program that its process has started
(``signal_reach``), or if Python is exiting. If a disturbed attempt fails while its node or worker
is stopping, it counts as cut off. The programs may get their signal first, so a disturbed attempt's
final failure waits a few seconds for a stop. Without a stop, it is an ordinary failure.

**Why not every failure during a drain.** A task with an ordinary bug would run twice.

**Why not drain before Python closes its pools.** Other threads may keep using a node for a long
time after the main thread has ended.

**Costs.** Threads share their programs, so one step's program can make another step count as
disturbed. In a process that has programs, a final failure waits a moment for a signal.
"""

import threading
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

import trio
from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor._support.python_exit import at_start_of_exit
from flowactor.errors import RetryAfter, Unavailable
from flowactor.levels import ONLY_FAILURES_COUNT
from flowactor.limits import LOOK_SECONDS
from flowactor.machine.failures import Failure
from flowactor.steps.signal_reach import SAME_MOMENT_SECONDS, ended_children, has_programs
from flowactor.workflow import StepCall, StepInfo, encode_failure

_SIGNAL_WAIT_SECONDS: Final = 3 * SAME_MOMENT_SECONDS
"""How long a failure waits for the signal that may have caused it."""
_STOP_WAIT_SECONDS: Final = 3.0
"""How much later than its child processes a node may learn of a stop."""
_POOLS_WAIT_SECONDS: Final = 60.0
"""How long a failure waits while Python closes its pools. Their work may be waiting for the run."""

_PYTHON_EXITS: Final = threading.Event()
at_start_of_exit(_PYTHON_EXITS.set)


@frozen
class Disturbed:
    """The failure of a disturbed attempt, on its way from a process of the pool."""

    failure: Failure


class Disturbances:
    """Tells whether an attempt was disturbed. Create it before the attempt begins.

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

    def note_disturbance(self) -> None:
        """Note a disturbance that only the caller knows of."""
        self._is_noted = True

    def rule_out(self) -> None:
        """Note that a failure of the attempt is its own."""
        self._is_cleared = True

    def is_found(self) -> bool:
        """True if the attempt is known to be disturbed."""
        if self._is_cleared:
            return False
        return self._is_noted or _PYTHON_EXITS.is_set() or self._has_hit_programs()

    def is_possible(self) -> bool:
        """True if the attempt is disturbed, or if a signal that arrives late may show that."""
        if self._is_cleared:
            return False
        return self.is_found() or has_programs() or ended_children() != self._ended

    def is_cut_off(self, may_repeat: bool, set_waiting: Callable[[bool], None] | None) -> bool:
        """In a failing body: True if the failure will be attributed to a stop.

        The body waits for a signal and a stop here, instead of in the review. It then never
        announces a failure that the review takes back.

        Args:
            may_repeat: False if the failure must stand, whatever has caused it.
            set_waiting: pauses the body's time limit. Without it, the body waits only briefly.
        """
        if may_repeat and self.is_possible():
            if set_waiting is not None:
                set_waiting(True)
            is_cut_off = _block_until(self.is_found, _SIGNAL_WAIT_SECONDS) and (
                set_waiting is None
                or _block_until(
                    lambda: self._is_stopping() or _is_closing_pools(), _STOP_WAIT_SECONDS
                )
            )
            if set_waiting is not None:
                set_waiting(False)
            if is_cut_off:
                return True
        self._is_cleared = True
        return False


CUT_OFF_CHECK: Final = ContextVar[Callable[[bool], bool]]("cut-off check", default=lambda _: False)
"""In a plain step, its ``Disturbances.is_cut_off``. The argument is ``may_repeat``."""


class StopReview:
    """Decides which failures a stop has caused.

    Args:
        is_stopping: returns whether the node or worker has begun to drain. A stop without a drain
            cancels the review together with the attempt.
    """

    def __init__(self, is_stopping: Callable[[], bool]) -> None:
        self.is_stopping: Final = is_stopping

    def is_needed(
        self, call: StepCall, info: StepInfo, failure: Failure, disturbances: Disturbances
    ) -> bool:
        """True if the failure must go through ``review``."""
        if failure.was_cut_off or not may_be_cut_off(call):
            return False
        is_final = (
            info.is_last_attempt
            or not failure.retryable
            or failure.error_type in info.non_retryable
            or failure.error_type.rpartition(".")[2] in info.non_retryable
        )
        return (is_final or self.is_stopping()) and disturbances.is_possible()

    async def review(self, info: StepInfo, failure: Failure, disturbances: Disturbances) -> Failure:
        """Wait briefly for a signal and for a stop, and return the failure to record."""
        if info.reporter is not None:
            info.reporter.set_waiting(True)  # the body has ended, so no time limit may expire
        await _wait_until(disturbances.is_found, _SIGNAL_WAIT_SECONDS)
        if not disturbances.is_found():
            return failure
        await _wait_until(
            lambda: self.is_stopping() or not _is_closing_pools(), _POOLS_WAIT_SECONDS
        )
        await _wait_until(self.is_stopping, _STOP_WAIT_SECONDS)
        if not self.is_stopping():
            return failure
        return evolve(cut_off(info), cause=evolve(failure, retry_after_ns=None, retry_at_ns=0))


def cut_off(info: StepInfo) -> Failure:
    """The failure of an attempt that a stop has ended. It does not count, and is repeated."""
    error = Unavailable(f"step {info.name} was cut off, because its node or worker is stopping")
    return evolve(encode_failure(error), was_cut_off=True)


def withdrawal(call: StepCall, info: StepInfo) -> Failure | None:
    """The failure with which a stopping process gives back a task that has not begun, so that the
    stop does not wait for it. None for any other step, and if the attempt would count.
    """
    if not info.task or call.run_level < ONLY_FAILURES_COUNT:
        return None
    text = f"the task {info.task} has not begun, because its node or worker is stopping"
    return evolve(encode_failure(RetryAfter(0, text)), was_cut_off=True)


def may_be_cut_off(call: StepCall) -> bool:
    """False for an at-most-once step, and for a run so old that all its attempts count."""
    return not call.at_most_once and call.run_level >= ONLY_FAILURES_COUNT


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
