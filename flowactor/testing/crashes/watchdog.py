"""Keeps a crash test from hanging, and reports where it was waiting.

The crash test repeats a test with a simulated crash in a step. That can cause an endless wait: for
example, the crashed attempt has taken a lock, and its retry waits for it. A thread watches each
repetition, and intervenes in two stages:

1. Some time after the crash (``PATIENCE_SECONDS``), it tries to let the test continue. It abandons
   dead attempts, and releases the locks that would expire by themselves.
2. At the time limit, it gives up. It notes where the code is waiting, terminates the open runs, and
   interrupts the test. It repeats this until the test has ended.

To interrupt a blocked test, it sends a signal whose handler raises ``Crash``. That works only if
the test runs in the main thread.
"""

import asyncio
import signal
import sys
import threading
import traceback
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final

from flowactor._support.stack_frames import current_frames
from flowactor._support.thread_errors import keep_running, log_thread_error
from flowactor.concurrency.system_clock import monotonic
from flowactor.errors import FlowactorError
from flowactor.machine.replies import RunStatus
from flowactor.testing.crashes.effects import Crash, callers, current_attempt
from flowactor.testing.crashes.sources import is_users_file
from flowactor.testing.crashes.trial import Trial

WAIT_SECONDS: Final = 15
WAIT_FACTOR: Final = 5
"""A repetition may take ``WAIT_SECONDS`` plus this many times as long as the test itself."""
PATIENCE_SECONDS: Final = 1.5
"""An attempt that lasts this much longer after a crash than the whole test is assumed to wait."""
_GIVE_UP_AGAIN_SECONDS: Final = 5
_POLL_SECONDS: Final = 0.25
_SIGNAL: Final = getattr(signal, "SIGURG", None)  # pytest-timeout has SIGALRM
_PHASES: Final = ("pytest_runtest_setup", "pytest_runtest_call", "pytest_runtest_teardown")


class Watchdog:
    """Watches one repetition of a test that usually takes ``seconds``."""

    def __init__(self, trial: Trial, seconds: float) -> None:
        self._trial: Final = trial
        self._patience: Final = PATIENCE_SECONDS + seconds
        self._limit: Final = WAIT_SECONDS + WAIT_FACTOR * seconds
        self._deadline = monotonic() + self._limit
        self._waiting_since = monotonic()
        self._times_given_up = 0
        self._thread: Final = threading.current_thread()
        self._has_signal: Final = _SIGNAL is not None and self._thread is threading.main_thread()
        self._done: Final = threading.Event()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Surround the repetition, in the thread that executes it."""
        with ExitStack() as stack:
            if self._has_signal:
                usual = signal.signal(signal.SIGURG, self._on_signal)
                # The previous handler is None if it was not installed from Python.
                stack.callback(signal.signal, signal.SIGURG, usual or signal.SIG_DFL)
            threading.Thread(target=keep_running, args=(self._watch,), daemon=True).start()
            stack.callback(self._done.set)
            yield

    def _watch(self) -> None:
        while not self._done.wait(_POLL_SECONDS):
            if monotonic() > self._deadline:
                self._deadline = monotonic() + _GIVE_UP_AGAIN_SECONDS
                self._times_given_up += 1
                self._give_up()
            elif not self._trial.struck:  # the crash has not happened yet
                self._waiting_since = monotonic()
            elif monotonic() - self._waiting_since > self._patience:
                self._waiting_since = monotonic()
                self._end_waits()

    def _end_waits(self) -> None:
        """A dead attempt may wait for a thread that has died with it, and a retry for a lock."""
        for attempt in list(self._trial.alive):
            if attempt.is_dead:
                self._trial.abandon(attempt)  # the node stops waiting for its thread
                self._interrupt()
            else:
                self._trial.release_locks(only_expiring=True)

    def _give_up(self) -> None:
        """End the attempts and the runs, and then the test itself, again and again."""
        trial = self._trial
        attempts = list(trial.alive)
        trial.has_timed_out = True
        if attempts:
            newest = attempts[-1]
            who = f"{trial.steps[newest.step].noun} `{newest.step}`"
            where = _where(newest.thread)
        else:
            who = ""
            where = _where(self._thread.ident or 0)
        for attempt in attempts:
            attempt.is_dead = True
        waiting = f"was still waiting after {self._limit:.0f} s"
        # The first explanation wins: a waiting attempt, then an open run, then the test itself.
        trial.stuck = trial.stuck or (who and f"{who} {waiting}{where}")
        # Do not leave this loop early: the generator terminates each run after yielding its type.
        for name in open_runs_terminated(list(trial.clients)):
            trial.stuck = trial.stuck or f"a run of `{name}` {waiting}"
        trial.stuck = trial.stuck or f"the test {waiting}{where}"
        # With a node, the test first gets a chance to end because its runs were terminated.
        if self._times_given_up > 1 or not trial.is_on_node:
            self._interrupt()
        if self._times_given_up == 3 and sys.__stderr__:  # native code may ignore signals
            sys.__stderr__.write(f"\nthe crash test cannot end a repetition: {trial.stuck}\n")

    def _interrupt(self) -> None:
        if self._has_signal and self._thread.ident:
            signal.pthread_kill(self._thread.ident, signal.SIGURG)

    def _on_signal(self, *_: object) -> None:
        """Raise ``Crash`` in the test or its fixtures, but not while pytest is between them."""
        __tracebackhide__ = True
        attempt = current_attempt()
        # A step that the test awaits directly (``is_awaited``) runs in the test's own event loop,
        # and is not interrupted before the time limit.
        is_dead = attempt is not None and attempt.is_dead and not attempt.is_awaited
        must_stop = is_dead or self._times_given_up > 0
        if must_stop and any(frame.f_code.co_name in _PHASES for frame in callers()):
            raise Crash


def _where(thread: int) -> str:
    """Describe the innermost line of the user's code that a thread is executing."""
    frame = current_frames().get(thread)
    stack = traceback.extract_stack(frame) if frame else []
    # Frames at module level are skipped, because the script that runs pytest has one.
    user_frames = [
        each for each in stack if is_users_file(each.filename) and each.name != "<module>"
    ]
    if not user_frames:
        return ""
    innermost = user_frames[-1]
    return f", at {innermost.filename}:{innermost.lineno}: {innermost.line}"


def open_runs_terminated(clients: Iterable[Any]) -> Iterator[str]:
    """Terminate the runs that these clients can see, and yield their workflow types."""

    async def find(client: Any) -> list[Any]:
        return [run async for run in client.select(status=RunStatus.RUNNING)]

    for client in clients:
        try:
            with suppress(FlowactorError):
                for run in asyncio.run(find(client)):
                    yield run.workflow_type
                    handle = client.get_handle(run.workflow_id)
                    asyncio.run(handle.terminate("the crash test has timed out"))
        except Exception as error:  # noqa: BLE001  # the test may wait for another client
            log_thread_error(error)
