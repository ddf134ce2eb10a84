"""Ends code that never awaits, and lets Ctrl-C end a simulation. Both use signals.

While user code runs in an endless loop, virtual time and all step counts stand still. So this is
the only part of the simulator that measures real time: CPU time, with a generous limit. It
decides nothing except that a run never ends. Signals only reach the main thread; simulations in
other threads, or in a process that already uses the timer, run without this guard.
"""

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import current_thread, main_thread
from types import FrameType
from typing import Final

from flowactor.limits import LOOP_TURNS_MAX
from flowactor.simulation.failure import Endless
from flowactor.simulation.runtime.stack_frames import location_of, user_frames
from flowactor.workflow.engine.context import ACTIVE

LOOKS: Final = 5
"""Number of checks within the time limit."""


class _Ended(BaseException):
    """Raised in endless code. No handler between it and the simulator may catch it."""


class LoopGuard:
    """Checks at intervals whether the run makes progress.

    Args:
        seconds: CPU time that user code may take between two task steps.
        steps: returns the number of task steps so far.
        fail: called with the failure before it is raised in the endless code.

    Attributes:
        interrupted: True after Ctrl-C.
    """

    def __init__(
        self, seconds: float, steps: Callable[[], int], fail: Callable[[Exception], None]
    ) -> None:
        self.interrupted = False
        self._seconds: Final = seconds
        self._steps: Final = steps
        self._fail: Final = fail
        # The last (task steps, turns of a workflow's loop), and how many timer signals have found
        # them unchanged. The -1 makes the first signal count as progress.
        self._seen = (-1, 0)
        self._looks = 0
        self._is_suspended = False

    @contextmanager
    def bounded(self) -> Iterator[None]:
        """Guard the enclosed code. Restores all signal handlers at the end."""
        if current_thread() is not main_thread():
            yield
            return
        previous_handler = signal.getsignal(signal.SIGINT)
        if previous_handler is signal.default_int_handler:
            signal.signal(signal.SIGINT, self._interrupt)
        try:
            with self._timed():
                yield
        finally:
            signal.signal(signal.SIGINT, previous_handler)

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Ignore the CPU time of the block, in which the simulation waits for a real step."""
        self._is_suspended = True
        try:
            yield
        finally:
            self._is_suspended = False

    def unheard(self) -> None:
        """Disable Trio's wake-up for signals. Must be called inside Trio's run.

        Trio would schedule a task for every signal, so the timer would change the order of tasks.
        Trio restores the previous setting itself.
        """
        if current_thread() is main_thread():
            signal.set_wakeup_fd(-1)

    @contextmanager
    def _timed(self) -> Iterator[None]:
        usual = signal.getsignal(signal.SIGPROF) if hasattr(signal, "SIGPROF") else None
        if usual is not signal.SIG_DFL:
            yield  # the platform has no such timer, or a profiler uses it
            return
        signal.signal(signal.SIGPROF, self._look)
        interval = self._seconds / LOOKS
        signal.setitimer(signal.ITIMER_PROF, interval, interval)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
            # A signal that is already pending must not end the process.
            signal.signal(signal.SIGPROF, signal.SIG_IGN)
            signal.signal(signal.SIGPROF, usual)

    def _interrupt(self, _signal: int, _frame: FrameType | None) -> None:
        self.interrupted = True
        raise KeyboardInterrupt

    def _look(self, _signal: int, frame: FrameType | None) -> None:
        """Handle the CPU timer's signal, and stop user code that has long made no progress."""
        # Workflow code that awaits in a loop takes no task step, but its scheduler ends the loop
        # after a fixed number of turns. On a slow machine that takes longer than the limit here.
        scheduler = ACTIVE.scheduler
        # Turns beyond that number no longer count as progress.
        turns = 0 if scheduler is None else min(scheduler.loop_turns, LOOP_TURNS_MAX)
        progress = (self._steps(), turns)
        if progress != self._seen or self._is_suspended:
            self._seen = progress
            self._looks = 0
            return
        self._looks += 1
        if self._looks <= LOOKS:
            return
        users = user_frames(frame)
        if users:
            outermost, _ = users[-1]
            self._fail(Endless(self._explain(frame, outermost)))
            raise _Ended

    def _explain(self, frame: FrameType | None, outermost: FrameType) -> str:
        return (
            f"{location_of(frame)} in {outermost.f_code.co_qualname} has run for"
            f" {self._seconds:g} s of CPU time without an await: it seems to be endless"
        )
