"""Starts plain steps at a pace that leaves the GIL to the engine, while any number wait for I/O.

``Pauses`` has the bodies in progress: ``awake`` ones may run, ``asleep`` ones are blocked in their
own code, and ``paused`` ones wait for their turn.

The engine releases the GIL for every system call, and then waits behind each thread that computes.
So a body needs a permit to start. It holds one while it computes, and only for its first
``PERMIT_SECONDS`` of CPU time, so that long steps do not keep short ones from starting. The number
of permits follows from how long the pacer's own thread waits for the GIL. A backlog of short jobs
therefore runs in a few threads, since more would only add switches.

Most steps wait first and compute afterwards. So the number of recent starts is limited too, by a
*window* that grows while the GIL is easy to get, like the slow start of TCP. Bodies that still end
up computing in a crowd are made to take turns (``pauses``).

The pacer's thread runs only while more than ``PERMITS_MIN`` bodies are in progress.

A body that uses hardly any CPU time for several looks is *polling*, and does not count as
computing. A timeout does not run while the pacer holds its body back (``set_waiting``).

If a body loses the GIL while it has a lock, the others queue for that lock, and from then on they
switch at every use of it. Such a *lock convoy* doubles their CPU time. It leaves the GIL easy to
get, so the pacer recognizes it by the rate of context switches, and lets it drain.

A short switch interval protects the engine from threads that the pacer cannot hold back, but it
slows down computing and causes convoys. So a backlog of short bodies runs with Python's own
interval: if the engine falls behind, no more of them start. Such a backlog is *flowing*. Its
outcomes reach the engine in batches, since the CPU is busy anyway.

There is no lock here, because the engine would have to queue for it behind every thread. All shared
state changes through atomic operations, and a race at worst grants one permit too many.

**Rejected alternatives.** A small fixed pool would stall bodies that wait for each other. Thread
priorities have no effect on who gets the GIL, and a longer lease would only delay failover.

**Limits.** Threads that a body or the program starts are not paced.
"""

import math
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import trio

from flowactor._support.fork_safety import after_fork
from flowactor._support.timed_queue import Empty, TimedQueue, sleep
from flowactor.concurrency.gil.bodies import PacedBody
from flowactor.concurrency.gil.on_demand import OnDemandThread
from flowactor.concurrency.gil.pauses import Pauses
from flowactor.concurrency.gil.switch_interval import PYTHON_SWITCH_SECONDS, SWITCH_INTERVAL
from flowactor.concurrency.gil.system import context_switches, monotonic, process_time
from flowactor.concurrency.gil.watch import GIL_WATCH
from flowactor.concurrency.system_clock import cpu_ns_of, thread_cpu_clock
from flowactor.limits import NANOSECONDS, PERMITS_MAX, PERMITS_MIN

_LOOK_SECONDS: Final = 0.003
"""Several switch intervals, so a thread that waits for the GIL uses CPU time between two looks."""
_FLOWING_SECONDS: Final = 0.012
"""The time between two looks while short bodies end quickly, and so pass their permits on."""
_REST_SECONDS: Final = 0.05
"""The time between two looks while no body waits. Each look takes the GIL from the engine."""
_WINDOW_SECONDS: Final = 0.2
"""For how long a start counts towards the window, unless its body ends earlier."""
_WINDOW_MIN: Final = 8
_GIL_WAIT_SECONDS: Final = 0.001
_GIL_WAIT_SECONDS_MAX: Final = 0.006
"""The acceptable waits for the GIL. A request needs the GIL some dozens of times, and must be
answered within a second.
"""
_CONVOY_SWITCHES_PER_SECOND: Final = 8000
"""Threads that merely share the GIL switch less often than this, and a convoy far more often."""
_SATURATED_SHARE: Final = 0.75
"""A process that uses this share of a core has little to gain from more threads."""
_CROWD: Final = 12
"""If more bodies than this compute at once, too many have started together."""
_FLOWING_BODIES_MAX: Final = 3
"""Only this many flowing bodies may have computed for longer than Python's switch interval."""
_FLOWING_WAIT_SECONDS_MAX: Final = 0.04
"""After a longer wait for the GIL, the switch interval stays short for ten times that wait. A node
that waited so long all the time would lose its lease.
"""
_COLLECTING_SECONDS: Final = 0.04
"""For how long the outcome of a body may wait for others, with which it can share a log entry."""
_OWN_SHARE: Final = 0.6
"""Engines and bodies may claim this share of the CPU time from other busy threads. Up to it, the
longer of the two waits above is acceptable.
"""
_LONG_PASS_SECONDS: Final = 0.01
_STUCK_PASS_SECONDS: Final = 0.1
"""No body starts during a long pass of the engine, and all pause once it is stuck. The engine
releases the GIL for every row that it reads, so even two bodies make a pass ten times as long.
Beside busy threads of the program most passes are long, so only a stuck one counts.
"""


class EngineLoop(trio.abc.Instrument):
    """The event loop of a node or a worker, as the pacer sees it. Create it in that loop."""

    def __init__(self) -> None:
        self._cpu_clock: Final = thread_cpu_clock()
        self._cpu_ns = cpu_ns_of(self._cpu_clock)
        self._pass_began = math.inf
        trio.lowlevel.add_instrument(self)
        SWITCH_INTERVAL.request(self)
        PACER.engines[self] = None

    def close(self) -> None:
        """Stop watching the loop."""
        PACER.engines.pop(self, None)
        SWITCH_INTERVAL.release(self)
        trio.lowlevel.remove_instrument(self)

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """See ``trio.abc.Instrument``."""
        self._pass_began = math.inf

    def after_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """See ``trio.abc.Instrument``."""
        self._pass_began = monotonic()

    def measure(self, now: float) -> tuple[float, float]:
        """Return the loop's CPU time since the last call, and how long its pass has taken so far.
        The pass does not count if the loop is blocked, since it may be waiting for a body.
        """
        before = self._cpu_ns
        self._cpu_ns = cpu_ns_of(self._cpu_clock)
        seconds = (self._cpu_ns - before) / NANOSECONDS
        # While the loop waits for I/O, ``_pass_began`` is infinite, so this is never a long pass.
        pass_seconds = now - self._pass_began if seconds else 0
        return seconds, pass_seconds


class _Pacer:
    """Hands out the permits. All nodes and workers of a process share it, as they share the GIL.

    Attributes:
        engines: the event loops that go before all bodies.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all bodies, since a forked child has none of their threads."""
        self.engines: dict[EngineLoop, None] = {}
        self._thread = OnDemandThread(
            "flowactor pacer",
            lambda: self._is_flowing or self._has_work(),
            self._look,
            self._release,
        )
        # An item in this queue wakes the pacer's thread before ``_REST_SECONDS`` have passed.
        self._alarm: TimedQueue[None] = TimedQueue()
        self._pauses = Pauses(self._on_pause)
        # The bodies that wait to start, oldest first.
        self._queue = deque[PacedBody]()
        # The bodies that hold a permit. New bodies wait once there are ``_limit`` of them.
        self._holders: dict[PacedBody, None] = {}
        # The holders that wait for the engine before they begin, and let others use their permits.
        self._lenders: dict[PacedBody, None] = {}
        # The start times of recent bodies. New bodies wait once there are ``_window`` of them.
        self._recent: dict[PacedBody, float] = {}
        self._limit = self._window = PERMITS_MAX
        # An engine is in a long pass, so no body may start.
        self._is_engine_behind = False
        self._is_flowing = False
        self._may_flow_at = 0.0
        # For each outcome that is being collected: when its body ended, and what delivers it.
        self._outcomes = deque[tuple[float, Callable[[], None]]]()
        # A single look can miss a convoy, so it is assumed to last until this time.
        self._convoy_until = 0.0
        # Bodies wait to start, but none has ended for ``_WINDOW_SECONDS``.
        self._has_stalled = False
        # The last times at which no body waited, a body ended, and a permit's holder ended.
        self._caught_up_at = self._ended_at = self._passed_on_at = 0.0
        # The CPU clocks of the threads that assist the engines, and the sum of their last readings.
        self._assistants: set[int] = set()
        self._assistants_ns = 0
        # The recent CPU time of engines and bodies, and of the whole process.
        self._own_seconds = self._all_seconds = 0.0
        self._measured_at = monotonic()

    @contextmanager
    def assisting(self) -> Iterator[None]:
        """Count the CPU time of the calling thread as an engine's, and not as the program's."""
        clock = thread_cpu_clock()
        self._assistants.add(clock)
        try:
            yield
        finally:
            self._assistants.discard(clock)

    def backlog(self) -> tuple[int, float]:
        """Return how many bodies wait for CPU time, and for how long some have been waiting."""
        count = len(self._queue) + len(self._pauses.paused)
        return count, monotonic() - self._caught_up_at if count else 0.0

    def is_busy(self, body: PacedBody) -> bool:
        """False while the body is known not to compute."""
        return not self._thread.is_running() or (body.is_computing and body in self._pauses.awake)

    def start(self, body: PacedBody) -> None:
        """Launch the body's thread once it has a permit."""
        if not (self._queue or self._holders or self._thread.is_running()):
            # The pacer was idle, so the limits of the previous burst no longer apply.
            self._limit, self._window = PERMITS_MAX, max(self._window, PERMITS_MAX)
        is_launched = not self._queue and self._has_room() and self._launch(body)
        if not is_launched:
            body.set_waiting(True)
            self._queue.append(body)
            self._call()
        elif not self._thread.is_running() and self._has_work():
            self._call()

    @contextmanager
    def lending(self, body: PacedBody) -> Iterator[None]:
        """Let another body start while this one waits for the engine, before it has begun. Bodies
        that wait for a commit can then share it, even if there are only a few permits.
        """
        self._lenders[body] = None
        try:
            self._hand_out()
            yield
        finally:
            self._lenders.pop(body, None)

    def _on_pause(self, body: PacedBody) -> None:
        """Count a paused body as a holder while it needs a permit. Bodies that have begun go before
        new ones, because they may hold connections.
        """
        if body.needs_permit:
            self._holders[body] = None
        self._call()

    def _call(self) -> None:
        """Make the pacer's thread look soon."""
        if not self._thread.is_running():
            self._caught_up_at = self._measured_at = monotonic()
        if self._alarm.empty():
            self._alarm.put(None)
        self._thread.start()

    def end(self, body: PacedBody) -> None:
        """Pass on the permit of a body that has ended, or was never begun."""
        body.has_ended, self._ended_at = True, monotonic()
        # The values are all None, so None means that the body held a permit.
        if self._holders.pop(body, False) is None:
            self._passed_on_at = self._ended_at
        self._forget_start(body)
        self._pauses.remove(body)
        if self._thread.is_running():
            # ``measure`` returns the body's CPU time since the previous call.
            self._own_seconds += body.measure()
        self._hand_out()

    def deliver_soon(self, deliver: Callable[[], None]) -> None:
        """Call ``deliver``, which wakes an engine for the outcome of a body that has ended."""
        self._outcomes.append((monotonic(), deliver))
        self._deliver_if_due()

    def _deliver_if_due(self) -> None:
        """Deliver all outcomes, unless more are about to follow. Any thread may call this."""
        with suppress(IndexError):  # there are none, or another thread was faster
            ended_at, _ = self._outcomes[0]
            if self._is_flowing and self._holders and monotonic() - ended_at < _COLLECTING_SECONDS:
                return
            while self._outcomes:
                _, deliver = self._outcomes.popleft()
                deliver()

    def _forget_start(self, body: PacedBody) -> None:
        """Take a body out of the window, and widen a well-used window if the permits suffice."""
        is_well_used = len(self._recent) >= self._window // 2
        if self._recent.pop(body, None) and is_well_used and len(self._holders) <= self._limit:
            self._window += 1

    def _has_room(self) -> bool:
        """True if another body may start now.

        After a stall, a few bodies may start beyond the limits. The holders of the permits may be
        polling for something that only a queued body will do.
        """
        is_stalled = len(self._recent) < PERMITS_MIN and self._has_stalled
        is_stalled = is_stalled and monotonic() > self._convoy_until
        # The lenders continue together, so they count towards the most permits that there can be.
        limit = min(self._limit + len(self._lenders), PERMITS_MAX)
        is_full = len(self._holders) >= limit or len(self._recent) >= self._window
        return (is_stalled or not is_full) and not self._is_engine_behind

    def _has_work(self) -> bool:
        in_progress = len(self._pauses.awake) + len(self._pauses.asleep)
        return in_progress > PERMITS_MIN or bool(self._queue or self._pauses.paused)

    def _launch(self, body: PacedBody) -> bool:
        """Give the body a permit, and start its thread.

        If the system has no more threads, return False so that the body waits for another body to
        end. If there is no other body, refuse it and return True.
        """
        self._holders[body] = self._pauses.awake[body] = None
        self._recent[body] = monotonic()
        body.set_waiting(False)
        try:
            body.launch(body)
        except RuntimeError as error:
            for bodies in (self._holders, self._recent, self._pauses.awake):
                bodies.pop(body, None)
            if self._pauses.awake or self._pauses.asleep or self._pauses.paused:
                return False
            body.refuse(error)
        return True

    def _hand_out(self) -> None:
        """Launch queued bodies in order while there is room. Any thread may call this."""
        while self._queue and self._has_room():
            try:
                body = self._queue.popleft()
            except IndexError:  # another thread was faster
                return
            is_launched = False
            try:
                is_launched = self._launch(body)
            finally:
                if not is_launched:
                    self._queue.appendleft(body)
            if not is_launched:
                body.set_waiting(True)
                return

    def _release(self) -> None:
        """Free all permits and resume all bodies when the pacer's thread fails or cannot start.
        Without that thread, nobody would notice that a holder is blocked.
        """
        self._pauses.release()
        self._set_flowing(is_flowing=False)
        self._holders.clear()
        self._recent.clear()
        self._limit = PERMITS_MAX
        self._is_engine_behind = False
        self._hand_out()

    # -- in the pacer's thread --------------------------------------------------------------------

    def _look(self) -> None:
        """Sleep briefly, measure, adjust the limits, and start the bodies that fit.

        This thread needs the GIL to wake up. So the time by which it oversleeps, ``gil_wait``,
        estimates how long the engine waits for the GIL.
        """
        began = monotonic()
        cpu_time = process_time()
        switches_before = context_switches()
        waiting_bodies, _ = self.backlog()
        if not waiting_bodies:
            if not self._is_flowing:
                with suppress(Empty):
                    self._alarm.get(timeout=_REST_SECONDS)
            self._caught_up_at = monotonic()
        # Bodies hurry, taking very short turns, while a paused one may hold a lock that another
        # thread needs. Turns change only at a look.
        pause = _LOOK_SECONDS / 3 if self._pauses.is_hurrying else _LOOK_SECONDS
        has_just_passed_on = began - self._passed_on_at < _FLOWING_SECONDS
        is_steady = has_just_passed_on or began < self._convoy_until
        if self._is_flowing or (is_steady and not self._pauses.paused):
            pause = _FLOWING_SECONDS
        due = monotonic() + pause
        sleep(pause)
        now = monotonic()
        engines = [engine.measure(now) for engine in list(self.engines)]
        self._own_seconds += sum(cpu_seconds for cpu_seconds, _ in engines)
        process_seconds = process_time() - cpu_time
        self._all_seconds += process_seconds
        self._own_seconds += min(self._measure_assistants(), process_seconds)
        gil_wait = now - due
        self._measure_bodies(gil_wait)
        is_mostly_own = self._own_seconds > _OWN_SHARE * self._all_seconds
        self._own_seconds *= 0.9  # so that older looks count less
        self._all_seconds *= 0.9
        bearable = _GIL_WAIT_SECONDS if is_mostly_own else _GIL_WAIT_SECONDS_MAX
        switches = context_switches() - switches_before
        is_saturated = is_mostly_own and process_seconds > _SATURATED_SHARE * (now - began)
        if is_saturated and switches > _CONVOY_SWITCHES_PER_SECOND * (now - began):
            self._convoy_until = now + _REST_SECONDS
        is_convoy = now < self._convoy_until
        self._update_holders(now, is_convoy=is_convoy)
        is_bearable = gil_wait < bearable and not is_convoy
        self._update_limits(now, is_bearable=is_bearable)
        pass_seconds = max((duration for _, duration in engines), default=0)
        is_stuck = pass_seconds > _STUCK_PASS_SECONDS
        is_long = is_stuck or (is_mostly_own and pass_seconds > _LONG_PASS_SECONDS)
        self._is_engine_behind = is_long and self._has_work()
        self._pauses.balance(now - began, gil_wait, is_engine_stuck=is_stuck)
        if gil_wait > _FLOWING_WAIT_SECONDS_MAX and self._is_flowing:
            self._may_flow_at = now + 10 * min(gil_wait, _WINDOW_SECONDS)
        # To start more bodies quickly, the pacer needs frequent looks, and so the short interval.
        has_enough = is_saturated and not (is_bearable and self._queue)
        self._set_flowing(is_flowing=has_enough and self._may_flow(now))
        self._hand_out()

    def _may_flow(self, now: float) -> bool:
        """True if bodies keep ending within their permits, and only a few new ones are running."""
        running = [body for body in list(self._pauses.awake) if not body.is_blocked]
        long_turns = sum(body.cpu_seconds > PYTHON_SWITCH_SECONDS for body in running)
        return (
            now >= self._may_flow_at
            and long_turns <= _FLOWING_BODIES_MAX
            and now - self._passed_on_at < _WINDOW_SECONDS
            and not self._pauses.paused
            and len(running) <= _CROWD
            and all(body.needs_permit for body in running)
        )

    def _set_flowing(self, *, is_flowing: bool) -> None:
        """Choose the switch interval. The pacer's thread does not end while bodies are flowing."""
        self._is_flowing = is_flowing
        if is_flowing:
            SWITCH_INTERVAL.request(self, PYTHON_SWITCH_SECONDS)
        else:
            SWITCH_INTERVAL.release(self)
        self._deliver_if_due()

    def _measure_assistants(self) -> float:
        """Return their CPU time since the last call."""
        before = self._assistants_ns
        self._assistants_ns = sum(map(cpu_ns_of, list(self._assistants)))
        return max(0, self._assistants_ns - before) / NANOSECONDS

    def _measure_bodies(self, wait: float) -> None:
        """Measure the CPU time of the awake bodies. If they had to compete for the GIL, extend
        their timeouts by the time that they lost. ``wait`` is the pacer's own wait for the GIL.
        """
        cpu_by_body = {body: x for body in list(self._pauses.awake) if (x := body.measure())}
        now = monotonic()
        seconds = now - self._measured_at
        self._measured_at = now
        self._own_seconds += sum(cpu_by_body.values())
        if cpu_by_body:
            # Start the watchdog that looks for long calls which hold the GIL.
            GIL_WATCH.stir()
        cpu_by_body = {body: cpu for body, cpu in cpu_by_body.items() if body.is_computing}
        if len(cpu_by_body) > 1 and wait > _GIL_WAIT_SECONDS:
            total = sum(cpu_by_body.values())
            # The bodies wanted ``seconds`` each, but had to share that time.
            lost = max(0, len(cpu_by_body) * seconds - max(seconds, total))
            for body, cpu in cpu_by_body.items():
                body.note_wait(lost * cpu / total)

    def _update_holders(self, now: float, *, is_convoy: bool) -> None:
        """Find out which bodies have permits now."""
        for body in list(self._pauses.awake):
            # In a convoy, each body gets so little CPU time that it seems to be waiting.
            is_active = body.is_computing or (is_convoy and now - body.ran_at < _FLOWING_SECONDS)
            if is_active and body.needs_permit:
                self._holders[body] = None
            else:
                self._holders.pop(body, None)
            # Checked last, because ``end`` may have run in another thread meanwhile.
            if body.has_ended:
                self._holders.pop(body, None)
                self._pauses.remove(body)
        self._has_stalled = bool(self._queue) and now - self._ended_at > _WINDOW_SECONDS
        if self._has_stalled:
            for body in self._pauses.idle():  # enough bodies that poll look as if they computed
                self._holders.pop(body, None)

    def _update_limits(self, now: float, *, is_bearable: bool) -> None:
        """If the competition for the GIL ``is_bearable`` and bodies are waiting, raise the number
        of permits by about a quarter. If it is not, lower that number.
        """
        for body, began in list(self._recent.items()):
            if now - began > _WINDOW_SECONDS:
                self._forget_start(body)
        if is_bearable and self._queue:
            self._limit = min(self._limit + 1 + self._limit // 4, PERMITS_MAX)
        elif not is_bearable:
            self._limit = max(PERMITS_MIN, min(self._limit, len(self._holders)) * 3 // 4)
            if len(self._holders) - len(self._lenders) > _CROWD:
                self._window = max(_WINDOW_MIN, self._window // 2)


PACER: Final = _Pacer()
after_fork(PACER.reset)
