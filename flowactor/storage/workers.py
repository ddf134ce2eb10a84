"""Workers for blocking calls: one with a thread, and one without."""

import threading
from _queue import SimpleQueue  # gevent replaces the class in ``queue``
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Final, TypeVar

import trio

from flowactor.concurrency.gil import GIL_WATCH, PACER, SWITCH_INTERVAL
from flowactor.concurrency.wakeups import waker

T = TypeVar("T")
_Job = tuple[Callable[[], Any], Callable[[Any], None]]


def _outcome(job: Callable[[], T]) -> T | BaseException:
    try:
        return job()
    except BaseException as error:  # noqa: BLE001  # passed to ``done`` on the other thread
        return error


class ThreadWorker:
    """``ports.Worker`` with one thread, which starts with the first job. Create it in a Trio run.

    Results that accumulate while the event loop is busy are delivered together. The thread is a
    daemon, so that an open node does not keep Python from exiting; ``close`` waits for all jobs.
    The interpreter's switch interval is shorter until the worker is closed.
    """

    def __init__(self, name: str) -> None:
        self._wake: Final = waker()  # schedules a call on the event loop, from any thread
        self._context: Final = copy_context()
        # None in this queue tells the thread to end.
        self._jobs: Final[SimpleQueue[Callable[[], Any] | None]] = SimpleQueue()
        # The undelivered outcomes, and the ``done`` callbacks that wait for an outcome. Both are in
        # the order of the jobs, so their first elements belong together.
        self._outcomes: Final[deque[Any]] = deque()
        self._waiting: Final[deque[Callable[[Any], None]]] = deque()
        # The error that has ended the thread itself. It is the outcome of all remaining jobs.
        self._error: BaseException | None = None
        self._token: Final = trio.lowlevel.current_trio_token()
        self._started = self._closed = False
        SWITCH_INTERVAL.request(self)
        self._thread: Final = threading.Thread(target=self._run, name=name, daemon=True)

    def submit(self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """See ``ports.Worker``."""
        if self._closed:
            raise AssertionError(f"the worker {self._thread.name} is closed")
        self._waiting.append(done)
        if not self._started:
            try:
                self._thread.start()
            except RuntimeError:  # Python 3.12 starts no threads while it runs exit handlers
                self._perform(job)
                return
            self._started = True
        GIL_WATCH.stir()  # so that a follower, which runs no steps, notices starvation too
        self._jobs.put(job)
        # Check this last, so that the job fails even if the thread has died in the meantime.
        if self._error is not None:
            self._wake(self._deliver)

    def close(self) -> None:
        """Finish all jobs, deliver their results, and stop. Blocks. Call it on the event loop."""
        if not self._started:
            self._deliver()
        if self._started and not self._closed:
            self._jobs.put(None)
            self._thread.join()
            self._deliver()
            # Jobs that were submitted by a ``done`` above. There is no thread to run them.
            while not self._jobs.empty():
                if (job := self._jobs.get()) and self._error is None:
                    self._outcomes.append(_outcome(job))
                self._deliver()
        self._closed = True
        SWITCH_INTERVAL.release(self)

    def _run(self) -> None:
        try:
            with PACER.assisting():
                while (job := self._jobs.get()) is not None:
                    self._perform(job)
        except BaseException as error:  # noqa: BLE001  # a job may be lost, so all others fail
            self._error = error
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self._deliver)

    def _perform(self, job: Callable[[], Any]) -> None:
        self._outcomes.append(_outcome(job))
        try:
            self._wake(self._deliver)
        except trio.RunFinishedError:
            # The event loop has ended, but the remaining jobs must still run.
            while self._outcomes:
                self._outcomes.popleft()
                self._waiting.popleft()

    def _deliver(self) -> None:
        """Pass the available outcomes to their callbacks, on the event loop."""
        error = self._error  # read first: the thread sets it after its last outcome
        while self._outcomes:
            self._context.copy().run(self._waiting.popleft(), self._outcomes.popleft())
        if error:
            # The count is fixed in advance, because a callback may submit another job.
            for _ in range(len(self._waiting)):
                self._context.copy().run(self._waiting.popleft(), error)


class InlineWorker:
    """``ports.Worker`` without a thread: ``submit`` runs the job and ``done`` before it returns.

    A job submitted from within a ``done`` runs after that ``done``, so that a chain of jobs does
    not grow the stack.
    """

    def __init__(self) -> None:
        self._jobs: Final[deque[_Job]] = deque()
        self._context: Final = copy_context()
        self._running = False

    def submit(self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """See ``ports.Worker``."""
        self._jobs.append((job, done))
        if self._running:
            return
        self._running = True
        try:
            while self._jobs:
                job, done = self._jobs.popleft()
                self._context.copy().run(done, _outcome(job))
        finally:
            self._running = False

    def close(self) -> None:
        """Do nothing: all jobs are finished already."""
