"""Tracks the CPU time of one plain (non-async) step, so that the pacer can schedule its thread."""

from _queue import SimpleQueue  # gevent replaces the class in ``queue``
from collections.abc import Callable
from typing import Final

from flowactor.concurrency.gil.switch_interval import SWITCH_SECONDS_MAX
from flowactor.concurrency.gil.system import monotonic
from flowactor.concurrency.gil.watch import Enrolled
from flowactor.concurrency.system_clock import cpu_ns_of, thread_cpu_clock
from flowactor.limits import NANOSECONDS, PERMIT_SECONDS

_QUIET_LOOKS: Final = 3
"""A body that has not used half a switch interval in so many looks is only polling."""
_GATE_DELAYS: Final = (0, 0.02, 0.1, 0.5, 2)
"""For how many seconds a body must be blocked to get its first gate, its second, and so on. A gate
costs up to a millisecond, and a body may queue for a short lock thousands of times.
"""
_REPORTED_WAIT_SECONDS: Final = 0.05
_ROUNDING_SECONDS: Final = 0.001


class PacedBody:
    """A body that runs in a thread of its own. That thread calls ``enter`` first.

    Args:
        launch: starts the thread, or raises ``RuntimeError`` if the system has no more threads.
        refuse: called with that error if no other body could free a thread.
        set_waiting: called with True when the body is held back, and with False when it may run.
        add_wait: called with the seconds for which it has waited for the GIL behind other bodies.

    All four may be called in any thread.

    Attributes:
        cpu_seconds, slice_seconds: its CPU time in total, and since it last waited.
        locations: its function, and the ``with`` and ``try`` blocks in which it has paused.
        thread: its registration with the watchdog, or None until ``enter``.
        resumed: a paused body blocks on this queue until the pacer puts an item into it.
        is_blocked: it used no CPU time between the last two looks.
        is_interrupted: it must pause at its gate.
        is_favored: it runs out of turn, because it may hold a lock.
    """

    thread: Enrolled | None = None
    has_ended = is_blocked = is_interrupted = is_favored = _was_spared = False
    cpu_seconds = slice_seconds = 0.0
    _waited = 0.0
    """The credits that have not been passed to ``add_wait`` yet."""
    _began_at = _credited_seconds = 0.0
    _accounted_until = 0.0
    """When the body began or last continued, plus the CPU time and the credits since then."""
    locations: frozenset[object] = frozenset()
    _cpu_clock = _cpu_ns = 0
    """The id of the thread's CPU clock, and its latest reading."""
    _quiet_looks = 0
    """The number of consecutive looks at which the body had used hardly any CPU time."""
    ran_at = 0.0
    """When the body was last known to run."""
    _gates = 0
    """The index of its next delay in ``_GATE_DELAYS``."""

    def __init__(
        self,
        launch: Callable[["PacedBody"], None],
        refuse: Callable[[RuntimeError], None],
        set_waiting: Callable[[bool], None],
        add_wait: Callable[[float], None],
    ) -> None:
        self.launch = launch
        self.refuse = refuse
        self.set_waiting = set_waiting
        self._add_wait = add_wait
        self.resumed: Final[SimpleQueue[None]] = SimpleQueue()

    def enter(self, thread: Enrolled) -> None:
        """The body begins in this thread."""
        self._began_at = self._accounted_until = monotonic()
        clock = thread_cpu_clock()
        self._cpu_ns = cpu_ns_of(clock)
        self._cpu_clock = clock
        self.thread = thread

    def begin_slice(self) -> None:
        """The body continues after a wait."""
        self.is_blocked = self.is_interrupted = False
        self.slice_seconds = self._quiet_looks = 0
        self._accounted_until = self.ran_at = monotonic()

    def needs_gate(self, now: float) -> bool:
        """True if the body has been blocked for long enough to count as asleep."""
        return now - self.ran_at >= _GATE_DELAYS[self._gates]

    def fall_asleep(self) -> None:
        """The body gets a gate while it is blocked."""
        self._gates = min(self._gates + 1, len(_GATE_DELAYS) - 1)

    def is_spared(self, blocks: frozenset[tuple[str, int]]) -> bool:
        """True if the body should not be interrupted inside these blocks just yet. It has entered
        one of them since its last pause, so it may be holding a lock for a moment.

        A body is never spared twice in a row, so it cannot avoid pausing forever. Each call records
        its answer in ``_was_spared``, and a False answer also sets ``locations``. So ask only once
        per gate.
        """
        self._was_spared = self.is_interrupted and not (
            self._was_spared or blocks <= self.locations
        )
        if not self._was_spared:
            self.locations = blocks | {self.thread and self.thread.function}
        return self._was_spared

    @property
    def needs_permit(self) -> bool:
        """True until the body has used ``PERMIT_SECONDS`` of CPU time."""
        return self.cpu_seconds < PERMIT_SECONDS

    @property
    def is_computing(self) -> bool:
        """False if the body was blocked or only polling when the pacer last looked."""
        return not self.is_blocked and self._quiet_looks < _QUIET_LOOKS

    def note_wait(self, seconds: float) -> None:
        """Credit the body with the time for which it has waited for the GIL.

        ``seconds`` is an estimate. The credit is limited to the time in which the body neither
        computed nor was paused, because a larger one could postpone its timeouts forever.
        """
        now = monotonic()
        seconds = max(0, min(seconds, now - self._accounted_until))
        self._accounted_until += seconds
        self._credited_seconds += seconds
        assert self._credited_seconds <= now - self._began_at + _ROUNDING_SECONDS, (
            "a credit never exceeds the age of its attempt"
        )
        # Report credits in batches, because each report wakes the node's event loop.
        self._waited += seconds
        if self._waited > _REPORTED_WAIT_SECONDS:
            seconds = self._waited
            self._waited = 0
            self._add_wait(seconds)

    def has_run(self) -> bool:
        """True if the thread has used CPU time since the last ``measure``."""
        return cpu_ns_of(self._cpu_clock) > self._cpu_ns

    def measure(self) -> float:
        """Return the CPU time since the last call. A thread that waits for the GIL uses a little,
        because it wakes up after each switch interval.
        """
        if self.thread is None:
            return 0
        before = self._cpu_ns
        self._cpu_ns = cpu_ns_of(self._cpu_clock)
        seconds = max(0, self._cpu_ns - before) / NANOSECONDS
        self.cpu_seconds += seconds
        self.slice_seconds += seconds
        self._accounted_until += seconds
        self._quiet_looks += 1
        self.is_blocked = not seconds
        if self.is_blocked:  # it may wait for a lock, so it should not pause once it has the lock
            self.is_interrupted = False
            self.slice_seconds = 0
            return 0
        self.ran_at = monotonic()
        if seconds > SWITCH_SECONDS_MAX / 2:
            self._quiet_looks = 0
        return seconds
