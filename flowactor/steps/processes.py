"""Runs the steps with ``process=True`` in child processes. They run in parallel, and are killed
with everything that they have started when they are cancelled.

The node starts a guard (``worker_guard``), which forks the worker and cleans up after it. There are
three channels. ``_jobs`` carries pickled attempts to the worker, and ``_reports`` brings back logs,
heartbeats and outcomes. ``_lifeline`` leads to the guard: when the node shuts it or dies, the guard
kills the worker, and answers with its exit code. Programs that finished attempts have left running
are *spared*.

A worker imports the function by name, and exchanges only bytes and log records with the node. The
timeout starts after the import. A worker exits after 10 idle minutes.

**Why our own pool.** ``trio-parallel`` kills only the worker, and its workers cannot use
``multiprocessing``. ``ProcessPoolExecutor`` cannot cancel a running job, and one dead worker breaks
the pool. A cleanup thread would not survive a crash, and killing the process group would miss
programs that start their own session.

**Costs.** The pool uses four private names of the standard library:
``subprocess._args_from_interpreter_flags``, ``resource_tracker._resource_tracker``,
``forkserver._forkserver`` and ``_inheriting``. Run ``tests/steps/test_processes.py`` for each new
Python version. If a spared program starts a daemon during a later attempt of the same worker, the
daemon counts as part of that attempt.
"""

import logging
import math
import os
import pickle
import signal
import socket
import subprocess
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import cached_property
from io import FileIO
from itertools import groupby
from multiprocessing import resource_tracker
from pathlib import Path
from typing import Final

import trio

from flowactor._support.fork_safety import hide_from_forks
from flowactor._support.lazy_classes import frozen
from flowactor.concurrency import Promise, single_error
from flowactor.concurrency.cpu_limit import usable_cpus
from flowactor.errors import Overloaded, Refused, Unavailable
from flowactor.limits import EXIT_SECONDS, STEP_GRACE_SECONDS, WORKER_IDLE_SECONDS
from flowactor.steps.interpreter_path import choose_interpreter
from flowactor.steps.outcomes import Outcome
from flowactor.steps.process_logs import handle_records
from flowactor.steps.process_reports import ReportKind, ReportReader
from flowactor.steps.signal_reach import OWN_CHILDREN
from flowactor.steps.stopping import Disturbed, withdrawal
from flowactor.steps.worker import WorkerJob, preparation
from flowactor.workflow import Cancelled, Reporter, StepCall, StepInfo, encode_failure

_LOGGER: Final = logging.getLogger("flowactor")
_GUARD: Final = Path(__file__).with_name("worker_guard.py")
_READ_BYTES: Final = 16 * 1024
_AT_START: Final = (
    " before it had imported the step; see its error output. A worker process imports the main"
    ' module again, so a script must start its node under `if __name__ == "__main__":`'
)

_CODES_OF_STOP_SIGNALS: Final = frozenset(
    code for number in (signal.SIGTERM, signal.SIGINT) for code in (-number, 128 + number)
)

_End = socket.socket | FileIO


@frozen
class Recycling:
    """When a process is replaced: after so many attempts, or above a size. None means never."""

    attempts: int | None = None
    megabytes: int | None = None

    def is_due(self, attempts: int, size_bytes: int) -> bool:
        is_old = self.attempts is not None and attempts >= self.attempts
        return is_old or (self.megabytes is not None and size_bytes > self.megabytes * 2**20)


class WorkerProcesses:
    """A pool of worker processes. They start when they are needed, and are kept for the next steps.

    Args:
        tasks: runs a task for each worker, which ends the worker with the node.
        size: how many workers there are at most. None means one for each usable CPU.
        recycling: checked after each attempt.
        is_stopping: returns whether the node or worker has begun to drain.
    """

    def __init__(
        self,
        tasks: trio.Nursery,
        size: int | None,
        recycling: Recycling,
        is_stopping: Callable[[], bool],
    ) -> None:
        self._is_stopping: Final = is_stopping
        self._recycling: Final = recycling
        self._tasks: Final = tasks
        self._size: Final = size
        self._idle: list[_Worker] = []
        self._may_warn = recycling != Recycling()

    def note_thread(self, call: StepCall, info: StepInfo) -> None:
        """Warn once if a body runs in a thread, while there has been no process to recycle."""
        if self._may_warn and not call.name.startswith("flowactor."):
            self._may_warn = False
            _LOGGER.warning(
                "--recycle-after and --recycle-above have no effect on %s, because it runs in a"
                " thread. To have its memory released, give it %s",
                f"the task {info.task}" if info.task else f"step {call.name}",
                'the option "process": True' if info.task else "process=True",
            )

    @cached_property
    def _limiter(self) -> trio.CapacityLimiter:
        return trio.CapacityLimiter(self._size or usable_cpus())

    async def run(
        self, call: StepCall, info: StepInfo, seconds: float | None, ended: Callable[[], None]
    ) -> Outcome | Disturbed | None:
        """Run one attempt, and return its outcome, or None after a timeout. The time limit begins
        when a process has imported the function. ``ended`` is called in any case.
        """
        self._may_warn = False
        try:
            async with self._limiter:
                if self._is_stopping() and (failure := withdrawal(call, info)):
                    return failure
                try:
                    worker = self._take()
                except OSError as error:  # too many open files
                    return _not_started(info, error)
                outcome = await worker.perform(call, info, seconds)
                if self._recycling.is_due(worker.attempts, worker.size_bytes):
                    worker.retire()
                else:
                    self._idle.append(worker)  # ``_take`` drops it if it was killed
                return outcome
        finally:
            ended()

    def _take(self) -> "_Worker":
        """Return the idle worker that was used last, or start a new one."""
        self._idle = [worker for worker in self._idle if worker.is_usable]
        if self._idle:
            return self._idle.pop()
        worker = _Worker()
        self._tasks.start_soon(worker.live, name="worker process")
        return worker


def _not_started(info: StepInfo, error: Exception) -> Outcome:
    text = f"the process of step {info.name} could not start: {' '.join(str(error).split())}"
    return encode_failure(Unavailable(text))


class _Worker:
    """The node's side of one worker process and its guard (see ``worker_guard``).

    Two tasks use it. ``live`` runs for as long as the process does, and turns its reports into
    ``_ready`` and ``_answer``. The task of each attempt calls ``perform``, which sends the job and
    waits for those two.

    The cancel scope ``_reading`` decides when ``live`` stops reading and ends the process:

    - Busy: ``perform`` has removed the deadline. The attempt's timeout is a separate scope.
    - Idle: ``perform`` has set the deadline to the idle timeout.
    - Killed: ``_kill`` has set it to a grace period for the last log records.
    - Ending: the scope was cancelled by its deadline, by ``retire``, or by ``live`` as it exits.

    A worker that is killed or ending never takes another job.
    """

    def __init__(self) -> None:
        # Each channel has two ends. ``_theirs`` closes this process's copies of the child's ends
        # once the guard has started, and ``_ours`` closes the others when the worker has ended.
        with ExitStack() as ours, ExitStack() as theirs:
            self._lifeline, lifeline = socket.socketpair()
            self._own(ours, self._lifeline, theirs, lifeline)
            self._jobs, jobs = socket.socketpair()
            self._own(ours, self._jobs, theirs, jobs)
            reading, writing = os.pipe()
            self._reports, reports = FileIO(reading, "r"), FileIO(writing, "w")
            self._own(ours, self._reports, theirs, reports)
            self._ours = ours.pop_all()
            self._theirs = theirs.pop_all()
        # The guard reads these from its command line by position.
        self._descriptors: Final = lifeline.fileno(), jobs.fileno(), reports.fileno()
        self._reading: Final = trio.CancelScope()
        self._unsent = b""  # the pickled ``preparation()``, until it is sent with the first job
        self._started: Final = trio.Event()
        self._ended: Final = trio.Event()
        self._trouble: Exception | None = None  # why the process could not be started or read
        self._is_killed = False  # ``_kill`` was called, although the process may still exist
        self._exit_code = -int(signal.SIGKILL)  # assumed unless the guard reports another
        self._has_imported = False  # any report but a log shows that the main module was imported
        self.attempts = 0
        self.size_bytes = 0  # the memory that it used after its last attempt
        # The remaining fields belong to the current attempt.
        self._reporter: Reporter | None = None  # if None, heartbeats and stream values are dropped
        self._ready = trio.Event()  # the worker has imported the step, or never will
        # None here means that the worker has died, which ``perform`` turns into a failure.
        self._answer: Promise[Outcome | Disturbed | None] = (
            Promise()
        )  # only the first ``set`` counts

    @staticmethod
    def _own(ours: ExitStack, our_end: _End, theirs: ExitStack, their_end: _End) -> None:
        """Register both ends of a channel for closing, and make the node's end non-blocking."""
        for stack, end in ((ours, our_end), (theirs, their_end)):
            stack.callback(hide_from_forks(end).close)
        os.set_blocking(our_end.fileno(), False)

    @property
    def is_usable(self) -> bool:
        """True if the worker can take another job."""
        return not (self._is_killed or self._reading.cancel_called)

    def retire(self) -> None:
        """Let an idle worker exit, as it does when it has been idle for long."""
        self._reading.cancel()

    async def perform(
        self, call: StepCall, info: StepInfo, seconds: float | None
    ) -> Outcome | Disturbed | None:
        """Run one attempt. If it times out, crashes or is cancelled, its processes have ended by
        the time this returns. The result is None only after a timeout.
        """
        self._reading.deadline = math.inf
        self._reporter, self._ready, self._answer = info.reporter, trio.Event(), Promise()
        self.attempts += 1
        answer = None
        try:
            await self._send(call, info)
            await self._ready.wait()
            with trio.move_on_after(math.inf if seconds is None else seconds) as limit:
                answer = await self._answer.wait()
        finally:
            self._reporter = None
            # There is no outcome after a timeout, a cancellation or the death of the worker.
            if answer is None:
                self._kill()
            if answer is None or self._is_killed:
                with trio.CancelScope(shield=True):
                    await self._ended.wait()
            else:
                self._reading.deadline = trio.current_time() + WORKER_IDLE_SECONDS
        if answer is not None:
            return answer
        if limit.cancelled_caught:
            return None
        if self._trouble is not None:
            return _not_started(info, self._trouble)
        text = f"the process of step {info.name} ended with code {self._exit_code}"
        failure = encode_failure(Unavailable(text if self._has_imported else text + _AT_START))
        # A stop signal ends the process only before it has its handlers, or if it has lost them.
        may_be_signalled = not self._has_imported or self._exit_code in _CODES_OF_STOP_SIGNALS
        return Disturbed(failure) if may_be_signalled else failure

    async def _send(self, call: StepCall, info: StepInfo) -> None:
        job = WorkerJob.of(call, info)
        await self._started.wait()
        data = memoryview(self._unsent + pickle.dumps(job))
        self._unsent = b""
        with suppress(OSError, trio.ClosedResourceError):  # the worker has ended: ``live`` says how
            while data and self.is_usable:
                await trio.lowlevel.wait_writable(self._jobs)
                with suppress(BlockingIOError):
                    data = data[self._jobs.send(data) :]

    def _kill(self) -> None:
        """Have the guard kill the worker. Its last log records get a moment to arrive."""
        self._is_killed = True
        _shut(self._lifeline)
        self._reading.deadline = trio.current_time() + STEP_GRACE_SECONDS

    async def live(self) -> None:
        """Start the worker, take its reports, and end it. Runs in a task of its own."""
        guard = None
        try:
            with self._theirs:
                guard = await self._start()
            OWN_CHILDREN.add(guard.pid)
            self._started.set()
            with self._reading, single_error():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._notice_end, guard)
                    await self._read()
                    nursery.cancel_scope.cancel()
        except (OSError, RuntimeError) as error:
            self._trouble = error
        finally:
            self._reading.cancel()
            if guard is not None:
                with trio.CancelScope(shield=True):
                    await self._end(guard)
                OWN_CHILDREN.discard(guard.pid)
            trio.lowlevel.notify_closing(self._jobs)
            self._ours.close()
            # Wake ``perform`` wherever it waits. None means that the worker ended without an
            # outcome.
            self._answer.set(None)
            for event in (self._started, self._ready, self._ended):
                event.set()

    async def _start(self) -> trio.Process:
        """Start the guard with this interpreter's flags and import path, and return its process."""
        interpreter = choose_interpreter()
        data = preparation()
        self._unsent = pickle.dumps(data)
        tracker = await trio.to_thread.run_sync(resource_tracker.getfd)
        assert tracker is not None, "it was started"
        if tracker_id := resource_tracker._resource_tracker._pid:  # type: ignore[attr-defined]  # noqa: SLF001
            OWN_CHILDREN.add(tracker_id)
        descriptors = (*self._descriptors, tracker)
        flags = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]  # noqa: SLF001
        paths = [path for path in data["sys_path"] if isinstance(path, str)]
        return await trio.lowlevel.open_process(
            [interpreter, *flags, _GUARD, *map(str, descriptors), *paths],
            stdin=subprocess.DEVNULL,
            pass_fds=descriptors,
            start_new_session=True,
        )

    async def _notice_end(self, guard: trio.Process) -> None:
        """Stop reading soon after the guard has exited. The end of the pipe may never come, because
        a fork that outlives the worker keeps it open.
        """
        await guard.wait()
        self._kill()

    async def _read(self) -> None:
        """Take reports until the worker has ended. Log handlers may block, so they get a thread."""
        reader = ReportReader()
        one_thread = trio.CapacityLimiter(1)
        while True:
            await trio.lowlevel.wait_readable(self._reports)
            data = self._reports.read(_READ_BYTES)
            if data == b"":
                return
            # ``data`` is None if nothing could be read yet. Consecutive log records share one call.
            for kind, messages in groupby(reader.feed(data or b""), key=lambda each: each[0]):
                payloads = [payload for _, payload in messages]
                if kind is ReportKind.LOG:
                    await trio.to_thread.run_sync(
                        handle_records,
                        payloads,
                        self._reporter,
                        abandon_on_cancel=True,
                        limiter=one_thread,
                    )
                else:
                    for payload in payloads:
                        self._take(kind, payload)

    def _take(self, kind: ReportKind, payload: bytes) -> None:
        """Handle one report of the worker, other than a log record."""
        try:
            self._has_imported = True
            if kind is ReportKind.READY:
                self._ready.set()
            elif kind is ReportKind.SIZE:
                self.size_bytes = int(payload)
            elif kind is ReportKind.OUTCOME:
                self._answer.set(pickle.loads(payload))  # noqa: S301  # from our own worker
                # If the import has failed, the outcome comes without ``READY``.
                self._ready.set()
            elif self._reporter is not None and kind is ReportKind.HEARTBEAT:
                self._reporter.heartbeat(payload)
            elif self._reporter is not None:  # a value for a stream
                self._reporter.send(*pickle.loads(payload))  # noqa: S301
        except Cancelled:  # the run no longer wants the attempt, and is about to cancel it
            self._reporter = None
        except (Overloaded, Refused) as error:
            # A stream value was rejected. The error cannot be raised in the worker, so end the
            # attempt with it here.
            self._reporter = None
            self._answer.set(encode_failure(error))
            self._kill()

    async def _end(self, guard: trio.Process) -> None:
        """Let an idle worker exit by itself, and then have the guard kill whatever is left."""
        for channel, seconds in ((self._jobs, STEP_GRACE_SECONDS), (self._lifeline, EXIT_SECONDS)):
            _shut(channel)
            with trio.move_on_after(seconds):
                await guard.wait()
        try:
            self._exit_code = int(self._lifeline.recv(_READ_BYTES))
        except (OSError, ValueError):  # the guard was killed, or waits for a process that hangs
            with suppress(OSError):
                os.killpg(guard.pid, signal.SIGKILL)
            with trio.move_on_after(STEP_GRACE_SECONDS):
                await guard.wait()


def _shut(line: socket.socket) -> None:
    with suppress(OSError):  # it is closed already
        line.shutdown(socket.SHUT_WR)
