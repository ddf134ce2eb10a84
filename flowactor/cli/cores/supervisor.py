"""Starts the processes of ``flowactor node --cores``, restarts those that end, and stops them.

This file is a program of its own. It imports only the standard library, and so needs 14 MB. Each
process runs the user's command line again, and finds its part in an environment variable. It
reports on a socket, in lines of JSON, and ends when that socket closes.

The processes have their own sessions, so that Ctrl-C reaches them only through the supervisor. A
process group would not do: a terminal suspends a whole background group as soon as a step's program
reads from the terminal or changes its mode. A process takes any number of signals as one, because
systemd signals them all. It skips its drain only if the supervisor says so on the socket.

**Starting.** No process touches the cluster before all have imported the app, entered its lifespan
and bound their ports. Until then, any error ends the command. Later, the command ends only for a
process that refuses its data directory or keeps failing. It never ends for a process that a new
machine has yet to add, because the cluster already counts on the first one.

**Hangs.** A hung process is killed only if the others need its slots for running steps, or if it
blocks the stop. Its slots are free only once it is dead, because it might wake up and continue its
steps.

The step slots are a limit for the whole machine. The processes count them in a table in shared
memory, where each has the row ``(taken, starving, heartbeat)``. ``starving`` is nonzero while the
process keeps waiting for a slot in vain.

**Stopping.** The first process represents the machine. With ``--leave``, the machine leaves the
cluster permanently before it stops. ``_State`` describes the states of the supervisor, and only
``_stop`` and ``_give_up`` change the state::

    from       to         when
    RUNNING    LEAVING    a signal arrives, --leave is set, and the first process serves
    RUNNING    STOPPING   a signal arrives in any other case
    RUNNING    GIVEN_UP   a process cannot run, or the first process is no longer a member
    LEAVING    STOPPING   another signal arrives, or the first process ends

Each signal is more urgent than the previous one: the first lets steps finish, the second stops the
processes at once, and the third kills them. Copies of a signal that arrive together count as one.
"""

import json
import mmap
import os
import select
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from contextlib import suppress
from enum import Enum, auto
from queue import SimpleQueue
from typing import Any, Final

VARIABLE: Final = "FLOWACTOR_CORE"
"""Has the plan for the supervisor, and the plan with the keys of ``_start`` for a process."""
ROW_LENGTH: Final = 3
"""The 64-bit numbers of each process in the table of ``steps.shared_slots``."""
ECHO_SECONDS: Final = 1.0
"""Signals that follow a request to stop within this time are copies of it. uv needs 0.2 s."""
STOP_AT_ONCE: Final = b"!"
"""The order to stop without a drain. Any other byte on the socket permits the start."""
_STARVING_COLUMN: Final = 1
_WITH_TASKS: Final = -2
"""In that column: the process drains, and waits for background tasks."""
_CELL_BYTES: Final = 8
_FIRST: Final = 0
"""The index of the first process."""
_STDOUT: Final = 1
_STDERR: Final = 2
_DRAIN: Final = 0
_AT_ONCE: Final = 1
_KILL: Final = 2
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGKILL)
"""The signal for each urgency of a stop: ``_DRAIN``, ``_AT_ONCE`` and ``_KILL``."""
_FAILURES_MAX: Final = 5
_RECOVERY_SECONDS: Final = 600
"""The command gives up on a process that has failed ``_FAILURES_MAX`` times. The count starts again
once the process has served for this long.
"""
_NODE_FAILED: Final = 5
"""The exit code of a node that has failed."""
_PATIENCE_SECONDS: Final = 10
"""A process that shows no sign of life for this long is considered hung."""
_BACKOFF_SECONDS_MAX: Final = 30
_OUTPUT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Output that waits for a slow reader. Further lines are lost."""
_LINE_BYTES_MAX: Final = 4 * 1024 * 1024


class _State(Enum):
    """What the supervisor is doing. The module's docstring lists the transitions."""

    RUNNING = auto()
    """A process that ends is normally restarted."""
    LEAVING = auto()
    """The machine is leaving the cluster. A process is restarted if it still has to leave."""
    STOPPING = auto()
    """Processes stay down, and their exit codes determine the command's exit code."""
    GIVEN_UP = auto()
    """Processes stay down, and the command's exit code is already final."""


class LineWriter:
    """Writes whole lines to a file descriptor in a thread, so that the caller never blocks."""

    def __init__(self, descriptor: int, *, as_json: bool) -> None:
        self._descriptor: Final = descriptor
        self._as_json: Final = as_json
        self._queue: Final[SimpleQueue[bytes]] = SimpleQueue()
        # These count bytes. Only the thread changes ``_written``, so no lock is needed.
        self._accepted = 0
        self._written = 0
        self._lost = 0  # dropped since the last warning
        threading.Thread(target=self._run, daemon=True).start()

    @property
    def is_flushed(self) -> bool:
        return self._accepted == self._written

    def write(self, lines: bytes) -> None:
        """Queue complete lines, or drop them if too much is waiting."""
        if self._accepted - self._written > _OUTPUT_BYTES_MAX:
            self._lost += len(lines)
            return
        if lost := self._lost:
            self._lost = 0
            lines = self.line("warning", "output", f"{lost} bytes of output were lost here") + lines
        self._accepted += len(lines)
        self._queue.put(lines)

    def line(self, level: str, event: str, message: str) -> bytes:
        """Format a message of the supervisor."""
        document = {"level": level, "event": event, "message": message}
        return (json.dumps(document) if self._as_json else f"{level}: {message}").encode() + b"\n"

    def _run(self) -> None:
        while True:
            lines = self._queue.get()
            with suppress(Exception):  # the file is closed or full, but later lines may succeed
                for line in lines.splitlines(keepends=True):  # so that an exit cuts no short line
                    rest = memoryview(line)
                    while rest:
                        try:
                            rest = rest[os.write(self._descriptor, rest) :]
                        except BlockingIOError:
                            select.select([], [self._descriptor], [])
            self._written += len(lines)


class Process:
    """A running process.

    Attributes:
        reports: the latest details of each kind of report: ``prepared`` when it asks whether it may
            start, ``ready`` with the lines to print, ``waiting`` if it cannot join yet, ``gone`` if
            it is no longer a member, and ``retired`` if it is not needed any more.
            ``cause`` says why it does not serve, or is empty.
        may_start: it has been told that it may touch the cluster.
        is_killed: it was sent SIGKILL because it hung.
        served_seconds: how long ago it became ready.
        heartbeat, silent_seconds: its last heartbeat in the table, and how long ago that changed.
    """

    def __init__(self, index: int, child: "subprocess.Popen[bytes]", link: socket.socket) -> None:
        self.index: Final = index
        self.child: Final = child
        self.link: Final = link
        self.reports: Final[dict[str, Any]] = {}
        self.may_start = self.is_killed = False
        self.heartbeat = self.silent_seconds = self.served_seconds = 0
        self._unread = b""  # the beginning of a report whose newline has not arrived yet

    @property
    def is_first(self) -> bool:
        return self.index == _FIRST

    @property
    def is_ready(self) -> bool:
        return "ready" in self.reports

    def read_reports(self) -> bool:
        """Read what has arrived. Returns False if the process has closed the socket."""
        with suppress(BlockingIOError):
            with suppress(ConnectionError):
                while data := self.link.recv(65536, socket.MSG_DONTWAIT):
                    *lines, self._unread = (self._unread + data).split(b"\n")
                    self.reports.update(map(json.loads, lines))
            return False
        return True


class Supervisor:
    """Runs the processes until a signal arrives, or until one of them cannot run.

    Args:
        command: the command line of each process.
        plan: has the indexes of the processes that have ``joined`` before and of those that are
            ``new``, whether the machine ``is_newcomer`` to other machines, the directories that
            are ``absent`` so far, and the options ``as_json``, ``drain`` and ``leave``.
            ``task_drain`` is the longest wait for background tasks.
    """

    def __init__(self, command: list[str], plan: dict[str, Any]) -> None:
        self._command: Final = command
        self._plan: Final = plan
        self._state = _State.RUNNING
        self._next_urgency = _DRAIN  # how the next SIGTERM or SIGINT stops the processes
        self._echo_until = float("-inf")  # until then, a signal is a copy of the previous one
        self._exit_code = 0
        self._running: Final[dict[int, Process]] = {}  # by process id
        self._restarts: Final[dict[int, int]] = {}  # the second at which each index is due
        # The indexes of the processes that a new machine still has to add to the cluster.
        self._yet_to_join: Final = set(plan["new"] if plan["is_newcomer"] else ())
        # By index: failures that count towards giving up, delayed restarts since the process was
        # last ready, and kills for hanging. The last two each double a waiting time.
        self._failures: Final = Counter[int]()
        self._retries: Final = Counter[int]()
        self._hangs: Final = Counter[int]()
        self._table_file: Final = tempfile.TemporaryFile()  # noqa: SIM115  # as long as the process
        self._causes_file: Final = tempfile.TemporaryFile()  # noqa: SIM115
        self._last_ends: Final[dict[int, str]] = {}  # by index: why the process last ended
        row_count = 1 + max(plan["joined"] + plan["new"])
        self._table_file.truncate(_CELL_BYTES * ROW_LENGTH * row_count)
        self._table: Final = memoryview(mmap.mmap(self._table_file.fileno(), 0)).cast("q")
        errors = LineWriter(_STDERR, as_json=plan["as_json"])
        if os.path.sameopenfile(_STDOUT, _STDERR):
            printed = errors  # two threads would tear each other's lines
        else:
            printed = LineWriter(_STDOUT, as_json=plan["as_json"])
        self._outputs: Final = {_STDOUT: printed, _STDERR: errors}
        # By the descriptor of each output pipe: where its lines go, and its unfinished line.
        self._pipes: Final[dict[int, tuple[LineWriter, bytes]]] = {}
        self._seconds = 0  # counted, so that a suspension of the whole machine is not a hang
        # After ``_start_by``, prepared processes no longer wait for the others. After ``_stop_by``,
        # silent processes are killed. Both are values of ``_seconds``.
        self._start_by = self._stop_by = float("inf")
        self._task_seconds = 0  # for how long background tasks have delayed the stop
        self._has_started = False  # processes may touch the cluster
        self._ready_lines: list[str] | None = None  # None until the first process has been ready
        self._is_announced = False  # the ready lines have been printed

    @property
    def _is_shutting_down(self) -> bool:
        """True if no process will be started again."""
        return self._state in (_State.STOPPING, _State.GIVEN_UP)

    def run(self) -> int:
        """Return the exit code of the command, once all processes have ended."""
        wakeups = _open_signal_pipe()
        for index in self._plan["joined"] + self._plan["new"]:
            self._start(index)
        next_tick = time.monotonic() + 1
        while self._running or self._restarts:
            watch = select.poll()
            # Read the new reports. A closed link is left out, because it would always be readable.
            links = [each.link.fileno() for each in self._running.values() if each.read_reports()]
            for source in (wakeups, *links, *self._pipes):
                watch.register(source, select.POLLIN)
            self._publish_causes()
            self._proceed()
            for source, _ in watch.poll(1000 * max(0, next_tick - time.monotonic())):
                self._relay(source)
                if source == wakeups:
                    self._on_signals(os.read(wakeups, 256))
            self._reap()
            if time.monotonic() >= next_tick:
                next_tick = time.monotonic() + 1
                self._tick()
        self._clean_up()
        return self._exit_code

    def _clean_up(self) -> None:
        """Remove the new directories that stayed empty, and wait up to a second for the output."""
        for path in self._plan["absent"]:
            with suppress(OSError):  # it is empty only if the start was refused
                os.rmdir(path)  # noqa: PTH106
        deadline = time.monotonic() + 1
        while time.monotonic() < deadline and not all(x.is_flushed for x in self._outputs.values()):
            time.sleep(0.01)

    # -- starting ---------------------------------------------------------------------------------

    def _start(self, index: int) -> None:
        ours, theirs = socket.socketpair()
        streams = {number: self._open_pipe(number) for number in self._outputs}
        with theirs:
            files = {"link": theirs.fileno(), "table": self._table_file.fileno()}
            files["causes"] = self._causes_file.fileno()
            plan = {**self._plan, **files, "index": index, "supervisor": os.getpid()}
            child = subprocess.Popen(  # noqa: S603
                self._command,
                env={**os.environ, VARIABLE: json.dumps(plan)},
                stdout=streams[_STDOUT],
                stderr=streams[_STDERR],
                pass_fds=tuple(files.values()),
                start_new_session=True,
            )
        for stream in filter(None, streams.values()):
            os.close(stream)
        self._running[child.pid] = Process(index, child, ours)

    def _publish_causes(self) -> None:
        """Write down why each process does not serve, for ``status``. Unlike a message, a file
        cannot block the supervisor.
        """
        # Users see the processes numbered from 1.
        causes = {index + 1: self._last_ends[index] for index in self._restarts}
        for process in self._running.values():
            fallback = self._last_ends.get(process.index, "it is starting")
            causes[process.index + 1] = process.reports.get("cause", fallback)
        with suppress(OSError):
            # The end of a longer, earlier text may remain. Readers use only the first line.
            os.pwrite(self._causes_file.fileno(), json.dumps([*causes.items()]).encode() + b"\n", 0)

    def _proceed(self) -> None:
        """Advance the startup according to the reports that have arrived."""
        processes = list(self._running.values())
        prepared = [each for each in processes if "prepared" in each.reports]
        for process in prepared:
            if process.is_ready:
                self._yet_to_join.discard(process.index)
                self._retries[process.index] = 0
            if process.is_first:
                self._ready_lines = process.reports.get("ready", self._ready_lines)
                self._start_by = min(self._start_by, self._seconds + _PATIENCE_SECONDS)
        if self._is_shutting_down:
            return
        if len(prepared) == len(processes) or self._seconds > self._start_by:
            self._has_started = True
        if self._has_started:
            for process in prepared:
                self._permit_start(process)
        self._announce(processes)

    def _permit_start(self, process: Process) -> None:
        """Tell a prepared process that it may start, unless it has been told or has to wait."""
        if process.may_start:
            return
        # A new process joins through the first process, so it waits until that has been ready.
        if self._ready_lines or process.index in self._plan["joined"]:
            process.may_start = True
            with suppress(OSError):
                process.link.send(b"\n")

    def _announce(self, processes: list[Process]) -> None:
        """Print the first process's ready lines once, when all processes serve or wait to join."""
        are_up = all(each.reports.keys() & {"ready", "waiting"} for each in processes)
        if self._ready_lines and are_up and not self._is_announced:
            self._is_announced = True
            self._outputs[_STDOUT].write(
                "".join(f"{line}\n" for line in self._ready_lines).encode()
            )

    # -- output -----------------------------------------------------------------------------------

    def _open_pipe(self, number: int) -> int | None:
        """Return a pipe to use instead of a standard stream, if the processes would tear each
        other's lines there. Writes to files and terminals are not split.
        """
        if stat.S_IFMT(os.fstat(number).st_mode) not in {stat.S_IFIFO, stat.S_IFSOCK}:
            return None
        reading, writing = os.pipe()
        os.set_blocking(reading, False)
        self._pipes[reading] = self._outputs[number], b""
        return writing

    def _relay(self, pipe: int) -> None:
        """Pass on the complete lines in a pipe. A JSON line that was cut off is dropped."""
        with suppress(BlockingIOError, KeyError):  # it is empty, or is not an open output pipe
            output, unfinished = self._pipes[pipe]
            data = os.read(pipe, 65536)
            is_closed = not data
            lines, newline, unfinished = (unfinished + data).rpartition(b"\n")
            lines += newline
            is_too_long = len(unfinished) > _LINE_BYTES_MAX
            is_last_text = is_closed and not self._plan["as_json"]
            if unfinished and (is_too_long or is_last_text):
                lines += unfinished + b"\n"
                unfinished = b""
            output.write(lines)
            self._pipes[pipe] = output, unfinished
            if is_closed:
                del self._pipes[pipe]
                os.close(pipe)

    def _log(self, level: str, process: Process, message: str) -> None:
        errors = self._outputs[_STDERR]
        errors.write(errors.line(level, "ProcessEnded", f"process {process.index + 1} {message}"))

    # -- hangs ------------------------------------------------------------------------------------

    def _tick(self) -> None:
        """Count one second, start the processes that are due, and look for hung processes."""
        self._seconds += 1
        for index, due in list(self._restarts.items()):
            if due <= self._seconds:
                del self._restarts[index]
                self._start(index)
        column = self._table[_STARVING_COLUMN::ROW_LENGTH]
        is_any_starving = max(column) > 0
        if _WITH_TASKS in column.tolist() and self._next_urgency == _AT_ONCE:
            # A task that keeps the GIL looks like a hang, so the limit starts after the wait.
            self._task_seconds += 1
            if self._task_seconds <= self._plan["task_drain"]:
                self._stop_by += 1
        for process in list(self._running.values()):
            if process.is_ready:
                process.served_seconds += 1
            if process.served_seconds >= _RECOVERY_SECONDS:
                self._failures[process.index] = 0
            self._check_heartbeat(process, is_any_starving=is_any_starving)

    def _check_heartbeat(self, process: Process, *, is_any_starving: bool) -> None:
        """Kill a process that has been silent for too long, if it blocks the stop or the others."""
        taken, starving, heartbeat = self._row(process.index)
        is_silent = heartbeat == process.heartbeat
        process.heartbeat = heartbeat
        process.silent_seconds = process.silent_seconds + 1 if is_silent else 0
        if process.is_killed:
            # It has outlived SIGKILL, so it is stuck in the kernel. A stop does not wait for it.
            if self._is_shutting_down:
                self._on_end(self._running.pop(process.child.pid), -signal.SIGKILL)
            return
        blocks_stop = self._seconds > self._stop_by
        # The others let a starving process go first, so it blocks them even if it has no slots.
        blocks_others = is_any_starving and (taken or starving > 0)
        # A step that keeps the GIL looks like a hang, so it gets more time with each attempt.
        patience = _PATIENCE_SECONDS << self._hangs[process.index]
        if blocks_stop and process.silent_seconds >= _PATIENCE_SECONDS:
            self._kill(process, "it does not stop")
        elif blocks_others and process.silent_seconds >= patience:
            self._hangs[process.index] += 1
            advice = "If a step keeps the GIL for so long, declare it with process=True"
            self._kill(process, f"other processes wait for its slots. {advice}")

    def _row(self, index: int) -> memoryview:
        return self._table[index * ROW_LENGTH : (index + 1) * ROW_LENGTH]

    def _kill(self, process: Process, reason: str) -> None:
        hung = f"has not responded for {process.silent_seconds} s"
        self._log("warning", process, f"{hung}, and is killed because {reason}")
        process.is_killed = True
        os.kill(process.child.pid, signal.SIGKILL)

    # -- stopping ---------------------------------------------------------------------------------

    def _on_signals(self, numbers: bytes) -> None:
        for number in numbers:
            # SIGCHLD only wakes the loop, so that it calls ``_reap``.
            if number != signal.SIGCHLD and time.monotonic() >= self._echo_until:
                self._echo_until = time.monotonic() + ECHO_SECONDS
                self._stop(self._next_urgency)

    def _stop(self, urgency: int) -> None:
        """Enter the next state and signal the processes. An urgency above ``_KILL`` also kills.

        A machine needs all its processes to leave. So until the first one has ended, the others are
        still restarted, and those that do not serve yet get no signal.
        """
        serving = {each.index for each in self._running.values() if each.is_ready}
        if self._plan["leave"] and self._state is _State.RUNNING:
            self._exit_code = _NODE_FAILED  # until the first process has confirmed that it has left
        if self._state is not _State.GIVEN_UP:
            can_leave = self._plan["leave"] and urgency == _DRAIN and _FIRST in serving
            self._state = _State.LEAVING if can_leave else _State.STOPPING
        self._next_urgency = urgency + 1
        drain = self._plan["drain"] if urgency == _DRAIN else 0
        self._stop_by = min(self._stop_by, self._seconds + drain + _PATIENCE_SECONDS + 1)
        if self._is_shutting_down:
            self._restarts.clear()
        for pid, process in self._running.items():
            if process.index in serving or self._is_shutting_down:
                if urgency == _AT_ONCE:
                    with suppress(OSError):
                        process.link.send(STOP_AT_ONCE)
                os.kill(pid, _STOP_SIGNALS[min(urgency, _KILL)])

    def _reap(self) -> None:
        """Handle every process that has ended."""
        with suppress(ChildProcessError):  # there are no children left
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if not pid:
                    return
                if process := self._running.pop(pid, None):
                    process.child.returncode = os.waitstatus_to_exitcode(status)
                    self._release(process)
                    self._on_end(process, process.child.returncode)

    def _release(self, process: Process) -> None:
        """Read the last reports and output of a dead process, and free its slots."""
        process.read_reports()
        process.link.close()
        for pipe in [*self._pipes] * 2:  # once for the remaining output, and once for end of file
            self._relay(pipe)
        for column in range(ROW_LENGTH):
            self._row(process.index)[column] = 0

    def _on_end(self, process: Process, code: int) -> None:
        """Restart a process that has ended, let it go, or give up. A negative code is a signal."""
        how = f"exited with code {code}" if code >= 0 else f"was killed by signal {-code}"
        cause = process.reports.get("cause")
        self._last_ends[process.index] = cause or f"it {how}, and is restarting"
        match self._state:
            case _State.RUNNING:
                self._on_end_while_running(process, code, how)
            case _State.LEAVING:
                self._on_end_while_leaving(process, code, how)
            case _State.STOPPING | _State.GIVEN_UP:
                self._on_stopped(process, code, how)

    def _on_end_while_running(self, process: Process, code: int, how: str) -> None:
        reports = process.reports
        exit_code = code if code >= 0 else _NODE_FAILED
        has_refused_to_start = code > 0 and not process.is_ready
        if "gone" in reports and process.is_first:  # the machine is no longer a member
            self._give_up(exit_code)
        elif "retired" in reports:
            pass
        elif "gone" in reports:
            self._start(process.index)  # it deletes its files, and joins again if it is needed
        elif self._must_be_retried(process):
            self._restart_later(process, how)
        elif has_refused_to_start or self._fails_too_often(process, code):
            cause = reports.get("cause") or "see its last lines above"
            self._log("error", process, f"{how} and cannot run; the node stops: {cause}")
            self._give_up(exit_code or _NODE_FAILED)
        else:
            self._log("warning", process, f"{how}, and is restarted")
            self._start(process.index)

    def _on_end_while_leaving(self, process: Process, code: int, how: str) -> None:
        if process.is_first:
            self._on_stopped(process, code, how)
            self._stop(_DRAIN)  # the first process no longer serves, so this leads to STOPPING
        elif "retired" not in process.reports and "gone" not in process.reports:
            self._restart_later(process, how)  # it still has to leave

    def _on_stopped(self, process: Process, code: int, how: str) -> None:
        """Update the command's exit code for a process that has ended during the stop."""
        if code < 0 and not self._plan["leave"] and self._is_stop_signal(-code):
            code = 0  # as requested, perhaps before it had a handler
        elif code < 0:
            self._log("error", process, f"{how} while the node was stopping")
            code = _NODE_FAILED
        if self._decides_exit_code(process, code):
            self._exit_code = code

    def _is_stop_signal(self, number: int) -> bool:
        """True for SIGTERM and SIGINT, and for SIGKILL once ``_stop`` has sent it."""
        if number == signal.SIGKILL:
            return self._next_urgency > _KILL
        return number in _STOP_SIGNALS

    def _decides_exit_code(self, process: Process, code: int) -> bool:
        """True if the exit code of this stopped process becomes the command's exit code."""
        if self._state is _State.GIVEN_UP:
            return False
        if self._plan["leave"]:
            return process.is_first  # it leaves last, so it knows whether the machine has left
        if code == 0:
            return False  # a success must not hide the failure of another process
        return process.is_first or self._exit_code == 0

    def _restart_later(self, process: Process, how: str) -> None:
        """Schedule a restart with exponential backoff."""
        index = process.index
        delay = min(_BACKOFF_SECONDS_MAX, 1 << self._retries[index])
        self._retries[index] += 1
        self._restarts[index] = self._seconds + delay
        self._log("error", process, f"{how}, and is started again in {delay} s")

    def _must_be_retried(self, process: Process) -> bool:
        """True if the process is restarted however often it fails."""
        if not self._has_started:
            return False
        if "prepared" not in process.reports:
            return True  # the cause may be temporary, such as broken code on disk
        return process.index in self._yet_to_join  # the cluster already counts on this machine

    def _fails_too_often(self, process: Process, code: int) -> bool:
        """Count this end if it is a failure, and return True if the limit has been reached.

        A process that was killed or exited with code 0 while it served has not failed.
        """
        if code > 0 or not process.is_ready:
            self._failures[process.index] += 1
        return self._failures[process.index] >= _FAILURES_MAX

    def _give_up(self, code: int) -> None:
        """Stop the others at once. A graceful stop would make them leave, with ``--leave``."""
        self._exit_code = code
        self._state = _State.GIVEN_UP
        self._stop(_AT_ONCE)


def _open_signal_pipe() -> int:
    """Return a pipe that receives the number of each SIGTERM, SIGINT and SIGCHLD as one byte."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    signal.set_wakeup_fd(writing)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD):
        signal.signal(number, lambda *_: None)  # only signals with a handler reach the pipe
    signal.pthread_sigmask(signal.SIG_SETMASK, ())  # the command blocked signals before its exec
    return reading


if __name__ == "__main__":
    while (spare := os.open(os.devnull, os.O_RDWR)) <= _STDERR:  # a standard stream was closed
        os.set_inheritable(spare, True)
    sys.exit(Supervisor(sys.argv[1:], json.loads(os.environ[VARIABLE])).run())
