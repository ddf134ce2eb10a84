"""Detects workflow code that blocks its thread, and abandons it after a timeout.

The engine samples the threads at short intervals, and each sample is called a *look*. If a thread
is at the same request in consecutive looks, the watchdog escalates:

1. It displaces the thread with a new one, which takes over all other runs.
2. After ``BLOCKED_REPORT_SECONDS`` without progress, it reports the file and line.
3. At the ``CodeLimits``, it gives up: the request fails, and ``Interrupted`` is raised in the
   thread. That ends a loop in Python. Code that waits in C cannot be interrupted, so its thread is
   abandoned, and ends when the call returns.

Each loop slows down all other threads. So only the oldest few continue. Others are postponed: they
are interrupted at once, and tried again when there is room.

The first use of a value class compiles its methods (``workflow.guards.set_order``), which takes
seconds for a large library. That time does not count toward the limits, in any thread, because
other threads may be waiting for the same classes. Nor do the limits apply while flowactor imports a
module for a run, such as the module of a task. An interrupted import would only start over.
"""

import ctypes
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from threading import Thread, get_ident
from typing import Any, Final, Protocol

import trio
from attrs import define

from flowactor._support.lazy_classes import frozen
from flowactor._support.stack_frames import current_frames, user_line
from flowactor.codec.payloads.converter_registry import is_in_converter
from flowactor.codec.payloads.ordinary_code import is_in_ordinary_code
from flowactor.codec.payloads.value_classes import is_announcing
from flowactor.concurrency.system_clock import cpu_ns_of
from flowactor.identity import RunId
from flowactor.limits import (
    BLOCKED_REPORT_SECONDS,
    CODE_CPU_SECONDS,
    CODE_DISPLACED_SECONDS,
    CODE_LOOPS_MAX,
    CODE_REQUEST_SECONDS,
    CODE_SECONDS,
    CODE_THREADS_RUNNING_MAX,
    NANOSECONDS,
)
from flowactor.observability.events import Observer, WorkflowBlocked
from flowactor.ports import Clock

_LOOKS_AT_REST: Final = 4
"""Looks without any code at work, after which the watch rests."""
_REST_SECONDS: Final = 1.0
"""The first interval between looks at rest. Each further one is twice as long."""
_SOON_LOOKS: Final = 3
"""Quick looks after a thread was displaced, because many runs may block at the same time."""
_RUNNING_SHARE: Final = 0.02
"""A thread that gets less than this share of a CPU counts as waiting. The threshold is low, because
a busy thread may have to share the GIL with many others.
"""
_DISPLACED_NS: Final = round(CODE_DISPLACED_SECONDS * NANOSECONDS * 0.9)
"""A little less than the interval between looks, so that one interval is always enough."""
_PASSED_NS_MAX: Final = NANOSECONDS
"""More time between two looks does not count: the process may have been suspended."""
_REQUEST_NS: Final = round(CODE_REQUEST_SECONDS * NANOSECONDS)
_BLOCKED_NS: Final = round(BLOCKED_REPORT_SECONDS * NANOSECONDS)
_CLEAN_UP_NS: Final = NANOSECONDS // 10
"""CPU time for interrupted code to end. Another exception would hit its clean-up."""


@frozen
class CodeLimits:
    """How long code may run without an ``await``, in seconds, and in seconds of CPU time."""

    seconds: float = CODE_SECONDS
    cpu_seconds: float = CODE_CPU_SECONDS


class Interrupted(SystemExit):
    """Raised in code that was given up. Its thread ends; Python reports no ``SystemExit`` then."""


class WatchedTask(Protocol):
    """The current work of a thread.

    Attributes:
        run_id: the run that the code belongs to, or empty.
        is_closed: nobody needs its outcome any more.
    """

    run_id: str
    is_closed: bool

    @property
    def progress(self) -> int:
        """Counts replayed rows and messages of an actor. The limits apply to each of them."""

    def answers_request(self, item: Any) -> bool:
        """True if a client waits for the outcome."""

    def give_up(self, item: Any, reason: str) -> None:
        """Fail the request, because it has run for too long. Ignore any later answer of its
        thread.
        """

    def postpone(self, item: Any, reason: str) -> Callable[[], None] | None:
        """Stop the request to make room. Return a function that retries it, or None if it has
        failed.
        """


@define(eq=False)
class _Stall:
    """Measurements of a thread for as long as it stays at one request.

    Attributes:
        turn, progress: the counters of the thread and of its task.
        cpu_ns: the CPU time of the thread at the last look.
        seen_ns: how long the thread has been seen at this request.
        spent_ns: the time since the task last made progress.
        used_ns: the CPU time since then, or since the code was given up.
        idle_ns: the time since the thread was last seen to use the CPU.
        is_running: the thread is computing rather than waiting.
        is_reported: the stall has been reported, or an earlier stall at the same line was.
    """

    turn: int
    progress: int
    cpu_ns: int
    seen_ns: int = 0
    spent_ns: int = 0
    used_ns: int = 0
    idle_ns: int = 0
    is_running: bool = False
    is_reported: bool = False

    def look(self, progress: int, cpu_ns: int, passed_ns: int) -> None:
        """Note that time has passed."""
        used_ns = cpu_ns - self.cpu_ns
        self.cpu_ns = cpu_ns
        # Among many busy threads, one may get no turn between two looks.
        has_run = used_ns > passed_ns * _RUNNING_SHARE
        self.idle_ns = 0 if has_run else self.idle_ns + passed_ns
        self.is_running = has_run or (self.is_running and self.idle_ns < _BLOCKED_NS // 2)
        self.seen_ns += passed_ns
        if progress != self.progress:
            self.progress = progress
            self.spent_ns = 0
            self.used_ns = 0
        if not is_announcing():  # no thread is compiling the methods of value classes
            self.spent_ns += passed_ns
            self.used_ns += used_ns


class Watched:
    """A thread as the watch sees it.

    Attributes:
        turn: how often it has begun work.
        work: its task, and the item that it handles. None while it is idle.
        stall: the measurements of the last look. They are stale if their ``turn`` differs.
        given_up: the task whose code was given up, and is interrupted until it ends.
        cpu_clock: measures its CPU time; 0 if there is none.
    """

    thread: Thread
    cpu_clock = 0

    def __init__(self) -> None:
        self.turn = 0
        self.work: tuple[WatchedTask, Any] | None = None
        self.stall: _Stall | None = None
        self.given_up: WatchedTask | None = None

    def begin(self, task: WatchedTask, item: Any) -> None:
        """The thread begins to work."""
        self.turn += 1
        self.work = task, item

    def end(self) -> None:
        """Record that the current work has ended."""
        self.work = None


class CodeWatch:
    """Looks at all threads of a node, in the event loop of the engine.

    Args:
        clock: measures how long they are blocked.
        limits: when code is given up.
        observer: told of blocked code.
        displace: gives the other work of a thread to another one. Returns False if it cannot.
    """

    def __init__(
        self,
        clock: Clock,
        limits: CodeLimits,
        observer: Observer,
        displace: Callable[[Any], bool],
    ) -> None:
        self._clock: Final = clock
        self._seconds_ns: Final = round(limits.seconds * NANOSECONDS)
        self._cpu_ns: Final = round(limits.cpu_seconds * NANOSECONDS)
        self._observer: Final = observer
        self._displace: Final = displace
        self._threads: Final[dict[Watched, None]] = {}  # an ordered set, oldest first
        self._locations: Final[set[str]] = set()  # the source lines that were reported as blocking
        self._stirred: trio.Event | None = None  # wakes ``run`` from its rest
        self._has_work = False  # work was submitted since the last look
        # The tasks that were interrupted to make room, each with the function that retries it.
        self._postponed: Final[deque[tuple[WatchedTask, Callable[[], None]]]] = deque()
        self._looked_ns = 0  # the time of the last look
        self._retried_ns = 0  # when a postponed task was last retried

    def __len__(self) -> int:
        """The number of threads."""
        return len(self._threads)

    def add(self, thread: Watched) -> None:
        """Look at this thread, too."""
        self._threads[thread] = None

    def discard(self, thread: Watched) -> None:
        """Stop watching a thread that is ending."""
        self._threads.pop(thread, None)

    def stir(self) -> None:
        """Note that work was submitted, and end the watchdog's idle sleep."""
        self._has_work = True
        if self._stirred is not None:
            self._stirred.set()
            self._stirred = None

    def close(self) -> None:
        """Interrupt all code that a look has found, as nobody needs it any more."""
        for thread in self._threads:
            if thread.work and thread.stall and thread.stall.turn == thread.turn:
                _interrupt(thread.thread)

    async def run(self) -> None:
        """Sample the threads until cancelled: often while there is work, and ever more rarely
        without.
        """
        looks_at_rest = 0
        rest_seconds = _REST_SECONDS
        while True:
            if looks_at_rest > _LOOKS_AT_REST:
                self._stirred = stirred = trio.Event()
                with trio.move_on_after(rest_seconds):  # a thread may have begun late
                    await stirred.wait()
                rest_seconds *= 2
            await trio.sleep(CODE_DISPLACED_SECONDS)
            quick_looks_left = _SOON_LOOKS if self._look() else 0
            while quick_looks_left:
                await trio.sleep(CODE_DISPLACED_SECONDS / 10)
                quick_looks_left = _SOON_LOOKS if self._look() else quick_looks_left - 1
            is_busy = self._postponed or any(thread.work for thread in self._threads)
            looks_at_rest = 0 if is_busy else looks_at_rest + 1
            if is_busy or self._has_work:
                rest_seconds = _REST_SECONDS
                self._has_work = False

    def _look(self) -> bool:
        """Look at all threads. Return True if one was displaced."""
        now_ns = self._clock.monotonic_ns()
        passed_ns = min(now_ns - self._looked_ns, _PASSED_NS_MAX)
        self._looked_ns = now_ns
        running = 0  # stalled threads that use the CPU
        loops = 0  # running threads that count as blocked, but are allowed to continue
        displaced = False
        for thread in list(self._threads):
            turn = thread.turn
            work = thread.work
            if work is None:
                thread.stall = None
                continue
            task, item = work
            cpu_ns = cpu_ns_of(thread.cpu_clock)
            stall = thread.stall
            if stall is None or stall.turn != turn:
                thread.stall = _Stall(turn, task.progress, cpu_ns)
                continue
            stall.look(task.progress, cpu_ns, passed_ns)
            if stall.spent_ns >= _BLOCKED_NS and thread.given_up is None and _is_importing(thread):
                stall.spent_ns = stall.used_ns = 0
            if stall.is_running and thread.given_up is not task:
                if loops >= CODE_LOOPS_MAX and self._postpone(thread, stall, task, item):
                    displaced = True
                    continue
                if stall.spent_ns >= _BLOCKED_NS:
                    loops += 1
            if stall.is_running:
                running += 1
            # Code that computes gets a moment to finish. Code that waits is displaced at once.
            delays_others = stall.seen_ns >= _DISPLACED_NS or not stall.is_running
            if delays_others and running <= CODE_THREADS_RUNNING_MAX:
                displaced |= self._displace(thread)
            self._judge(thread, stall, task, item)
        if running < CODE_LOOPS_MAX and now_ns - self._retried_ns >= _BLOCKED_NS:
            self._retry_next(now_ns)
        return displaced

    def _postpone(self, thread: Watched, stall: _Stall, task: WatchedTask, item: Any) -> bool:
        """Interrupt the code if it is blocked, or at a line where other code was. Return True if
        so. Without the second rule, each run of a faulty workflow would delay all others.
        """
        location = _location_of(thread)
        if location is None or (stall.spent_ns < _BLOCKED_NS and location not in self._locations):
            return False
        if not self._abandon(thread, stall, task):
            return False
        advice = _advice_for(thread)
        reason = f"{location} did not await anything, while other code kept the node busy. {advice}"
        if (retry := task.postpone(item, reason)) is not None:
            self._postponed.append((task, retry))
        _interrupt(thread.thread)
        return True

    def _retry_next(self, now_ns: int) -> None:
        while self._postponed:
            task, retry = self._postponed.popleft()
            if not task.is_closed:
                self._retried_ns = now_ns
                retry()
                return

    def _abandon(self, thread: Watched, stall: _Stall, task: WatchedTask) -> bool:
        """Prepare to interrupt a thread. Return False if it has just finished this request, because
        the interruption could then hit the code of another run. The thread is displaced first, so
        that it serves no other runs after this check.
        """
        self._displace(thread)
        # ``begin`` writes ``turn`` before ``work``. Reading them in the opposite order ensures that
        # new work is never seen with the old turn.
        if thread.work is None or thread.turn != stall.turn:
            return False
        thread.given_up = task
        stall.used_ns = 0
        return True

    def _judge(self, thread: Watched, stall: _Stall, task: WatchedTask, item: Any) -> None:
        """Report a blocked thread, and end its code after a while."""
        if thread.given_up is task:
            if stall.is_running and stall.used_ns >= _CLEAN_UP_NS:
                _interrupt(thread.thread)  # it has caught the exception, or loops in its clean-up
            return
        spent_ns = stall.spent_ns
        used_ns = stall.used_ns
        if spent_ns < _BLOCKED_NS:
            return
        limit_ns = _REQUEST_NS if task.answers_request(item) else self._seconds_ns
        is_over = spent_ns >= limit_ns or used_ns >= self._cpu_ns or task.is_closed
        if stall.is_reported and not is_over:
            return
        location = _location_of(thread)
        seconds = round(spent_ns / NANOSECONDS, 1)
        if location is None:
            return
        if not stall.is_reported:
            stall.is_reported = True
            if location not in self._locations:
                self._locations.add(location)
                self._observer(WorkflowBlocked(RunId(task.run_id), location, seconds))
        if is_over and self._abandon(thread, stall, task):
            task.give_up(
                item, f"{location} did not await anything for {seconds:g} s. {_advice_for(thread)}"
            )
            _interrupt(thread.thread)


def _location_of(thread: Watched) -> str | None:
    """File and line of the user's code in a thread, or None if the thread has ended."""
    frame = current_frames().get(thread.thread.ident or 0)
    return None if frame is None else user_line(frame)


def _is_importing(thread: Watched) -> bool:
    frame = current_frames().get(thread.thread.ident or 0)
    return frame is not None and is_in_ordinary_code(frame)


def _advice_for(thread: Watched) -> str:
    frame = current_frames().get(thread.thread.ident or 0)
    if frame is not None and is_in_converter(frame):
        return "This is a converter: make it faster, or pass the value as a blob."
    return "Do such work in a step."


def _interrupt(thread: Thread) -> None:
    """Raise ``Interrupted`` in a thread, as soon as it runs Python code."""
    if thread.is_alive():  # otherwise the identifier may belong to another thread
        _raise_in(thread.ident, Interrupted)
        # Until an exception of this kind is raised, all threads check for one at each call. Python
        # 3.11 even checks forever in functions that are profiled. So one is raised here.
        with suppress(_Raised):
            _raise_in(get_ident(), _Raised)
            while True:  # ends as soon as Python delivers ``_Raised``
                pass


class _Raised(BaseException):
    pass


def _raise_in(thread: int | None, error: type[BaseException]) -> None:
    raise_in = ctypes.pythonapi.PyThreadState_SetAsyncExc
    raise_in(ctypes.c_ulong(thread or 0), ctypes.py_object(error))
