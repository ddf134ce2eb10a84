"""Keeps the stop of a node or worker from deciding the outcome of a step.

A stop can make a healthy attempt fail in two ways. A process manager may signal every process of
the service, including an executor's pool and the programs that a step runs. And a node that drains
while Python exits has lost its thread pools. The resulting errors can have any type and message.

So an attempt counts as *disturbed* if its process or a child process has ended, or if Python is
exiting. If a disturbed attempt fails while its node or worker is stopping, it counts as cut off.
The children may get their signal first, so a disturbed attempt's final failure waits a few seconds
for a stop. Without a stop, it is an ordinary failure.

**Why not every failure during a drain.** A task with an ordinary bug would run twice.

**Why not drain before Python closes its pools.** Other threads may keep using a node for a long
time after the main thread has ended.

**Costs.** Threads share their child processes, so one step's program can make another step count as
disturbed. That delays its final failure, or repeats it once during a stop.
"""

import os
import resource
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Final

import trio
from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor._support.python_exit import at_start_of_exit
from flowactor.errors import Unavailable
from flowactor.levels import ONLY_FAILURES_COUNT
from flowactor.limits import LOOK_SECONDS
from flowactor.machine.failures import Failure
from flowactor.steps.outcomes import Outcome
from flowactor.workflow import StepCall, StepInfo, encode_failure

_STOP_WAIT_SECONDS: Final = 3.0
"""How much later than its child processes a node may learn of a stop."""
_POOLS_WAIT_SECONDS: Final = 60.0
"""How long a failure waits while Python closes its pools. Their work may be waiting for the run."""

_PYTHON_EXITS: Final = threading.Event()
at_start_of_exit(_PYTHON_EXITS.set)


@frozen
class Disturbed:
    """The failure of a disturbed attempt, on its way from another process or an executor."""

    failure: Failure


class Disturbances:
    """Tells whether an attempt was disturbed. Create it before the attempt begins.

    Args:
        is_stopping: returns whether this process knows of a stop. Any thread may call it.
    """

    __slots__ = ("_is_cleared", "_is_noted", "_is_stopping", "_usage")

    def __init__(self, is_stopping: Callable[[], bool] = lambda: False) -> None:
        self._is_stopping: Final = is_stopping
        self._is_noted = False
        self._is_cleared = False  # the body has waited for a stop, and none came
        # These totals change whenever a child process has ended and was waited for.
        self._usage: Final = resource.getrusage(resource.RUSAGE_CHILDREN)

    def note_disturbance(self) -> None:
        """Note a disturbance that only the caller knows of."""
        self._is_noted = True

    def unwrap(self, outcome: Outcome | Disturbed | None) -> Outcome | None:
        """Note what another process has reported, and return the plain outcome."""
        if isinstance(outcome, Disturbed):
            self.note_disturbance()
            return outcome.failure
        return outcome

    def may_explain(self, failure: Failure) -> bool:
        """True if the attempt that has ended with this failure was disturbed."""
        return not self._is_cleared and (_has_broken_pool(failure) or self._found())

    def _found(self) -> bool:
        return (
            self._is_noted
            or _PYTHON_EXITS.is_set()
            or _has_signalled_child()  # first, because another thread may be about to wait for it
            or resource.getrusage(resource.RUSAGE_CHILDREN) != self._usage
        )

    def is_cut_off(self, set_waiting: Callable[[bool], None] | None = None) -> bool:
        """In a failing body: True if the failure will be attributed to a stop.

        A body that can pause its time limit with ``set_waiting`` waits for a stop here, instead of
        in the review. It then never announces a failure that the review takes back.
        """
        if not self._found():
            return False
        if set_waiting is not None:
            set_waiting(True)
            for _ in range(round(_STOP_WAIT_SECONDS / LOOK_SECONDS)):
                if self._is_stopping() or _is_closing_pools():
                    break
                threading.Event().wait(LOOK_SECONDS)
            else:
                self._is_cleared = True
            set_waiting(False)
            return not self._is_cleared
        return self._is_stopping()


CUT_OFF_CHECK: Final = ContextVar[Callable[[], bool]]("cut-off check", default=lambda: False)
"""In a plain step, its ``Disturbances.is_cut_off``."""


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
        if failure.was_cut_off or not may_be_cut_off(call, info):
            return False
        is_final = (
            info.is_last_attempt
            or not failure.retryable
            or failure.error_type in info.non_retryable
            or failure.error_type.rpartition(".")[2] in info.non_retryable
        )
        return (is_final or self.is_stopping()) and disturbances.may_explain(failure)

    async def review(self, info: StepInfo, failure: Failure) -> Failure:
        """Wait briefly for a stop, and return the failure to record."""
        if info.reporter is not None:
            info.reporter.set_waiting(True)  # the body has ended, so no time limit may expire
        await _wait_until(
            lambda: self.is_stopping() or not _is_closing_pools(), _POOLS_WAIT_SECONDS
        )
        await _wait_until(self.is_stopping, _STOP_WAIT_SECONDS)
        if not self.is_stopping():
            return failure
        error = Unavailable(f"step {info.name} was cut off, because its node or worker is stopping")
        cause = evolve(failure, retry_after_ns=None, retry_at_ns=0)
        return evolve(encode_failure(error), cause=cause, was_cut_off=True)


def may_be_cut_off(call: StepCall, info: StepInfo) -> bool:
    """False for an at-most-once step, and for a run so old that all its attempts count."""
    return not call.at_most_once and min(info.level, call.run_level) >= ONLY_FAILURES_COUNT


async def _wait_until(condition: Callable[[], bool], seconds: float) -> None:
    await trio.lowlevel.checkpoint()
    with trio.move_on_after(seconds):
        while not condition():  # noqa: ASYNC110  # Python's exit has no event
            await trio.sleep(LOOK_SECONDS)


def _is_closing_pools() -> bool:
    return _PYTHON_EXITS.is_set() and threading.main_thread().is_alive()


def _has_signalled_child() -> bool:
    """True if a stop signal has killed a child process for which nobody has waited yet."""
    child = None
    if sys.platform == "linux":
        with suppress(ChildProcessError):
            child = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    return (
        child is not None
        and child.si_code == os.CLD_KILLED
        and child.si_status in (signal.SIGTERM, signal.SIGINT)
    )


def _has_broken_pool(failure: Failure) -> bool:
    """A step's own pool may use a fork server, whose processes are not children of this process."""
    if failure.error_type == "concurrent.futures.process.BrokenProcessPool":
        return True
    return failure.cause is not None and _has_broken_pool(failure.cause)
