"""Observes whether a stop signal can have hit a program that this process has started.

That takes two things: the signal went to more than the node, and the process had such a program at
that moment. How a program ended says nothing, because it may handle the signal and exit with any
code, and users' code has usually collected that code already.

A node or worker keeps an idle child process, the *canary*. A process manager that signals the whole
service, process group or process tree also ends the canary. A program may end a moment before the
canary does, and may have been waited for by then. So the totals of ended children are sampled while
steps are running. A process of the pool needs no canary, as it gets such a signal itself
(``processes.signals``).

**Costs.** One idle process from the first step on, and 20 wake-ups a second while steps run.
Programs that have detached themselves from this process are not seen.
"""

import math
import os
import posix
import resource
import select
import signal
import socket
import threading
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from io import FileIO
from typing import TYPE_CHECKING, Final

import trio

from flowactor._support.fork_safety import hide_from_forks
from flowactor.concurrency.gil.system import monotonic
from flowactor.steps.interpreter_path import choose_interpreter

if TYPE_CHECKING:
    from flowactor.steps.jobs import Job

SAME_MOMENT_SECONDS: Final = 0.1
"""A program that has ended this shortly before the signal arrived may have received it first."""
_SAMPLE_SECONDS: Final = SAME_MOMENT_SECONDS / 2
_SIGNAL_VALID_SECONDS: Final = 120.0
"""If no stop follows a signal within this time, the signal was not part of one. A web server first
finishes its requests, and only then stops an embedded node.
"""
_RESTART_SECONDS_MIN: Final = 1.0
_RESTART_SECONDS_MAX: Final = 60.0
"""The bounds of the interval between two starts of the canary, which doubles with each start."""
_IDLE_CODE: Final = "import posix; posix.closerange(3, 4096); posix.read(0, 1)  # flowactor canary"
"""It closes the files that it has inherited, such as the listening socket of a web server."""

OWN_CHILDREN: Final[set[int]] = set()
"""The ids of flowactor's own child processes, which are not programs of a step."""


def children_of(process: int | str) -> set[int]:
    """The ids of a process's children, including those that have ended but were not waited for.
    Empty if the system does not list them.
    """
    children: set[int] = set()
    # A worker process calls this for each attempt, and ``pathlib`` would double its cost.
    with suppress(OSError):
        for thread in os.listdir(f"/proc/{process}/task"):  # noqa: PTH208
            path = f"/proc/{process}/task/{thread}/children"
            with suppress(OSError), FileIO(path) as file:  # the thread may have just ended
                children.update(map(int, file.readall().split()))
    return children


def has_programs() -> bool:
    """True if this process has a child that flowactor has not started."""
    return not children_of("self") <= OWN_CHILDREN


def ended_children() -> object:
    """A value that changes whenever a child process has ended and was waited for."""
    return resource.getrusage(resource.RUSAGE_CHILDREN)


class Canary:
    """Watches the signals of a node or worker. Run ``watch`` for as long as it executes steps.

    Args:
        is_stopping: returns whether the node or worker has begun to drain.
    """

    def __init__(self, is_stopping: Callable[[], bool]) -> None:
        self._is_stopping: Final = is_stopping
        self._lock: Final = threading.Lock()
        self._process: _IdleProcess | None = None
        # Recent values of ``ended_children``, with their times. The first is the newest one that
        # is older than ``SAME_MOMENT_SECONDS``, if there is such a sample.
        self._samples: Final[deque[tuple[float, object]]] = deque()
        self._hit_at = self._started_at = -math.inf
        self._restart_seconds = 0.0
        # Weak, because finished jobs would pile up between samples, and cause garbage collections.
        self._jobs: list[weakref.ref[Job]] = []
        self._has_jobs = trio.Event()

    def note_job(self, job: "Job") -> None:
        """Keep sampling until the job is over. Call this in the node's event loop."""
        self._jobs.append(weakref.ref(job))
        if not self._has_jobs.is_set():
            self._has_jobs.set()
            self._restart()
            self.has_hit_programs()

    async def watch(self) -> None:
        """Look for a signal while bodies are running."""
        try:
            while True:
                await self._has_jobs.wait()
                await trio.sleep(_SAMPLE_SECONDS)
                if self.has_hit_programs() and self._is_stopping():
                    self._hit_at = math.inf  # valid for the rest of this stop
                self._restart()
                self._jobs = list(filter(_is_in_progress, self._jobs))
                if not self._jobs:
                    self._has_jobs = trio.Event()
        finally:
            with self._lock:
                if self._process is not None:
                    self._process.end()
                    self._process = None

    def has_hit_programs(self) -> bool:
        """True if a signal can have hit a program of this process. Any thread may call this."""
        with self._lock:
            now = monotonic()
            samples = self._samples
            samples.append((now, ended_children()))
            while len(samples) > 1 and samples[1][0] <= now - SAME_MOMENT_SECONDS:
                samples.popleft()
            if self._process is not None and self._process.has_ended():
                # In this order, a program is seen even if it is waited for in between.
                had_programs = has_programs() or ended_children() != samples[0][1]
                was_signalled = self._process.end()
                self._process = None
                if had_programs and was_signalled:
                    self._hit_at = max(self._hit_at, now)
                samples.clear()  # the canary now counts as an ended child too
            return now - self._hit_at < _SIGNAL_VALID_SECONDS

    def _restart(self) -> None:
        """Start the canary, unless it is running. It ends by itself when this process does."""
        with self._lock:
            if self._process is not None:
                return
            now = monotonic()
            seconds = now - self._started_at
            if seconds < self._restart_seconds:
                return
            doubled = min(2 * self._restart_seconds, _RESTART_SECONDS_MAX)
            has_lived_long = seconds > 2 * _RESTART_SECONDS_MAX
            self._restart_seconds = _RESTART_SECONDS_MIN if has_lived_long else doubled
            self._started_at = now
            with suppress(OSError):  # the system has no room for another process
                self._process = _IdleProcess()


def _is_in_progress(reference: "weakref.ref[Job]") -> bool:
    job = reference()
    return job is not None and not job.is_over()


class _IdleProcess:
    """A child process that waits for the end of its input, which is one end of a socket pair.

    This avoids ``subprocess``, which the tests of users often replace with a mock. It calls
    ``posix``, because gevent replaces these functions in ``os`` with ones for the main thread only.
    """

    def __init__(self) -> None:
        ours, theirs = socket.socketpair()
        with theirs, ExitStack() as on_failure:
            on_failure.callback(ours.close)
            command = _idle_command()
            streams = [
                (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0),
                # Even an idle process may print something, such as a warning of the dynamic loader.
                (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                (os.POSIX_SPAWN_DUP2, 1, 2),
            ]
            self._id: Final = posix.posix_spawnp(
                command[0], command, os.environ, file_actions=streams
            )
            on_failure.pop_all()
        self._socket: Final = hide_from_forks(ours)
        OWN_CHILDREN.add(self._id)

    def has_ended(self) -> bool:
        """The socket becomes readable only when the process ends."""
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        return bool(poll.poll(0))

    def end(self) -> bool:
        """End the process. Return False if it has exited by itself, rather than by a signal."""
        is_signalled = True
        with suppress(ChildProcessError):  # users' code has waited for it
            ended, status = posix.waitpid(self._id, os.WNOHANG)
            if not ended:
                os.kill(self._id, signal.SIGKILL)
                _, status = posix.waitpid(self._id, 0)
            is_signalled = os.WIFSIGNALED(status)
        self._socket.close()
        OWN_CHILDREN.discard(self._id)
        return is_signalled


def _idle_command() -> list[str]:
    """Python is preferred, because a script may stop a service with ``pkill python``."""
    try:
        return [choose_interpreter(), "-I", "-S", "-c", _IDLE_CODE]
    except RuntimeError:
        return ["cat"]
