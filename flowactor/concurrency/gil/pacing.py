"""Lets only a few step threads compete for the GIL, while any number of them wait for I/O.

The engine releases the GIL for every system call, and then waits behind each thread that computes.
Those threads also wake up once per switch interval to ask for the GIL, which a node shortens to
0.5 ms (``storage.workers``). With a few hundred of them, the process does little else.

So a body needs a *permit* to run. It keeps the permit until it ends, until it is seen to use no CPU
time, or until its time slice is over and others need one. A body that has lost its permit gets a
line hook, in which it waits for the next permit before it executes more Python code. A body that
waits for I/O or for other bodies therefore holds no permit, and hundreds of bodies that wake up
together continue a few at a time.

The engine goes first: during a long pass of its event loop, all bodies pause.

The number of permits follows from how long the pacer's own thread waits for the GIL
(``next_limit``). That thread runs only while more than ``PERMITS_MIN`` bodies have or want a
permit, so a node with few plain steps pays nothing.

There is no lock here, because the engine would have to queue for it behind every thread. All shared
state changes through atomic operations, and a race at worst grants one permit too many.

**Rejected alternatives.** A small fixed pool would stall bodies that wait for each other. Pacing
only the starts does not help when bodies wake up together. Thread priorities have no effect on who
gets the GIL, and a longer lease would only delay failover.

**Limits.** Threads that a body or the program starts are not paced. On Python 3.11, neither is a
thread that runs under a debugger or a coverage tool, once it has started.
"""

import enum
import math
import os
import sys
from _queue import SimpleQueue  # gevent replaces the class in ``queue``
from collections import deque
from collections.abc import Callable
from threading import Lock, Thread, get_ident
from types import FrameType
from typing import Final, NamedTuple

import trio

from flowactor._support.fork_safety import after_fork
from flowactor._support.stack_frames import current_frames
from flowactor.concurrency.gil.system import monotonic, process_time, sleep
from flowactor.concurrency.gil.watch import GIL_WATCH, Enrolled
from flowactor.concurrency.system_clock import cpu_ns_of, thread_cpu_clock
from flowactor.limits import NANOSECONDS, PERMITS_MAX, PERMITS_MIN

_LOOK_SECONDS: Final = 0.003
"""Several switch intervals, so a thread that waits for the GIL uses CPU time between two looks."""
_RARE_LOOK_SECONDS: Final = 0.025
"""While every body has a permit. Each look takes the GIL away from the engine for a moment."""
_IDLE_LOOKS_MAX: Final = 30
_SLICE_CPU_NS: Final = NANOSECONDS // 20
_SLICE_SECONDS: Final = 0.5
"""While others need a permit, a body keeps its own for this much CPU time, or this long. Most
bodies end within one slice.
"""
_OVERDUE_SECONDS: Final = 0.1
"""A queue that has not been served for this long goes first, so that no queue starves."""
_GIL_WAIT_SECONDS: Final = 0.001
_GIL_WAIT_SECONDS_MAX: Final = 0.015
"""A request needs the GIL some dozens of times, and must be answered within a second."""
_STEPS_SHARE: Final = 0.65
"""Bodies may claim this share of the CPU time from other busy threads of the program. Up to it, the
longer of the two waits above is acceptable.
"""
_LONG_PASS_SECONDS: Final = 0.01
"""From then on, all bodies pause until the engine has finished its pass. It releases the GIL for
every row that it reads, so even two computing bodies make such a pass ten times as long.
"""
_IDLE_SHARE: Final = 0.5
"""While the process uses less of a core, the number of permits doubles at each look."""
_PERMITS_AT_REST: Final = 8
_STAMPEDE_SLEEPERS: Final = 100
_STAMPEDE_WAKEUPS: Final = 6
_STAMPEDE_SWITCH_SECONDS: Final = 0.02
"""If many bodies sleep and several have woken up since the last look, the switch interval is this
long until the next look. Each body needs the GIL once to reach its hook. A thousand of them do that
in 0.1 s if they sleep until it is their turn, and in 1 s if they keep waking up to ask.
"""
_BLOCKED_SHARE: Final = 0.05
"""While the GIL is easy to get, a body that uses less of a core than this counts as blocked."""
_FREE_LINES: Final = 30
_CALM_SECONDS: Final = 0.01
"""For this long after a look at which the GIL was easy to get, a body that wakes up may run a few
lines without a permit. That is enough for a loop that polls, or that reads from a stream.
"""
_NEW_EVERY: Final = 8
"""One in this many permits goes to a new body, because the others may be waiting for it."""
_ENGINE_PACKAGES: Final = frozenset({"flowactor", "trio"})
_LOCKING_MODULES: Final = frozenset(
    {"asyncio", "concurrent", "importlib", "logging", "queue", "threading"}
)


class Look(NamedTuple):
    """What the pacer has seen since its last look.

    Attributes:
        gil_wait_seconds: how long it had to wait for the GIL.
        cpu_share: the CPU time of the process, as a share of the time that has passed.
        steps_share: the bodies' recent share of the CPU time that the engine has not used.
        held, wanted: how many bodies have a permit, and how many have or need one.
    """

    gil_wait_seconds: float
    cpu_share: float
    steps_share: float
    held: int
    wanted: int
    has_many_sleepers: bool = False


def next_limit(limit: int, look: Look) -> int:
    """Return the number of permits after a look. While many bodies sleep, it never stays far above
    the demand, because all that get a permit when they wake may begin to compute at once.
    """
    bearable = _GIL_WAIT_SECONDS if look.steps_share > _STEPS_SHARE else _GIL_WAIT_SECONDS_MAX
    if look.gil_wait_seconds > bearable:
        return max(PERMITS_MIN, min(limit, look.held) * 3 // 4)
    raised = 2 * limit if look.cpu_share < _IDLE_SHARE else limit + 1
    useful = max(_PERMITS_AT_REST, 2 * look.wanted) if look.has_many_sleepers else PERMITS_MAX
    return min(raised, useful, PERMITS_MAX)


class _Reason(enum.Enum):
    """Why a body has lost its permit."""

    BLOCKED = enum.auto()
    INTERRUPTED = enum.auto()  # its time slice was over
    YIELDED = enum.auto()  # the engine needed the GIL


class PacedBody:
    """A body that runs in a thread of its own. That thread calls ``enter`` and then ``leave``.

    Args:
        launch: starts the thread, or raises ``RuntimeError`` if the system has no more threads.
        refuse: called with that error if no other body could free a thread.
        set_waiting: called with True when the body begins to wait for a permit, and with False when
            it has one.

    All three may be called in any thread.
    """

    def __init__(
        self,
        launch: Callable[["PacedBody"], None],
        refuse: Callable[[RuntimeError], None],
        set_waiting: Callable[[bool], None],
    ) -> None:
        self.launch: Final = launch
        self.refuse: Final = refuse
        self.set_waiting: Final = set_waiting
        self.thread: Enrolled | None = None
        self.resumed: SimpleQueue[None] | None = None
        self.running_since: float | None = None
        """None from the grant of a permit until the thread has noticed it."""
        self.lost_permit = _Reason.BLOCKED
        self.has_ended = False
        self._cpu_clock = self._cpu_ns = self._slice_cpu_ns = self._lines = 0
        self._line_at, self._pid = 0.0, os.getpid()

    def enter(self, thread: Enrolled) -> None:
        """The body begins in this thread."""
        self.thread, self._cpu_clock = thread, thread_cpu_clock()
        self._begin_slice()

    def _begin_slice(self) -> None:
        self.used_ns()
        if self.lost_permit is not _Reason.YIELDED:
            self._slice_cpu_ns = self._cpu_ns
        self.running_since = monotonic()

    def is_slice_over(self, now: float) -> bool:
        """True if the body has had its permit for long enough."""
        since = self.running_since or now
        return self._cpu_ns - self._slice_cpu_ns > _SLICE_CPU_NS or now - since > _SLICE_SECONDS

    def is_busy(self) -> bool:
        """False while the body is known to be blocked. For ``Enrolled``."""
        is_asleep = self.thread and self.thread.gate and self.lost_permit is _Reason.BLOCKED
        return self.running_since is not None and not is_asleep

    def leave(self) -> None:
        """The body has ended, or was never begun."""
        PACER.end(self)

    def used_ns(self) -> int:
        """Return the CPU time that the thread has used since the last call."""
        before, self._cpu_ns = self._cpu_ns, cpu_ns_of(self._cpu_clock)
        return max(0, self._cpu_ns - before)

    def wait_for_permit(self, frame: FrameType) -> None:
        """The line hook of a body without a permit."""
        now, before = monotonic(), self._line_at
        self._line_at, self._lines = now, self._lines + 1 if now - before < _GIL_WAIT_SECONDS else 0
        is_free = self._lines < _FREE_LINES and now < PACER.calm_until
        if self.thread is None or (is_free and self.lost_permit is _Reason.BLOCKED):
            return
        if self.has_ended or self._pid != os.getpid():  # a fork's first handlers run before ours
            self.thread.remove_gate()
        elif _may_pause(frame):
            self._resume(self.thread, may_wait=True)
        elif self._lines >= _FREE_LINES and PACER.has_spare_permit():
            self._resume(self.thread, may_wait=False)

    def _resume(self, thread: Enrolled, *, may_wait: bool) -> None:
        thread.remove_gate()
        PACER.resume(self, may_wait=may_wait)
        self._begin_slice()
        GIL_WATCH.stir()


def _may_pause(innermost: FrameType) -> bool:
    """False if the thread may hold a lock that the engine needs. The standard library and generated
    code are judged by their caller.
    """
    frame: FrameType | None = innermost
    while frame is not None:
        name: str = frame.f_globals.get("__name__") or ""
        package = name.partition(".")[0]
        if package in _LOCKING_MODULES:
            return False
        if package not in sys.stdlib_module_names and not package.startswith("namedtuple_"):
            return package not in _ENGINE_PACKAGES or name.startswith("flowactor.codec.")
        frame = frame.f_back
    return False


def _next_pausable(innermost: FrameType) -> FrameType:
    """Return the innermost frame of a stack in which its thread may pause."""
    frame = innermost
    while not _may_pause(frame) and frame.f_back is not None:
        frame = frame.f_back
    return frame if _may_pause(frame) else innermost


class EngineLoop(trio.abc.Instrument):
    """The event loop of a node or a worker, as the pacer sees it. Create it in that loop."""

    def __init__(self) -> None:
        self._cpu_clock: Final = thread_cpu_clock()
        self._cpu_ns = 0
        self._pass_began = math.inf
        trio.lowlevel.add_instrument(self)
        PACER.engines[self] = None

    def close(self) -> None:
        """Stop watching the loop."""
        PACER.engines.pop(self, None)
        trio.lowlevel.remove_instrument(self)

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """See ``trio.abc.Instrument``."""
        self._pass_began = math.inf

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """See ``trio.abc.Instrument``."""
        self._pass_began = monotonic()

    def is_in_long_pass(self, now: float) -> bool:
        """True if the loop has not looked at its sockets for a while."""
        return now - self._pass_began > _LONG_PASS_SECONDS

    def used_seconds(self) -> float:
        """Return the CPU time that the loop has used since the last call."""
        before, self._cpu_ns = self._cpu_ns, cpu_ns_of(self._cpu_clock)
        return (self._cpu_ns - before) / NANOSECONDS


class _RecentShare:
    """The ratio of two sums in which older terms fade."""

    value = 1.0
    _part = _whole = 0.0

    def add(self, part: float, whole: float) -> None:
        self._part = 0.9 * self._part + min(part, max(0, whole))
        self._whole = 0.9 * self._whole + max(0, whole)
        self.value = self._part / self._whole if self._whole else 1.0


class _Queue(deque[PacedBody]):
    """Bodies that wait for a permit. ``served_at`` is when one last left, or the first came."""

    served_at = 0.0


class _Pacer:
    """Hands out the permits. All nodes and workers of a process share it, as they share the GIL.

    Attributes:
        limit: the current number of permits.
        calm_until: see ``_CALM_SECONDS``.
        engines: the event loops that go before all bodies.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all bodies, since a forked child has none of their threads."""
        self.limit = PERMITS_MAX
        self.engines: dict[EngineLoop, None] = {}
        self._is_yielding = False
        self._share = _RecentShare()
        self._holders: dict[PacedBody, None] = {}
        self._hooked: dict[PacedBody, None] = {}
        # Bodies that have begun go first, because they may hold connections and locks.
        self._queues = self._woken, self._interrupted, self._new = _Queue(), _Queue(), _Queue()
        self._used_ns = self._wakeups = self._grants = 0
        self.calm_until = self._checked_hooks_at = self._caught_up_at = 0.0
        self._usual_switch_seconds = 0.0
        self._running = Lock()

    def backlog(self) -> tuple[int, float]:
        """Return how many bodies wait for a permit, and for how long some have been waiting."""
        count = sum(map(len, self._queues))
        return count, monotonic() - self._caught_up_at if count else 0.0

    def start(self, body: PacedBody) -> None:
        """Launch the body's thread once it has a permit."""
        self._ask(body, self._new)

    def has_spare_permit(self) -> bool:
        """True if a body would get a permit without waiting."""
        return not any(self._queues) and self._has_room()

    def resume(self, body: PacedBody, *, may_wait: bool) -> None:
        """Block the body's thread until it has a permit again, or else grant one at once."""
        self._hooked.pop(body, None)
        body.running_since, body.resumed = None, SimpleQueue()
        if not may_wait:
            self._grant(body)
            self._stir()
            return
        self._wakeups += 1
        is_stampede = self._wakeups >= _STAMPEDE_WAKEUPS and len(self._hooked) >= _STAMPEDE_SLEEPERS
        usual = sys.getswitchinterval()
        if is_stampede and self._running.locked() and usual < _STAMPEDE_SWITCH_SECONDS / 2:
            self._usual_switch_seconds = usual
            sys.setswitchinterval(_STAMPEDE_SWITCH_SECONDS)
        is_interrupted = body.lost_permit is _Reason.INTERRUPTED
        self._ask(body, self._interrupted if is_interrupted else self._woken)
        body.resumed.get()

    def end(self, body: PacedBody) -> None:
        """Pass on the permit of a body that has ended."""
        body.has_ended = True
        self._holders.pop(body, None)
        self._hooked.pop(body, None)
        if body.thread is not None and body.thread.gate is not None:
            body.thread.remove_gate()
        if self._running.locked():
            self._used_ns += body.used_ns()
            self._hand_out()

    def _ask(self, body: PacedBody, queue: _Queue) -> None:
        if not (self.has_spare_permit() and self._grant(body)):
            body.set_waiting(True)
            if not any(self._queues):
                self._caught_up_at = monotonic()
            if not queue:
                queue.served_at = monotonic()
            (queue.appendleft if body.lost_permit is _Reason.YIELDED else queue.append)(body)
        self._stir()

    def _grant(self, body: PacedBody) -> bool:
        """Return False if the body must wait until another one has freed a thread."""
        self._holders[body] = None
        body.set_waiting(False)
        if body.resumed is not None:
            body.resumed.put(None)
            return True
        try:
            body.launch(body)
        except RuntimeError as error:
            del self._holders[body]
            if self._hooked or self._holders or self._woken or self._interrupted:
                return False
            body.refuse(error)
        return True

    def _hand_out(self) -> None:
        while self._has_room() and (queues := list(filter(None, self._queues))):
            now = monotonic()
            queue = min(queues, key=lambda each: min(each.served_at, now - _OVERDUE_SECONDS))
            self._grants += 1
            if self._new and not self._grants % _NEW_EVERY:
                queue = self._new
            try:
                body = queue.popleft()
            except IndexError:  # another thread was faster
                continue
            queue.served_at = now
            if not self._grant(body):
                body.set_waiting(True)
                queue.appendleft(body)
                return

    def _has_room(self) -> bool:
        return len(self._holders) < self.limit and not self._is_yielding

    def _has_work(self) -> bool:
        return len(self._holders) > PERMITS_MIN or any(self._queues) or self._is_yielding

    def _stir(self) -> None:
        if not self._running.locked() and self._has_work() and self._running.acquire(False):
            self._wakeups = 0
            try:
                Thread(target=self._run, name="flowactor pacer", daemon=True).start()
            except RuntimeError:  # the system has no more threads, so a body's thread takes over
                self._running.release()
                self._release_all()

    def _release_all(self) -> None:
        """Without the pacer's thread, nobody would notice that the holders only wait."""
        self._holders.clear()
        self._hand_out()

    # -- in the pacer's thread --------------------------------------------------------------------

    def _run(self) -> None:
        while True:
            idle_looks = 0
            while idle_looks < _IDLE_LOOKS_MAX:
                idle_looks = 0 if self._has_work() else idle_looks + 1
                self._sleep_and_look()
            self._running.release()
            if not self._has_work() or not self._running.acquire(blocking=False):
                return

    def _sleep_and_look(self) -> None:
        cpu_time, began = process_time(), monotonic()
        seconds = _LOOK_SECONDS if self._hooked or any(self._queues) else _RARE_LOOK_SECONDS
        sleep(seconds)
        now, cpu_seconds = monotonic(), process_time() - cpu_time
        held, wait = len(self._holders), now - began - seconds
        is_calm = wait <= _GIL_WAIT_SECONDS
        idle, due = self._look_at_holders(now, _LOOK_SECONDS * _BLOCKED_SHARE if is_calm else 0)
        wanted = held - len(idle) + sum(map(len, self._queues))
        engines = [(each.used_seconds(), each.is_in_long_pass(now)) for each in list(self.engines)]
        if not self._is_yielding:
            self._share.add(self._used_ns / NANOSECONDS, cpu_seconds - sum(x for x, _ in engines))
            cpu_share, has_many = (
                cpu_seconds / (now - began),
                len(self._hooked) >= _STAMPEDE_SLEEPERS,
            )
            look = Look(wait, cpu_share, self._share.value, held, wanted, has_many)
            self.limit = next_limit(self.limit, look)
        # An engine that uses no CPU time may be waiting for a body.
        is_behind = any(used and is_long for used, is_long in engines)
        self._is_yielding = is_behind and wanted > 0 and self._share.value > _STEPS_SHARE
        if is_calm or self._is_yielding:
            self.calm_until = 0.0 if self._is_yielding else now + _CALM_SECONDS
        if self._has_work():
            self._take_permits(idle, _Reason.BLOCKED)
            self._take_permits(due[: max(0, wanted - self.limit)], _Reason.INTERRUPTED)
        if self._is_yielding:
            self._take_permits([x for x in list(self._holders) if x.running_since], _Reason.YIELDED)
        if wait > _GIL_WAIT_SECONDS_MAX and now - self._checked_hooks_at > _OVERDUE_SECONDS:
            self._checked_hooks_at = now
            self._hook([body for body in list(self._hooked) if body.used_ns()], is_running=True)
        self._hand_out()
        self._used_ns = self._wakeups = 0
        if self._usual_switch_seconds:
            seconds, self._usual_switch_seconds = self._usual_switch_seconds, 0.0
            sys.setswitchinterval(min(seconds, sys.getswitchinterval()))

    def _look_at_holders(
        self, now: float, idle_seconds: float
    ) -> tuple[list[PacedBody], list[PacedBody]]:
        """Return the holders that have used no more CPU time than ``idle_seconds``, and those whose
        time slice is over.
        """
        idle, due = list[PacedBody](), list[PacedBody]()
        for body in list(self._holders):
            if (since := body.running_since) is not None:
                used_ns = body.used_ns()
                self._used_ns += used_ns
                if used_ns <= idle_seconds * NANOSECONDS and since < now - _LOOK_SECONDS:
                    idle.append(body)
                elif body.is_slice_over(now):
                    due.append(body)
        return idle, due

    def _take_permits(self, bodies: list[PacedBody], reason: _Reason) -> None:
        for body in bodies:
            self._holders.pop(body, None)
            self._hooked[body], body.lost_permit = None, reason
            if body.has_ended:
                self._hooked.pop(body, None)
        self._hook(bodies, is_running=reason is not _Reason.BLOCKED)

    def _hook(self, bodies: list[PacedBody], *, is_running: bool) -> None:
        """From Python 3.12 on, a hook is tied to one function, and an exception can carry a thread
        past it. So a body that runs without a permit is hooked again.
        """
        if not bodies or GIL_WATCH.is_off:
            return
        frames = current_frames()
        del frames[get_ident()]  # the dict would be a cycle that keeps the locals of all threads
        for body in bodies:
            thread = body.thread
            if thread and body in self._hooked and (frame := frames.get(thread.hook.thread)):
                thread.add_gate(body.wait_for_permit, _next_pausable(frame), is_running=is_running)


PACER: Final = _Pacer()
after_fork(PACER.reset)
