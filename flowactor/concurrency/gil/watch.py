"""Pauses code that holds the GIL in one long call after another.

A call in C, such as ``json.loads`` of a large string, cannot be interrupted. The engine releases
the GIL for each system call, and would have to wait for one such call each time, about a hundred
times for a run of one step. So a thread that has held the GIL for long is made to pause.

A watchdog thread notices that it wakes up late. It then traces the lines of the threads that run
users' code. Each line, and each of its own wake-ups, records a *sample*. If two samples are far
apart, the thread of the first one has held the GIL in between. That is called a *stall*.

A process that gets no CPU time has such gaps too, and nobody is blamed for them (``starvation``).

At its next function call or loop iteration, that thread pauses for half the length of the stall, up
to 250 ms. A thread without stalls never pauses. The program's other threads are not watched, so a
step can be blamed for their stalls. With stalls of 100 ms, other runs wait 0.3 to 1.2 s until the
thread is found, and up to 2 s if many such steps start at once. Debugger and coverage hooks stay in
place, but on Python 3.11 a thread that has such a hook does not pause.

**Rejected alternatives.** Pausing or tracing all user code would slow down innocent steps. Giving
up leadership would not help the node's own runs, and many steps cannot move to a process because
they share objects with their program.

**Costs.** Such code takes at least 1.5 times as long, even on an idle node. A single long call
still blocks the node.
"""

import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dis import opmap
from threading import get_ident
from types import FrameType
from typing import Final, NamedTuple, Self

from attrs import define

from flowactor._support.fork_safety import after_fork
from flowactor._support.stack_frames import current_frames, user_line
from flowactor._support.timed_queue import sleep
from flowactor.concurrency.gil.on_demand import OnDemandThread, warn
from flowactor.concurrency.gil.starvation import Starvation, starved_seconds
from flowactor.concurrency.gil.system import LineHook, OnLine, monotonic, process_time, usage
from flowactor.limits import (
    GIL_HELD_CPU_SECONDS,
    GIL_HELD_SECONDS,
    GIL_PAUSE_SECONDS_MAX,
    GIL_PAUSE_SHARE,
    PERMITS_MIN,
)

_CHECK_SECONDS: Final = 0.08
"""Not 0.1: in step with the period of a CPU limit, each check would fall between two pauses."""
_SAMPLE_SECONDS: Final = GIL_HELD_CPU_SECONDS / 5
_CPU_READING_SECONDS: Final = 0.001
"""Samples this close together share a reading of the CPU time, which costs more for each thread."""
_CROWD: Final = 2 * PERMITS_MIN
"""More busy plain steps explain a late wake-up by their number, which ``pacing`` then reduces."""
_PUNCTUAL_SAMPLES_MAX: Final = 10
"""This many punctual wake-ups in a row show that a late one was a coincidence."""
_TRACED_SECONDS: Final = 0.5
"""How long a suspect is traced."""
_LINES_MAX: Final = 30_000
"""Tracing also ends after this many lines without a stall, which take about 0.1 s when traced. The
node gets the GIL between such lines anyway.
"""
_TRACED_STALLS: Final = 4
"""After a stall, tracing continues for this multiple of its length. Rarer stalls do no harm."""
_STALLS_PROVEN: Final = 3
"""A suspect is reported after this many stalls. With fewer it is exempt for ``_EXEMPT_SECONDS``."""
_EXEMPT_SECONDS: Final = 3.0
_LATE_IN_A_ROW: Final = 3
"""After this many late wake-ups, exempt threads are traced too, since one may hold the GIL now."""
_STARVED_SECONDS: Final = 0.25
"""For this long after the process was starved, only gaps that use CPU time count as stalls."""
_RESUME: Final = opmap["RESUME"]
_WARNING: Final = (
    "%s holds the GIL for %.2f s at a time, which stops the whole node, so flowactor"
    " inserts pauses. Do such work in a step with process=True"
)
_STARVED: Final = (
    "this process is starved of CPU: it could not run for %.0f%% of the last few seconds, so runs"
    " are slow. Raise the CPU limit of its container, or move other work off its machine"
)


@define(eq=False)
class _Suspect:
    """A thread, or all threads of one function. ``stalls`` counts the stalls since tracing began,
    and ``lines`` the lines since the last stall.
    """

    traced_until: float = -_EXEMPT_SECONDS
    stalls: int = 0
    lines: int = 0


class _Sample(NamedTuple):
    """A time at which a thread had the GIL. The watchdog's own samples have no ``suspect``."""

    time: float
    cpu_time: float
    suspect: _Suspect | None = None
    location: str = ""


class Enrolled:
    """Registers the current thread as running users' code, until ``leave`` or the block's end.

    Args:
        is_busy: True while it runs such code. Called by another thread.
        function: the name of the only function that it runs. Threads of one function are judged
            together, since each may end after a single stall.
    """

    def __init__(self, is_busy: Callable[[], object] = lambda: True, function: str = "") -> None:
        self.is_busy: Final = is_busy
        self.function: Final = function
        self.suspect: Final = GIL_WATCH.functions[function] if function else _Suspect()
        self.hook: Final = LineHook(self._on_line)
        self.gate: OnLine | None = None
        # Where ``is_interruptible`` last saw the thread. A jump back from there is a loop.
        self._frame_id = self._offset = 0
        GIL_WATCH.enrolled[self] = None

    def add_gate(self, gate: OnLine, frames: list[FrameType], *, is_running: bool) -> None:
        """Make the thread call ``gate``, a function in which ``pauses`` can suspend it, soon and
        repeatedly. For the other arguments, see ``LineHook.attach``.
        """
        self.gate = gate
        self.hook.attach(*frames, is_running=is_running, lines=False)
        self.detach_if_unused()  # the thread may have removed the gate before the hook was attached

    def remove_gate(self) -> None:
        """Stop calling the gate."""
        self.gate = None
        self.detach_if_unused()

    def detach_if_unused(self) -> None:
        """Detach the hook, unless the watchdog or a gate still needs it."""
        if self.gate is None and self not in GIL_WATCH.traced:
            self.hook.detach()

    def _on_line(self, frame: FrameType) -> None:
        if (gate := self.gate) is not None:
            gate(frame)
        if self in GIL_WATCH.traced:
            GIL_WATCH.on_line(self, frame)

    def is_interruptible(self, frame: FrameType) -> bool:
        """True at the start of a function or of a loop iteration, where Python itself delivers
        Ctrl-C. Elsewhere an exception during a pause could skip the end of a ``with`` block.
        """
        is_iteration = id(frame) == self._frame_id and frame.f_lasti <= self._offset
        self._frame_id, self._offset = id(frame), frame.f_lasti
        return is_iteration or frame.f_code.co_code[frame.f_lasti] == _RESUME

    def leave(self) -> None:
        """Unregister the thread. Any thread may call this."""
        GIL_WATCH.enrolled.pop(self, None)

    def __enter__(self) -> Self:
        GIL_WATCH.on_line(self, None)
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()


class _GilWatch:
    """The watchdog. All nodes of a process share it, since they share the GIL.

    Attributes:
        starvation: the time in which the process had work and could not run.
    """

    def __init__(self) -> None:
        self.enrolled: Final[dict[Enrolled, None]] = {}
        self.functions: Final = defaultdict[str, _Suspect](_Suspect)
        self.starvation: Final = Starvation()
        # One entry for each open ``switched_off`` block. The list is a thread-safe counter.
        self._objections: Final[list[None]] = []
        # The threads that record a sample at each line.
        self.traced: Final[set[Enrolled]] = set()
        # The locations that have had their warning, and the next warning as (location, seconds
        # held).
        self._reported: Final[set[str]] = set()
        self._to_report: tuple[str, float] | None = None
        # The latest sample of any thread.
        self._last = _Sample(0, 0)
        # When the CPU time of the process was last read, and its value.
        self._cpu_reading = 0.0, 0.0
        # Threads with stalls sleep until this time.
        self._paused_until = 0.0
        self._starved_until = 0.0  # see ``_STARVED_SECONDS``
        self._is_sampling = False  # the watchdog is in ``_trace``
        self._has_new_work = False  # ``stir`` was called since the last ``_has_work``
        self._thread = self._new_thread()

    def _new_thread(self) -> OnDemandThread:
        return OnDemandThread("flowactor lock watch", self._has_work, self._check, self._release)

    def stir(self) -> None:
        """Start the watchdog if necessary, because there is work to do. Thread-safe."""
        self._has_new_work = True
        self._thread.start()

    @property
    def is_off(self) -> bool:
        """True inside ``switched_off``."""
        return bool(self._objections)

    @contextmanager
    def switched_off(self) -> Iterator[None]:
        """Trace and pause no thread until the block ends. Starvation is still measured."""
        self._objections.append(None)
        try:
            yield
        finally:
            self._objections.pop()

    def after_fork(self) -> None:
        """Forget all threads, since a forked child has none of them."""
        self._release()
        self.enrolled.clear()
        self._thread = self._new_thread()

    def _release(self) -> None:
        """Stop sampling, and stop tracing all threads."""
        self._is_sampling = False
        while self.traced:
            self.traced.pop().detach_if_unused()

    # -- in threads of users' code ----------------------------------------------------------------

    def on_line(self, thread: Enrolled, frame: FrameType | None) -> None:
        """Record a sample, and pause if that is due. All threads that have held the GIL pause
        together, since they would otherwise fill each other's pauses.
        """
        suspect = thread.suspect
        may_pause = frame is None or thread.is_interruptible(frame)
        if frame is not None:  # None means that the thread is about to enter the user's code
            suspect.lines += 1
        if suspect.lines == _LINES_MAX:
            suspect.traced_until = monotonic()
            suspect.stalls = 0
        # Other threads can extend the common pause. Limit it, since this thread may hold a lock.
        pause_ends = monotonic() + 2 * GIL_PAUSE_SECONDS_MAX
        while self._is_sampling:
            # Look up the line only if the next stall would be reported.
            is_wanted = suspect.stalls == _STALLS_PROVEN - 1
            location = user_line(frame) if frame and is_wanted else thread.function
            now = self._sample(suspect, location).time
            is_due = suspect.stalls and now < min(self._paused_until, suspect.traced_until)
            if not (is_due and may_pause and now < pause_ends):
                return
            sleep(max(0, min(self._paused_until, pause_ends) - now))

    def _sample(self, suspect: _Suspect | None = None, location: str = "") -> _Sample:
        """Record that the calling thread has the GIL now.

        If the gap since the previous sample was a stall, blame that sample's suspect: extend its
        tracing, and schedule a pause.
        """
        now = monotonic()
        read_at, _ = self._cpu_reading
        if now - read_at > _CPU_READING_SECONDS:
            self._cpu_reading = now, process_time()
        _, cpu_time = self._cpu_reading
        sample = _Sample(now, cpu_time, suspect, location)
        if sample.time < self._last.time:
            return sample  # other threads have run since this one read the clock
        last = self._last
        self._last = sample
        holder = last.suspect
        is_traced = holder and last.time < holder.traced_until and not self._objections
        if holder and is_traced and self._is_stall(last, sample):
            seconds = sample.time - last.time
            until = sample.time + min(seconds, GIL_PAUSE_SECONDS_MAX) * _TRACED_STALLS
            holder.stalls = holder.stalls + 1
            holder.lines = 0
            holder.traced_until = max(holder.traced_until, until)
            self._paused_until = sample.time + min(seconds * GIL_PAUSE_SHARE, GIL_PAUSE_SECONDS_MAX)
            if holder.stalls == _STALLS_PROVEN and last.location:
                self._to_report = last.location, seconds
        return sample

    def _is_stall(self, earlier: _Sample, later: _Sample) -> bool:
        """True if a thread probably held the GIL between two samples. A gap without CPU time counts
        only if it is long and the process was free to run.
        """
        seconds = later.time - earlier.time
        cpu_seconds = later.cpu_time - earlier.cpu_time
        if min(seconds, cpu_seconds) >= GIL_HELD_CPU_SECONDS:
            return True
        return seconds >= GIL_HELD_SECONDS and earlier.time > self._starved_until

    # -- in the watchdog thread -------------------------------------------------------------------

    def _check(self) -> None:
        """Sleep once, and start sampling if the wake-up was late."""
        due = monotonic() + _CHECK_SECONDS
        sleep(_CHECK_SECONDS)
        if monotonic() - due > 2 * _SAMPLE_SECONDS:
            self._trace()

    def _has_work(self) -> bool:
        has_work = self._has_new_work or any(self._busy_threads())
        self._has_new_work = False
        return has_work

    def _busy_threads(self) -> Iterator[Enrolled]:
        return (thread for thread in list(self.enrolled) if thread.is_busy())

    def _trace(self) -> None:
        """Record samples while there are long stalls or starvation, or a thread is being traced."""
        sample = self._last = _Sample(monotonic(), process_time())
        punctual_streak = 0
        late_streak = 0
        self._is_sampling = True
        while punctual_streak < _PUNCTUAL_SAMPLES_MAX or self.traced:
            is_starved = self._sleep_between_samples()
            before = sample
            sample = self._sample()
            is_late = self._is_stall(before, sample) and not self._objections
            is_delayed = is_late or (is_starved and self._has_work())
            if is_delayed or sample.time < self._paused_until:
                punctual_streak = 0
            else:
                punctual_streak += 1
            late_streak = late_streak + 1 if is_late else 0
            for thread in list(self.traced):
                is_over = sample.time > thread.suspect.traced_until or self._objections
                if is_over or thread not in self.enrolled:
                    self.traced.remove(thread)
                    thread.detach_if_unused()
            if is_late:
                # Exemptions are ignored only once in each streak of late wake-ups.
                self._trace_busy_threads(sample.time, exempts=late_streak != _LATE_IN_A_ROW)
            self._report()
        self._is_sampling = False

    def _sleep_between_samples(self) -> bool:
        """Returns True if the process was starved meanwhile."""
        before = usage()
        sleep(_SAMPLE_SECONDS)
        after = usage()
        seconds = starved_seconds(before, after, _SAMPLE_SECONDS, sys.getswitchinterval())
        if seconds:
            self._starved_until = after.time + _STARVED_SECONDS
            if share := self.starvation.add(seconds, after.time):
                warn(_STARVED, 100 * share)
        return seconds > 0

    def _trace_busy_threads(self, now: float, *, exempts: bool) -> None:
        """Attach line hooks to the threads that may have caused a late wake-up.

        With ``exempts``, skip suspects that were traced recently and had too few stalls.
        """
        frames = current_frames()
        # With this frame in it, the dict would be a cycle that keeps the locals of all threads.
        del frames[get_ident()]
        busy = list(self._busy_threads())
        # The threads with a ``function`` run plain steps. A crowd of them is left to ``pacing``.
        if sum(bool(thread.function) for thread in busy) > _CROWD:
            busy = [thread for thread in busy if not thread.function]
        for thread in busy:
            suspect = thread.suspect
            if now > suspect.traced_until:
                is_recent = now < suspect.traced_until + _EXEMPT_SECONDS
                if exempts and is_recent and suspect.stalls < _STALLS_PROVEN:
                    continue
                suspect.traced_until = now + _TRACED_SECONDS
                suspect.stalls = 0
                suspect.lines = 0
            if frame := frames.get(thread.hook.thread):
                self.traced.add(thread)
                thread.hook.attach(frame)

    def _report(self) -> None:
        """Log the pending warning, at most once for each location."""
        pending = self._to_report
        self._to_report = None
        if pending is None:
            return
        location, seconds = pending
        if location not in self._reported:
            self._reported.add(location)
            warn(_WARNING, location, seconds)


GIL_WATCH: Final = _GilWatch()
after_fork(GIL_WATCH.after_fork)
