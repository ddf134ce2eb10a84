"""Starts the processes of ``flowactor node --cores``, restarts those that end, and stops them.

This file is a program of its own. It imports only the standard library, and so needs 14 MB. Each
process runs the user's command line again, and finds its part in an environment variable. It
reports on a socket, in lines of JSON, and ends when that socket closes.

The processes have their own sessions, so that Ctrl-C reaches them only through the supervisor. A
process group would not do: a terminal suspends a whole background group as soon as a step's program
reads from the terminal or changes its mode. A process takes any number of SIGTERMs as one, because
systemd signals them all.

**Starting.** No process touches the cluster before all have imported the app, entered its lifespan
and bound their ports. Until then, any error ends the command. Later, the command ends only for a
process that refuses its data directory or keeps failing. It never ends for a process that a new
machine has yet to add, because the cluster already counts on the first one.

**Hangs.** A hung process is killed only if the others need its slots, or if it blocks the stop. Its
slots are free only once it is dead, because it might wake up and continue its steps.

*Slots* limit how many steps run at once on the machine. The processes count them in a table in
shared memory, where each has the row ``(taken, starving, heartbeat)``. ``starving`` is nonzero
while the process keeps waiting for a slot in vain.

**Stopping.** The *first process* has index 0, and represents the machine. With ``--leave``, the
machine leaves the cluster permanently before it stops. The supervisor is in one of four states::

    state      _signals  _is_leaving  _is_decided  a process that ends
    running    0         False        False        is normally restarted
    leaving    1         True         False        is restarted if it still has to leave
    stopping   1 or more False        False        stays down
    given up   2 or more False        True         stays down

The first signal leads to *leaving* if ``--leave`` is set and the first process serves, and
otherwise to *stopping*. Leaving turns into stopping at another signal, or when the first process
ends. The supervisor *gives up* only from the running state, and never returns to that state.

``_code`` is the command's exit code. Giving up fixes it. Otherwise ``_on_stopped`` derives it from
the exit codes of the processes. With ``--leave``, it may be 0 only if the first process says so.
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
from queue import SimpleQueue
from typing import Any, Final

VARIABLE: Final = "FLOWACTOR_CORE"
"""Has the plan for the supervisor, and the plan with the keys of ``_start`` for a process."""
ROW_LENGTH: Final = 3
"""The 64-bit numbers of each process in the table of ``steps.shared_slots``."""
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGKILL)
"""What the processes get at the first, the second and any later signal."""
_FAILURES_MAX: Final = 5
_RECOVERY_SECONDS: Final = 600
"""The command gives up on a process that has failed ``_FAILURES_MAX`` times. The count starts again
once the process has served for this long.
"""
_NODE_FAILED: Final = 5
_PATIENCE_SECONDS: Final = 10
"""A process that shows no sign of life for this long is considered hung."""
_BACKOFF_SECONDS_MAX: Final = 30
_OUTPUT_BYTES_MAX: Final = 16 * 1024 * 1024
"""Output that waits for a slow reader. Further lines are lost."""
_LINE_BYTES_MAX: Final = 4 * 1024 * 1024


class LineWriter:
    """Writes whole lines to a file descriptor in a thread, so that the caller never blocks."""

    def __init__(self, descriptor: int, *, as_json: bool) -> None:
        self._descriptor: Final = descriptor
        self._as_json: Final = as_json
        self._queue: Final[SimpleQueue[bytes]] = SimpleQueue()
        self._accepted = self._written = self._lost = 0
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
        self._unread = b""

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
    """

    def __init__(self, command: list[str], plan: dict[str, Any]) -> None:
        self._command: Final = command
        self._plan: Final = plan
        self._running: Final[dict[int, Process]] = {}
        self._restarts: Final[dict[int, int]] = {}  # the second at which each index is due
        self._yet_to_join: Final = set(plan["new"] if plan["is_newcomer"] else ())
        # By index: failures that count towards giving up, delayed restarts since the process was
        # last ready, and kills for hanging. The last two each double a waiting time.
        self._failures: Final = Counter[int]()
        self._retries: Final = Counter[int]()
        self._hangs: Final = Counter[int]()
        self._table_file: Final = tempfile.TemporaryFile()  # noqa: SIM115  # as long as the process
        self._causes_file: Final = tempfile.TemporaryFile()  # noqa: SIM115
        self._last_ends: Final[dict[int, str]] = {}
        self._table_file.truncate(8 * ROW_LENGTH * (1 + max(plan["joined"] + plan["new"])))
        self._table: Final = memoryview(mmap.mmap(self._table_file.fileno(), 0)).cast("q")
        errors = LineWriter(2, as_json=plan["as_json"])
        printed = errors if os.path.sameopenfile(1, 2) else LineWriter(1, as_json=plan["as_json"])
        self._outputs: Final = {1: printed, 2: errors}
        self._pipes: Final[
            dict[int, tuple[LineWriter, bytes]]
        ] = {}  # each with its unfinished line
        self._seconds = 0  # counted, so that a suspension of the whole machine is not a hang
        # After ``_start_by``, prepared processes no longer wait for the others. After ``_stop_by``,
        # silent processes are killed. Both are values of ``_seconds``.
        self._start_by = self._stop_by = float("inf")
        self._ready_lines: list[str] | None = None
        # ``_has_started``: processes may touch the cluster. ``_is_announced``: the ready lines have
        # been printed. The module's docstring explains the other four fields.
        self._has_started = self._is_announced = self._is_leaving = self._is_decided = False
        self._signals = self._code = 0

    def run(self) -> int:
        """Return the exit code of the command, once all processes have ended."""
        wakeups, writer = os.pipe()
        os.set_blocking(writer, False)
        signal.set_wakeup_fd(writer)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD):
            signal.signal(number, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        for index in self._plan["joined"] + self._plan["new"]:
            self._start(index)
        next_tick = time.monotonic() + 1
        while self._running or self._restarts:
            watch = select.poll()
            links = [each.link.fileno() for each in self._running.values() if each.read_reports()]
            for source in (wakeups, *links, *self._pipes):
                watch.register(source, select.POLLIN)
            self._publish_causes()
            self._proceed()
            for source, _ in watch.poll(1000 * max(0, next_tick - time.monotonic())):
                self._relay(source)
                for received in os.read(wakeups, 256) if source == wakeups else ():
                    if received != signal.SIGCHLD:
                        self._stop(self._signals)
            self._reap()
            if time.monotonic() >= next_tick:
                next_tick = time.monotonic() + 1
                self._tick()
        for path in self._plan["absent"]:
            with suppress(OSError):  # it is empty only if the start was refused
                os.rmdir(path)  # noqa: PTH106
        deadline = time.monotonic() + 1
        while time.monotonic() < deadline and not all(x.is_flushed for x in self._outputs.values()):
            time.sleep(0.01)
        return self._code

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
                stdout=streams[1],
                stderr=streams[2],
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
        causes = {index + 1: self._last_ends[index] for index in self._restarts} | {
            x.index + 1: x.reports.get("cause", self._last_ends.get(x.index, "it is starting"))
            for x in self._running.values()
        }
        with suppress(OSError):
            os.pwrite(self._causes_file.fileno(), json.dumps([*causes.items()]).encode() + b"\n", 0)

    def _proceed(self) -> None:
        """Let the processes start once all are prepared, and new ones once the first one serves.
        Print its ready lines when all have started or are waiting.
        """
        processes = list(self._running.values())
        prepared = [each for each in processes if "prepared" in each.reports]
        for process in prepared:
            if "ready" in process.reports:
                self._yet_to_join.discard(process.index)
                self._retries[process.index] = 0
            if not process.index:
                self._ready_lines = process.reports.get("ready", self._ready_lines)
                self._start_by = min(self._start_by, self._seconds + _PATIENCE_SECONDS)
        if self._signals and not self._is_leaving:
            return
        self._has_started |= len(prepared) == len(processes) or self._seconds > self._start_by
        for process in prepared if self._has_started else ():
            if not process.may_start and (
                self._ready_lines or process.index in self._plan["joined"]
            ):
                process.may_start = True
                with suppress(OSError):
                    process.link.send(b"\n")
        are_up = all(each.reports.keys() & {"ready", "waiting"} for each in processes)
        if self._ready_lines and are_up and not self._is_announced:
            self._is_announced = True
            self._outputs[1].write("".join(f"{line}\n" for line in self._ready_lines).encode())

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
        with suppress(BlockingIOError, KeyError):
            output, unfinished = self._pipes[pipe]
            data = os.read(pipe, 65536)
            lines, end, rest = (unfinished + data).rpartition(b"\n")
            if rest and (len(rest) > _LINE_BYTES_MAX or not (data or self._plan["as_json"])):
                lines = lines + end + rest
                end = b"\n"
                rest = b""
            output.write(lines + end)
            self._pipes[pipe] = output, rest
            if not data:
                del self._pipes[pipe]
                os.close(pipe)

    def _log(self, level: str, process: Process, message: str) -> None:
        errors = self._outputs[2]
        errors.write(errors.line(level, "ProcessEnded", f"process {process.index + 1} {message}"))

    # -- hangs ------------------------------------------------------------------------------------

    def _tick(self) -> None:
        """Called every second."""
        self._seconds += 1
        for index, due in list(self._restarts.items()):
            if due <= self._seconds:
                del self._restarts[index]
                self._start(index)
        is_needed = any(self._table[1::ROW_LENGTH])  # some process is starving
        for process in list(self._running.values()):
            process.served_seconds += "ready" in process.reports
            if process.served_seconds >= _RECOVERY_SECONDS:
                self._failures[process.index] = 0
            taken, starving, heartbeat = self._row(process.index)
            is_silent = heartbeat == process.heartbeat
            process.heartbeat = heartbeat
            process.silent_seconds = process.silent_seconds + 1 if is_silent else 0
            # A step that keeps the GIL looks like a hang, so it gets more time with each attempt.
            patience = _PATIENCE_SECONDS << self._hangs[process.index]
            if process.is_killed:
                if self._signals and not self._is_leaving:  # it is stuck in the kernel
                    self._on_end(self._running.pop(process.child.pid), -signal.SIGKILL)
            elif self._seconds > self._stop_by and process.silent_seconds >= _PATIENCE_SECONDS:
                self._kill(process, "it does not stop")
            elif is_needed and (taken or starving) and process.silent_seconds >= patience:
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

    def _stop(self, urgency: int) -> None:
        """Signal the processes. ``urgency`` 0 lets their steps finish, 1 stops them at once, and 2
        or more kills them.

        A machine needs all its processes to leave. So until the first one has ended, the others are
        still restarted, and those that do not serve yet get no signal.
        """
        serving = {each.index for each in self._running.values() if "ready" in each.reports}
        if self._plan["leave"] and not (self._signals or self._is_decided):
            self._code = _NODE_FAILED  # until the first process has confirmed that it has left
        self._is_leaving = self._plan["leave"] and not urgency and 0 in serving
        self._signals = urgency + 1
        drain = 0 if urgency else self._plan["drain"]
        self._stop_by = min(self._stop_by, self._seconds + drain + _PATIENCE_SECONDS + 1)
        if not self._is_leaving:
            self._restarts.clear()
        for pid, process in self._running.items():
            if process.index in serving or not self._is_leaving:
                os.kill(pid, _STOP_SIGNALS[min(urgency, len(_STOP_SIGNALS) - 1)])

    def _reap(self) -> None:
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if process := self._running.pop(ended[0], None):
                    process.child.returncode = os.waitstatus_to_exitcode(ended[1])
                    process.read_reports()
                    process.link.close()
                    for pipe in [*self._pipes] * 2:  # its last words, and then the end of its pipes
                        self._relay(pipe)
                    for column in range(ROW_LENGTH):
                        self._row(process.index)[column] = 0
                    self._on_end(process, process.child.returncode)

    def _on_end(self, process: Process, code: int) -> None:
        """Restart a process that has ended, let it go, or give up. A negative code is a signal."""
        index = process.index
        reports = process.reports
        how = f"exited with code {code}" if code >= 0 else f"was killed by signal {-code}"
        self._last_ends[index] = reports.get("cause") or f"it {how}, and is restarting"
        failure = code if code >= 0 else _NODE_FAILED
        if self._signals and not (self._is_leaving and index):
            self._on_stopped(process, code, how)
        elif "gone" in reports and not index:
            self._give_up(failure)
        elif "retired" in reports or ("gone" in reports and self._is_leaving):
            pass
        elif "gone" in reports:
            self._start(index)  # it deletes its files, and joins again if it is still needed
        elif self._must_be_retried(process):
            delay = min(_BACKOFF_SECONDS_MAX, 1 << self._retries[index])
            self._retries[index] += 1
            self._restarts[index] = self._seconds + delay
            self._log("error", process, f"{how}, and is started again in {delay} s")
        elif (code > 0 and "ready" not in reports) or self._fails_too_often(process, code):
            cause = reports.get("cause") or "see its last lines above"
            self._log("error", process, f"{how} and cannot run; the node stops: {cause}")
            self._give_up(failure or _NODE_FAILED)
        else:
            self._log("warning", process, f"{how}, and is restarted")
            self._start(index)

    def _on_stopped(self, process: Process, code: int, how: str) -> None:
        """The first process leaves last, so with ``--leave`` its code is true for the machine."""
        is_leave = self._plan["leave"]
        if code < 0 and not is_leave and -code in _STOP_SIGNALS[: max(2, self._signals)]:
            code = 0  # as requested, perhaps before it had a handler
        elif code < 0:
            self._log("error", process, f"{how} while the node was stopping")
            code = _NODE_FAILED
        # Does this code become the command's? With --leave, only the first process counts.
        # Otherwise only failures count: the first process's always, and another's if no failure is
        # recorded yet.
        counts = not process.index if is_leave else code and not (process.index and self._code)
        if counts and not self._is_decided:
            self._code = code
        if self._is_leaving:  # the first process has ended, so go from leaving to stopping
            self._stop(0)

    def _must_be_retried(self, process: Process) -> bool:
        """True if the cause may pass, as with broken code on disk, or the machine must stay."""
        is_unprepared = self._has_started and "prepared" not in process.reports
        is_missing = self._has_started and process.index in self._yet_to_join
        return is_unprepared or is_missing or self._is_leaving

    def _fails_too_often(self, process: Process, code: int) -> bool:
        """A process that was killed while it served has not failed."""
        self._failures[process.index] += code > 0 or "ready" not in process.reports
        return self._failures[process.index] >= _FAILURES_MAX

    def _give_up(self, code: int) -> None:
        """Stop the others at once. A graceful stop would make them leave, with ``--leave``."""
        self._code = code
        self._is_decided = True
        self._stop(1)


if __name__ == "__main__":
    while (spare := os.open(os.devnull, os.O_RDWR)) <= 2:  # a standard stream was closed
        os.set_inheritable(spare, True)
    sys.exit(Supervisor(sys.argv[1:], json.loads(os.environ[VARIABLE])).run())
