"""Starts the processes of ``flowactor node --cores``, restarts those that end, and stops them.

This file is a program of its own. It imports only the standard library, and so needs 14 MB. Each
process runs the user's command line again, and finds its part in an environment variable. It
reports on a socket, in lines of JSON, and ends when that socket closes.

The processes have their own process groups, so that Ctrl-C reaches them only through the
supervisor. A process takes any number of SIGTERMs as one, because systemd signals them all.
"""

import json
import mmap
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from contextlib import suppress
from typing import Any, Final

VARIABLE: Final = "FLOWACTOR_CORE"
"""Has the plan for the supervisor, and the plan with the keys of ``_start`` for a process."""
SHARED_BYTES: Final = 16
"""The size of each process's row in the table of ``steps.shared_slots``."""
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGKILL)
"""What the processes get at the first, the second and any later signal."""
_FAILURES_MAX: Final = 5
"""The command gives up on a process that has failed this often."""
_NODE_FAILED: Final = 5


class Process:
    """A running process.

    Attributes:
        reports: the latest details of each kind of report: ``ready`` with the lines to print,
            ``waiting`` if it cannot join yet, ``gone`` if it is no longer a member, and ``retired``
            if it is not needed any more. ``cause`` says why it does not serve, or is empty.
    """

    def __init__(self, index: int, child: "subprocess.Popen[bytes]", link: socket.socket) -> None:
        self.index: Final = index
        self.child: Final = child
        self.link: Final = link
        self.reports: Final[dict[str, Any]] = {}
        self._unread = b""

    def read_reports(self) -> bool:
        """Read what has arrived. Returns False if the process has closed the socket."""
        with suppress(BlockingIOError):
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
            ``new``, and whether to log ``as_json``.
    """

    def __init__(self, command: list[str], plan: dict[str, Any]) -> None:
        self._command: Final = command
        self._plan: Final = plan
        self._new = list(plan["new"])
        self._running: Final[dict[int, Process]] = {}
        self._failures: Final = Counter[int]()
        self._table_file: Final = tempfile.TemporaryFile()  # noqa: SIM115  # as long as the process
        self._table_file.truncate(SHARED_BYTES * (1 + max(plan["joined"] + plan["new"])))
        self._table: Final = mmap.mmap(self._table_file.fileno(), 0)
        self._causes_file: Final = tempfile.TemporaryFile()  # noqa: SIM115
        self._last_ends: Final[dict[int, str]] = {}
        self._ready_lines: list[str] | None = None
        self._is_announced = False
        self._signals = 0
        self._code: int | None = None
        self._is_decided = False

    def run(self) -> int:
        """Return the exit code of the command, once all processes have ended."""
        wakeups, writer = os.pipe()
        os.set_blocking(writer, False)
        signal.set_wakeup_fd(writer)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD):
            signal.signal(number, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        for index in self._plan["joined"]:
            self._start(index)
        while self._running:
            watch = select.poll()
            links = [each.link.fileno() for each in self._running.values() if each.read_reports()]
            for source in (wakeups, *links):
                watch.register(source, select.POLLIN)
            self._publish_causes()
            if self._proceed():
                continue
            if wakeups in dict(watch.poll()):
                for received in os.read(wakeups, 256):
                    if received != signal.SIGCHLD:
                        self._stop(self._signals)
                self._reap()
        return self._code or 0

    def _start(self, index: int) -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            files = {"link": theirs.fileno(), "table": self._table_file.fileno()}
            files["causes"] = self._causes_file.fileno()
            plan = {**self._plan, **files, "index": index, "supervisor": os.getpid()}
            child = subprocess.Popen(  # noqa: S603
                self._command,
                env={**os.environ, VARIABLE: json.dumps(plan)},
                pass_fds=tuple(files.values()),
                process_group=0,
            )
        self._running[child.pid] = Process(index, child, ours)

    def _publish_causes(self) -> None:
        """Write down why each process does not serve, for ``status``. Unlike a message, a file
        cannot block the supervisor.
        """
        causes = {
            x.index + 1: x.reports.get("cause", self._last_ends.get(x.index, "it is starting"))
            for x in self._running.values()
        }
        with suppress(OSError):
            os.pwrite(self._causes_file.fileno(), json.dumps([*causes.items()]).encode() + b"\n", 0)

    def _proceed(self) -> bool:
        """Start new processes once the first one has locked the directory and serves. Then print
        its ready lines when all have started. Returns True if a process was started.
        """
        processes = list(self._running.values())
        for process in processes:
            if not process.index:
                self._ready_lines = process.reports.get("ready", self._ready_lines)
        if self._ready_lines is None or self._signals or self._is_announced:
            return False
        new, self._new = self._new, []
        for index in new:
            self._start(index)
        if not new and all(each.reports.keys() & {"ready", "waiting"} for each in processes):
            self._is_announced = True
            with suppress(OSError):
                os.write(1, "".join(f"{line}\n" for line in self._ready_lines).encode())
        return bool(new)

    def _stop(self, urgency: int) -> None:
        self._signals = urgency + 1
        for pid in self._running:
            os.kill(pid, _STOP_SIGNALS[min(urgency, len(_STOP_SIGNALS) - 1)])

    def _reap(self) -> None:
        """Also reaps the orphans that the first process of a container adopts."""
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if process := self._running.pop(ended[0], None):
                    process.child.returncode = os.waitstatus_to_exitcode(ended[1])
                    process.read_reports()
                    process.link.close()
                    start = process.index * SHARED_BYTES
                    self._table[start : start + SHARED_BYTES] = bytes(SHARED_BYTES)
                    self._on_end(process, process.child.returncode)

    def _on_end(self, process: Process, code: int) -> None:
        index, reports = process.index, process.reports
        how = f"exited with code {code}" if code >= 0 else f"was killed by signal {-code}"
        self._last_ends[index] = f"it {how}, and is restarting"
        if self._signals:
            if not self._is_decided and code > 0 and not (index and self._code):
                self._code = code
        elif "gone" in reports and not index:
            self._give_up(max(code, 0))
        elif "gone" in reports:
            self._start(index)  # it deletes its directory, and joins again if it is still needed
        elif "retired" in reports:
            pass
        elif (code > 0 and "ready" not in reports) or self._fails_too_often(process, code):
            cause = reports.get("cause") or "see its last lines above"
            self._log("error", f"process {index + 1} {how} and cannot run; the node stops: {cause}")
            self._give_up(code if code > 0 else _NODE_FAILED)
        else:
            self._log("warning", f"process {index + 1} {how}, and is restarted")
            self._start(index)

    def _fails_too_often(self, process: Process, code: int) -> bool:
        """A process that was killed while it served has not failed."""
        self._failures[process.index] += code > 0 or "ready" not in process.reports
        return self._failures[process.index] >= _FAILURES_MAX

    def _give_up(self, code: int) -> None:
        """Stop the others at once. A graceful stop would make them leave, with ``--leave``."""
        self._code, self._is_decided = code, True
        self._stop(1)

    def _log(self, level: str, message: str) -> None:
        line = f"{level}: {message}"
        if self._plan["as_json"]:
            line = json.dumps({"level": level, "event": "ProcessEnded", "message": message})
        with suppress(OSError):
            os.write(2, f"{line}\n".encode())


if __name__ == "__main__":
    sys.exit(Supervisor(sys.argv[1:], json.loads(os.environ[VARIABLE])).run())
