"""The node's side of one worker process.

The node starts a guard (``worker_guard``), which forks the worker and cleans up after it. There are
four channels. ``_jobs`` and ``_tickets`` carry attempts to the worker (``tickets``), and
``_reports`` brings back logs, heartbeats and outcomes. ``_lifeline`` leads to the guard: when the
node shuts it or dies, the guard kills the worker, and answers with its exit code. Programs that
finished attempts have left running are *spared*.

A worker imports the function by name, and exchanges only bytes and log records with the node. It
gets an attempt only after it has loaded the step's code (``setups``), and it reports ``READY``
before it calls the body. So when a worker has died, the node knows whether the body may have begun.
If it has not, the attempt goes back to the pool. A worker exits after 10 idle minutes.

Log handlers may block, so they run in a thread while the node keeps reading. Otherwise one
attempt's records would hide the heartbeats and outcomes of the next ones. An outcome waits for the
records before it, but not beyond its attempt's time limit.

**Costs.** The pool uses four private names of the standard library:
``subprocess._args_from_interpreter_flags``, ``resource_tracker._resource_tracker``,
``forkserver._forkserver`` and ``_inheriting``. Run ``tests/steps/test_processes.py`` for each new
Python version. If a spared program starts a daemon during a later attempt of the same worker, the
daemon counts as part of that attempt.
"""

import math
import os
import pickle
import signal
import socket
import subprocess
from collections import deque
from contextlib import ExitStack, suppress
from io import FileIO
from multiprocessing import resource_tracker
from pathlib import Path
from typing import Final, Protocol

import trio
from attrs import evolve

from flowactor._support.fork_safety import hide_from_forks
from flowactor.concurrency import single_error
from flowactor.errors import Overloaded, Refused, Unavailable
from flowactor.limits import EXIT_SECONDS, STEP_GRACE_SECONDS, WORKER_IDLE_SECONDS
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.failures import Failure
from flowactor.orms.node_share import share_for_children
from flowactor.steps.attempts.endings import ended_by
from flowactor.steps.interpreter_path import choose_interpreter
from flowactor.steps.jobs import Job
from flowactor.steps.processes.logs import handle_records
from flowactor.steps.processes.order import Entry
from flowactor.steps.processes.reports import ReportKind, ReportReader
from flowactor.steps.processes.setups import Code, SetupFailure
from flowactor.steps.processes.tickets import framed, take_tickets, write_tickets
from flowactor.steps.signal_reach import OWN_CHILDREN
from flowactor.steps.task_modules import task_module
from flowactor.steps.worker import Ending, Recycling, WorkerJob, preparation
from flowactor.steps.worker_guard import PROTOCOL
from flowactor.transport.contacts import Contact
from flowactor.workflow import Cancelled, Reporter, encode_failure

_GUARD: Final = Path(__file__).parent.with_name("worker_guard.py")
_READ_BYTES: Final = 64 * 1024
_PIPE_BYTES_MAX: Final = 1024 * 1024
_RECORDS_BYTES_MAX: Final = 256 * 1024
"""A worker that is this far ahead of the log handlers has to wait for them."""

_CODES_OF_STOP_SIGNALS: Final = frozenset(
    code for number in (signal.SIGTERM, signal.SIGINT) for code in (-number, 128 + number)
)

_End = socket.socket | FileIO
_Record = tuple[bytes, Reporter | None]


class Pool(Protocol):
    """What a link tells its pool."""

    def put_back(self, entry: Entry[Job]) -> None:
        """An attempt has not begun, and needs a process again."""

    def finish(self, entry: Entry[Job], ending: Ending) -> None:
        """An attempt has ended."""

    def note_loaded(self, code: Code) -> None:
        """The worker has loaded this code."""

    def note_setup_failure(self, code: Code, failure: SetupFailure) -> None:
        """The worker has ended instead of loading this code."""

    def next_reading(self, link: "ProcessLink") -> float:
        """Return when a link whose worker has more work should read its reports again."""

    def wake(self) -> None:
        """The link may have room for more attempts, or has ended."""


class ProcessLink:
    """One worker process and its guard. ``live`` runs for as long as they do, and all other methods
    return at once.

    The cancel scope ``_reading`` decides when ``live`` stops reading and ends the process:

    - Busy: there is no deadline.
    - Idle: the deadline is the idle timeout.
    - Killed: ``_kill`` has set it to a grace period for the last log records.
    - Ending: the scope was cancelled by its deadline, or by ``live`` as it exits.

    A worker that is killed, ending or due for recycling never takes another job.

    Attributes:
        entries: the attempts that were sent and have no outcome yet, in order. The first is the
            current one, as far as the node has read the reports.
        loaded: the code that the worker has loaded.
        loading: the code that it is loading. Meanwhile it has no entries.
        held: the attempt for which it loads. It is not sent before the pool calls ``add``.
        since: when the first entry became the first, or the loading began.
        finished: the attempts whose outcomes wait until their log records have been handled.
    """

    def __init__(self, pool: Pool, recycling: Recycling, contact: Contact | None) -> None:
        # Each channel has two ends. ``_theirs`` closes this process's copies of the child's ends
        # once the guard has started, and ``_ours`` closes the others when the worker has ended.
        with ExitStack() as ours, ExitStack() as theirs:
            self._lifeline, lifeline = socket.socketpair()
            self._own(ours, self._lifeline, theirs, lifeline)
            self._jobs, jobs = socket.socketpair()
            self._own(ours, self._jobs, theirs, jobs)
            self._reports, reports = _pipe()
            self._own(ours, self._reports, theirs, reports)
            self._unread_tickets, self._tickets = _pipe()
            self._own(ours, self._unread_tickets, ours, self._tickets)
            self._ours = ours.pop_all()
            self._theirs = theirs.pop_all()
        # The guard reads these from its command line by position.
        ends = lifeline, jobs, self._unread_tickets, reports
        self._descriptors: Final = tuple(end.fileno() for end in ends)
        self._pool: Final = pool
        self._recycling: Final = recycling
        self._contact: Final = contact
        self.entries: Final = deque[Entry[Job]]()
        self.loaded: Final[set[Code]] = set()
        self.loading: Code | None = None
        self.held: Entry[Job] | None = None
        self.since = 0.0
        self.finished: Final[dict[Entry[Job], Ending]] = {}
        self._reading: Final = trio.CancelScope()
        self._unsent: Final = bytearray()
        self._writer: Final = trio.lowlevel.ParkingLot()  # ``_write`` waits here for unsent data
        self._reader: Final = ReportReader()
        self._is_started = False
        self._is_due_for_recycling = False
        # The jobs below the first number have tickets, and those below the second were added.
        self._offered = self._added = 0
        self._trouble: SetupFailure | None = None  # why the worker could not start or load
        self._is_killed = False  # ``_kill`` was called, although the process may still exist
        self._exit_code = -int(signal.SIGKILL)  # assumed unless the guard reports another
        self._has_begun = False  # the worker has reported ``READY`` for the first entry
        self._has_read_all = False
        self._records: list[_Record] = []  # not yet passed to the log handlers
        self._logging: trio.Event | None = None  # exists while ``_log`` runs, which then sets it
        self._refusal: Failure | None = None  # replaces the outcome of the current attempt

    @staticmethod
    def _own(ours: ExitStack, our_end: _End, theirs: ExitStack, their_end: _End) -> None:
        """Register both ends of a channel for closing, and make the node's end non-blocking."""
        for stack, end in ((ours, our_end), (theirs, their_end)):
            stack.callback(hide_from_forks(end).close)
        os.set_blocking(our_end.fileno(), False)
        os.set_blocking(their_end.fileno(), True)  # whatever ``socket.setdefaulttimeout`` says

    @property
    def is_usable(self) -> bool:
        """True if the worker can take another job."""
        return not (self._is_killed or self._is_due_for_recycling or self._reading.cancel_called)

    @property
    def is_idle(self) -> bool:
        """True if the worker can begin a job at once."""
        return not (self.entries or self.loading or self.held) and self.is_usable

    @property
    def is_needed(self) -> bool:
        """True if the worker can take another job, or the link still has work to account for."""
        return bool(self.entries or self.finished or self.loading or self.held) or self.is_usable

    @property
    def is_ready_for_more(self) -> bool:
        """True if the worker is not behind with reading its jobs."""
        return self.is_usable and len(self._unsent) < _READ_BYTES

    # -- what the pool asks for -------------------------------------------------------------------

    def hold(self, entry: Entry[Job]) -> None:
        """Reserve the idle worker for an attempt, and let it load the attempt's code if needed."""
        self.held = entry
        self._note_work()
        job = entry.item
        if code_of(job) not in self.loaded:
            self.loading = code_of(job)
            self._append(evolve(WorkerJob.of(job.call, job.info), arguments=b"", only_loads=True))
            self.flush()

    def add(self, entry: Entry[Job]) -> None:
        """Append an attempt whose code is loaded. Call ``flush`` before any other method."""
        self.held = None
        if not self.entries:
            self._note_work()
        self.entries.append(entry)
        self._append(WorkerJob.of(entry.item.call, entry.item.info))

    def _note_work(self) -> None:
        self._reading.deadline = math.inf
        self.since = trio.current_time()

    def _append(self, job: WorkerJob) -> None:
        self._unsent.extend(framed(self._added, pickle.dumps(job)))
        self._added += 1

    def flush(self) -> None:
        """Send the attempts that were added, in one message."""
        if self._offered < self._added:
            self._send()
            write_tickets(self._tickets.fileno(), range(self._offered, self._added))
            self._offered = self._added

    def take_back(self) -> None:
        """Return the attempts that have not begun to the pool."""
        if self.held is not None:
            self._pool.put_back(self.held)
            self.held = None
        elif self.entries:
            for _ in range(take_tickets(self._unread_tickets.fileno())):
                self._pool.put_back(self.entries.pop())
        else:
            return
        self._rest_if_idle()

    def discard_if_frozen(self) -> None:
        """Kill the worker if it has not even read its current job. A new worker is exempt, because
        it imports the main module first.
        """
        if self.entries and not self._has_begun:
            self.take_back()
            if not self.entries:
                self.discard()
        elif self.loading and self.loaded and take_tickets(self._unread_tickets.fileno()):
            self.discard()

    def discard(self) -> None:
        """Kill a worker that has begun no attempt. This is not a failure of its set-up."""
        self.take_back()
        self.loading = None
        self._kill()

    def deliver(self, entry: Entry[Job]) -> None:
        """Pass on the attempt's outcome now, if it is only waiting for the log handlers."""
        if entry in self.finished:
            self._pool.finish(entry, self.finished.pop(entry))

    def interrupt(self, entry: Entry[Job]) -> bool:
        """Kill the worker if it is running this attempt, and return whether that was the case."""
        # From here on, the worker can begin nothing else. If a later attempt remains, then that
        # one has begun, so the given attempt has ended and its outcome is on its way.
        self.take_back()
        if is_running := bool(self.entries) and self.entries[-1] is entry:
            self._kill()
        return is_running

    def _kill(self) -> None:
        """Have the guard kill the worker. Its last log records get a moment to arrive."""
        if not self._is_killed:
            self._is_killed = True
            _shut(self._lifeline)
            self._reading.deadline = trio.current_time() + STEP_GRACE_SECONDS

    def _rest_if_idle(self) -> None:
        if self.is_idle:
            self._reading.deadline = trio.current_time() + WORKER_IDLE_SECONDS

    def _send(self) -> None:
        """Write as much as the socket takes, and leave the rest to ``_write``."""
        if self._is_started:
            try:
                del self._unsent[: self._jobs.send(self._unsent)]
            except BlockingIOError:
                pass
            except OSError:  # the worker has ended, and ``live`` finds out how
                self._unsent.clear()
        if self._unsent:
            self._writer.unpark()

    # -- the life of the process ------------------------------------------------------------------

    async def live(self) -> None:
        """Start the worker, take its reports, and end it. Runs in a task of its own."""
        guard = None
        try:
            with self._theirs:
                guard = await self._start()
            OWN_CHILDREN.add(guard.pid)
            self._is_started = True
            with self._reading, single_error():
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._notice_end, guard)
                    nursery.start_soon(self._write)
                    await self._read(nursery)
                    await self._wait_for_handlers()
                    nursery.cancel_scope.cancel()
        except (OSError, RuntimeError) as error:
            self._trouble = self._trouble or not_started(error)
        finally:
            self._reading.cancel()
            # A slow log handler must not cost the finished attempts their outcomes.
            self._take_all(self._reports.read(_PIPE_BYTES_MAX) or b"")
            self._has_read_all = True
            if self.entries:
                self.take_back()
            self._pool.wake()
            self._tickets.close()
            if guard is not None:
                with trio.CancelScope(shield=True):
                    await self._end(guard)
                OWN_CHILDREN.discard(guard.pid)
            # A worker that has outlived its guard may have begun its attempt in the meantime.
            self._take_all(self._reports.read(_PIPE_BYTES_MAX) or b"")
            self._ours.close()
            self._account_for_death()
            self._deliver_all()
            self._pool.wake()

    def _account_for_death(self) -> None:
        """End the attempt that the dead worker had begun, or return the one that it had not."""
        entry = self.entries[0] if self.entries else self.held
        code = code_of(self.entries[0].item) if self.entries else self.loading
        ended = f"ended with code {self._exit_code}"
        trouble = self._trouble or SetupFailure(f"the process {ended}")
        outcome: Failure | None = None
        was_signalled = False
        if entry is not None and entry.item.is_given_up:
            outcome = None
        elif entry is not None and self._has_begun:
            text = f"the process of step {entry.item.info.name} {ended}"
            outcome = ended_by(Reason.HOST_LOST, Unavailable(text))
            # A stop signal ends the process only if it has lost its handlers.
            was_signalled = self._exit_code in _CODES_OF_STOP_SIGNALS
        elif trouble.final is not None:
            outcome = trouble.final
        else:
            if code is not None:
                self._pool.note_setup_failure(code, trouble)
            if entry is not None:
                self._pool.put_back(entry)
            entry = None
        self.entries.clear()
        self.held = self.loading = None
        if entry is not None:
            self.entries.append(entry)
            seconds = trio.current_time() - self.since
            self._note_end(Ending(outcome, seconds, seconds, was_signalled=was_signalled))

    async def _start(self) -> trio.Process:
        """Start the guard with this interpreter's flags and import path, and return its process."""
        try:
            interpreter = choose_interpreter()
            data = preparation()
        except RuntimeError as error:  # this program cannot have worker processes at all
            trouble = not_started(error)
            text = f"the process of a step could not start: {trouble.summary}"
            self._trouble = trouble._replace(final=encode_failure(Unavailable(text)))
            raise
        share = share_for_children()
        self._unsent[:0] = pickle.dumps((data, self._recycling, share, self._contact))
        tracker = await trio.to_thread.run_sync(resource_tracker.getfd)
        assert tracker is not None, "it was started"
        if tracker_id := resource_tracker._resource_tracker._pid:  # type: ignore[attr-defined]  # noqa: SLF001
            OWN_CHILDREN.add(tracker_id)
        descriptors = (*self._descriptors, tracker)
        flags = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]  # noqa: SLF001
        paths = [path for path in data["sys_path"] if isinstance(path, str)]
        lifeline, *others = map(str, descriptors)
        return await trio.lowlevel.open_process(
            [interpreter, *flags, _GUARD, lifeline, PROTOCOL, *others, *paths],
            stdin=subprocess.DEVNULL,
            pass_fds=(*descriptors, share),
            start_new_session=True,
        )

    async def _notice_end(self, guard: trio.Process) -> None:
        """Stop reading soon after the guard has exited. The end of the pipe may never come, because
        a fork that outlives the worker keeps it open.
        """
        await guard.wait()
        self._kill()

    async def _write(self) -> None:
        """Send what did not fit into the socket at once."""
        while True:
            if not self._unsent:
                await self._writer.park()
            await trio.lowlevel.wait_writable(self._jobs)
            self._send()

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

    # -- what the worker reports ------------------------------------------------------------------

    async def _read(self, tasks: trio.Nursery) -> None:
        """Take reports until the worker has ended."""
        while not self._is_due_for_recycling:
            await trio.lowlevel.wait_readable(self._reports)
            data = self._reports.read(_READ_BYTES)
            if data == b"":
                return
            # ``data`` is None if nothing could be read yet.
            self._take_all(data or b"")
            if self._logging is not None:
                if sum(len(record) for record, _ in self._records) > _RECORDS_BYTES_MAX:
                    await self._wait_for_handlers()
            elif self._records:
                self._logging = trio.Event()
                tasks.start_soon(self._log, self._logging)
            else:
                self._deliver_all()
            # A worker that reports a lot would fill the pipe during a pause.
            if len(self.entries) > 1 and len(data or b"") < _READ_BYTES // 2:
                await trio.sleep_until(self._pool.next_reading(self))

    async def _log(self, done: trio.Event) -> None:
        """Pass the records to the log handlers, and deliver the outcomes that wait for them."""
        one_thread = trio.CapacityLimiter(1)
        while self._records:
            records, self._records = self._records, []
            finished = list(self.finished)
            await trio.to_thread.run_sync(
                self._handle, records, abandon_on_cancel=True, limiter=one_thread
            )
            for entry in finished:
                self.deliver(entry)
        self._deliver_all()
        self._logging = None
        done.set()

    def _handle(self, records: list[_Record]) -> None:
        """In a thread. If the link has ended meanwhile, this also handles the remaining records."""
        handle_records(records)
        if self._has_read_all:
            handle_records(self._records)

    async def _wait_for_handlers(self) -> None:
        if self._logging is not None:
            await self._logging.wait()

    def _take_all(self, data: bytes) -> None:
        """Handle the reports in ``data``, except for the log records, which are queued."""
        for kind, payload in self._reader.feed(data):
            if kind is ReportKind.LOG:
                job = self.entries[0].item if self.entries else None
                reporter = None if job is None else job.info.reporter
                self._records.append((payload, reporter))
            elif kind is ReportKind.LOADED:
                self._note_loaded()
            elif kind is ReportKind.SETUP_FAILED:
                self._trouble = pickle.loads(payload)  # noqa: S301  # from our own worker
                self._kill()
            elif self.entries:
                self._take(self.entries[0], kind, payload)

    def _note_loaded(self) -> None:
        if self.loading is not None:  # otherwise the worker was discarded
            self.loaded.add(self.loading)
            self._pool.note_loaded(self.loading)
            self.loading = None
            self._rest_if_idle()

    def _take(self, entry: Entry[Job], kind: ReportKind, payload: bytes) -> None:
        """Handle one report about the current attempt."""
        job = entry.item
        if kind is ReportKind.OUTCOME:
            self._note_end(pickle.loads(payload))  # noqa: S301  # from our own worker
            return
        if kind is ReportKind.WAITING:
            job.set_waiting(any(payload))
            return
        if kind is ReportKind.READY:
            self._has_begun = True
            job.begun = trio.current_time()
        reporter = job.info.reporter
        if reporter is None or job.is_given_up or self._refusal is not None:
            return
        try:
            if kind is ReportKind.READY:
                reporter.begin()
            elif kind is ReportKind.HEARTBEAT:
                reporter.heartbeat(payload)
            else:  # a value for a stream
                reporter.send(*pickle.loads(payload))  # noqa: S301
        except Cancelled:  # the run no longer wants the attempt, and is about to cancel it
            pass
        except (Overloaded, Refused) as error:
            # A stream value was rejected. The error cannot be raised in the worker, so end the
            # attempt with it here.
            self._refusal = encode_failure(error)
            self.interrupt(entry)
            self._pool.wake()

    def _note_end(self, ending: Ending) -> None:
        """End the current attempt. ``deliver`` passes its outcome on."""
        if self._refusal is not None:
            ending = ending._replace(outcome=self._refusal)
            self._refusal = None
        entry = self.entries.popleft()
        self._has_begun = False
        self.finished[entry] = ending
        job = entry.item
        if job.call.heartbeat and job.info.reporter is not None:
            job.info.reporter.set_waiting(True)  # no more heartbeats are due
        self._is_due_for_recycling = ending.is_last
        self.since = trio.current_time()
        self._rest_if_idle()

    def _deliver_all(self) -> None:
        for entry in list(self.finished):
            self.deliver(entry)


def code_of(job: Job) -> Code:
    """What a worker must have loaded before it gets this attempt."""
    return Code(job.call.function.__module__, task_module(job.info))


def not_started(error: Exception) -> SetupFailure:
    """Describe why the node could not start a process."""
    return SetupFailure(" ".join(str(error).split()))


def _pipe() -> tuple[FileIO, FileIO]:
    reading, writing = os.pipe()
    return FileIO(reading, "r"), FileIO(writing, "w")


def _shut(line: socket.socket) -> None:
    with suppress(OSError):  # it is closed already
        line.shutdown(socket.SHUT_WR)
