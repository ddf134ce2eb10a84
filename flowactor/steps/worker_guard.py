"""The parent of a worker process. It kills what an interrupted attempt has started.

The node runs this file as a script, in a new session. The guard forks the worker, and waits until
the worker exits or the node closes the *lifeline*, a socket that the system also closes when the
node is killed. Then it kills its descendants, except for the programs that finished attempts have
left running, and sends the worker's exit code to the node.

It runs no user code and imports only the standard library, so it is small and always responsive.
On Linux it adopts orphans, and so also finds programs that have left its process group.

Arguments: the descriptor of the lifeline, the node's ``PROTOCOL``, the descriptors of the jobs,
their tickets, the reports and the resource tracker of ``multiprocessing``, and then the entries of
``sys.path``. The first two must keep their places in every version.

macOS does not list children, so there the guard kills its whole process group if an attempt is in
progress, and otherwise only the worker.
"""

import ctypes
import mmap
import os
import select
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

__all__: list[str] = []

PROTOCOL: Final = "protocol-4"
"""Raise the number if a node of the last release cannot use this version's worker processes."""

_PR_SET_CHILD_SUBREAPER: Final = 36
_NOTICE_BYTES: Final = 1024 * 1024
"""Room for over 100,000 process ids. Only the pages that are written use memory."""


class _Notice:
    """Memory that the worker shares with the guard. It says which processes outlive the worker."""

    def __init__(self) -> None:
        self._memory: Final = mmap.mmap(-1, _NOTICE_BYTES)
        self.write(True, set())  # spare nothing until the worker says otherwise

    def write(self, is_busy: bool, ids: set[int]) -> None:
        """A busy worker lists the processes to spare, and an idle worker those to kill."""
        line = " ".join(["busy" if is_busy else "idle", *map(str, ids)]).encode() + b"\n"
        self._memory[: len(line)] = line

    def read(self) -> tuple[bool, set[int]]:
        """Return the arguments of the last ``write``. This moves the position, so call it only
        once, after the worker has ended.
        """
        state, *ids = self._memory.readline().split()
        return state == b"busy", {int(each) for each in ids if each.isdigit()}


def _adopt_orphans() -> None:
    """Become the parent of every descendant whose own parent exits."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def _guard(worker: int, lifeline: int, notice: _Notice) -> NoReturn:
    """Wait for the worker or kill it, kill its leftover processes, and report its exit code."""
    # If anything below fails, kill the whole process group, which includes the guard itself.
    kills_group = True
    try:
        status = _wait(worker, lifeline)
        if status is None:
            os.kill(worker, signal.SIGKILL)
            status = os.waitpid(worker, 0)[1]
        is_busy, listed = notice.read()
        spared = listed if is_busy else _children() - listed
        kills_group = is_busy and not spared
        while doomed := _children() - spared:  # each generation becomes our children in turn
            _kill(doomed)
        os.write(lifeline, str(os.waitstatus_to_exitcode(status)).encode())
    finally:
        if kills_group:
            os.killpg(0, signal.SIGKILL)  # without /proc, this is what ends the descendants
        os._exit(1)  # the node ignores the guard's own exit code


def _wait(worker: int, lifeline: int) -> int | None:
    """Return the wait status of the worker, or None if it must be killed."""
    # Signals are written to this pipe, so one ``poll`` can wait for them and for the lifeline.
    woken, wake = os.pipe()
    os.set_blocking(wake, False)
    signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    poll = select.poll()
    poll.register(lifeline, select.POLLIN)
    poll.register(woken, select.POLLIN)
    while True:
        child, status = os.waitpid(-1, os.WNOHANG)
        if child == worker:
            return status
        if child:
            continue  # an adopted orphan has exited, and more children may have
        ready_descriptors = dict(poll.poll())
        if lifeline in ready_descriptors:
            return None  # the node has closed the lifeline, or has died
        os.read(woken, 256)  # one byte for each signal


def _children() -> set[int]:
    """The children of this process that it may kill, including those that have just exited."""
    children = set()
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it is not our child, or it belongs to another user
            child = int(entry.name)
            # This also reaps the child, and raises for a process that is not our child.
            has_exited = os.waitpid(child, os.WNOHANG)[0] != 0
            if not has_exited:
                os.kill(child, 0)  # signal 0 only checks the permission
            children.add(child)
    return children


def _kill(children: set[int]) -> None:
    """Kill the children that are still running, and wait until they have exited."""
    for child in children:
        with suppress(OSError):  # it has exited
            if os.waitpid(child, os.WNOHANG)[0] == 0:
                os.kill(child, signal.SIGKILL)
    for child in children:
        with suppress(ChildProcessError):
            os.waitpid(child, 0)


def _wait_for_restart(lifeline: int) -> NoReturn:
    """Keep the attempt waiting. A failure would lose a step that has no retries."""
    sys.stderr.write(
        "another version of flowactor was installed while this node or worker was running. Its"
        " steps and tasks that need a new process wait until you restart it\n"
    )
    sys.stderr.flush()
    os.read(lifeline, 1)  # this returns when the node cancels the attempt, or ends
    sys.exit(1)


def _main() -> None:
    lifeline = int(sys.argv[1])
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    # The node decides what these mean. Programs would inherit SIG_IGN, but not a handler.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: None)
    if sys.argv[2] != PROTOCOL:
        _wait_for_restart(lifeline)
    worker_descriptors = [int(each) for each in sys.argv[3:7]]
    _adopt_orphans()
    notice = _Notice()
    if worker := os.fork():
        for descriptor in worker_descriptors:
            os.close(descriptor)
        _guard(worker, lifeline, notice)
    # Only the worker gets here, because ``_guard`` never returns.
    os.close(lifeline)
    with suppress(OSError):  # if memory runs out, Linux should kill the step rather than the node
        Path("/proc/self/oom_score_adj").write_text("1000")
    sys.path[:] = sys.argv[7:]
    from flowactor.steps.worker import serve

    serve(notice.write, *worker_descriptors)


if __name__ == "__main__":
    _main()
