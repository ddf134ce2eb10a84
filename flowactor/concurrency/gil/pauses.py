"""Makes plain steps take turns when too many of them compute at once. This is the last resort.

After each look, the pacer calls ``Pauses.balance``.

Pacing the starts cannot help when hundreds of bodies wake up together, and neither can the switch
interval. Beside 500 computing threads, another thread waited more than 20 s for the GIL, whether
the interval was 5 ms or 50 ms. So bodies pause in a gate:

- While many bodies are blocked, they get gates. Only a few may pass between two looks. A body that
  waits for a lock reaches its gate with that lock, so each further gate comes later.
- While more bodies compute than the node can bear, all but ``PERMITS_MIN`` get gates.
- While the engine is stuck in a long pass, all computing bodies get gates.

``PERMITS_MIN`` and ``PERMITS_MAX`` bound how many bodies should compete for the GIL at once. The
bodies and the pacer change the collections here without a lock, so iterate only over copies.

Nobody can tell which locks a paused body holds, so there are two precautions. Only a few bodies can
hold a lock, so those in a function, or in a ``with`` or ``try`` block, that few others are in are
*favored*: they continue out of turn. And while another thread is blocked and not known to be idle,
the bodies *hurry*: each runs for about a millisecond in turn.

**Rejected alternatives.** If the bodies always hurried, a burst would take twice as long. A time
limit on each pause would release the whole crowd at once.

**Limits.** Other processes can wait longer for a lock of a paused body. On Python 3.11, a thread
that runs under a debugger or a coverage tool never pauses. Beside running bodies, a crowd that has
already woken up several times gets no gates during a short wait, and must be interrupted instead.
"""

import os
from collections import Counter, deque
from collections.abc import Callable
from functools import partial
from threading import get_ident
from types import FrameType
from typing import Final

from flowactor._support.stack_frames import current_frames
from flowactor.concurrency.gil.bodies import PacedBody
from flowactor.concurrency.gil.stacks import gate_frames, is_idle, may_pause, open_blocks
from flowactor.concurrency.gil.switch_interval import SWITCH_INTERVAL, SWITCH_SECONDS_MAX
from flowactor.concurrency.gil.system import monotonic, refresh_hooks
from flowactor.concurrency.gil.watch import GIL_WATCH
from flowactor.limits import PERMIT_SECONDS, PERMITS_MAX, PERMITS_MIN

_UNBEARABLE_SECONDS: Final = 0.1
"""A node that waits this long for the GIL each time cannot renew its lease."""
_WAKEUPS_MAX: Final = 8
"""This many bodies may sleep without a gate, or pass their gates between two looks."""
_SWITCH_SECONDS_PER_SLEEPER: Final = 0.000005
"""The switch interval grows with a crowd that wakes up. Each body needs the GIL once to reach its
gate, and until then it wakes up after every interval to ask for the GIL.
"""
_CHECK_SECONDS: Final = 0.05
"""The interval of ``_check_periodically``, and for how long a crowd counts as waking up."""
_HURRY_SECONDS: Final = 5.0
"""A thread that is still blocked after this long is waiting for something else."""
_HURRYING: Final = 4
"""How many bodies run at once while they hurry."""
_FAVORED_MAX: Final = 4
"""The most bodies that are favored at once. A location with more paused bodies is not rare."""
_FAVORED_SLICE_SECONDS: Final = 0.03


class Pauses:
    """The bodies in progress. Each is in one of three collections:

    - ``awake``: it may run, and the pacer measures it.
    - ``asleep``: it is blocked in its own code, and will reach a gate when it wakes up.
    - ``paused``: it waits inside a gate until it is resumed.

    Args:
        on_pause: called in the thread of a body that pauses. It must make ``balance`` run soon.
    """

    def __init__(self, on_pause: Callable[[PacedBody], None]) -> None:
        self._on_pause: Final = on_pause
        self.awake: Final[dict[PacedBody, None]] = {}
        self.asleep: Final[dict[PacedBody, None]] = {}
        self.paused: Final[deque[PacedBody]] = deque()
        self.is_hurrying = False
        self._pid: Final = os.getpid()
        # For threads that are not paced: since when each has been at this frame and instruction.
        self._standing: dict[tuple[FrameType, int], float] = {}
        # How many sleeping bodies have reached their gates since the last look.
        self._wakeups = 0
        # How many bodies to resume at one look while the GIL is easy to get.
        self._batch = 0
        # How many bodies may compute at once.
        self._capacity = float(PERMITS_MAX)
        self._checked_at = 0.0
        # When a body was last seen running or paused.
        self._active_at = 0.0
        # When a body last woke up while more than ``PERMITS_MAX`` were asleep.
        self._crowd_woke_at = 0.0

    def remove(self, body: PacedBody) -> None:
        """Forget a body and its gate."""
        self.awake.pop(body, None)
        self.asleep.pop(body, None)
        if body.thread is not None and body.thread.gate is not None:
            body.thread.remove_gate()

    def _at_gate(self, body: PacedBody, was_idle: bool, frame: FrameType) -> None:
        """Pause the body until it is resumed, or let it pass. Runs in the body's thread.

        ``was_idle`` means that the body was blocked on something other than a lock, such as a
        sleep. Any other body may just have got a lock, so paused bodies are no reason to stop it.
        """
        is_crowded = self._wakeups >= _WAKEUPS_MAX or (was_idle and bool(self.paused))
        # ``is_interrupted`` means that the gate was placed to stop a running body.
        must_pause = body.is_interrupted or is_crowded
        if must_pause and not may_pause(frame):
            return  # the gate stays, and fires again at a safer place
        self.remove(body)
        if body.has_ended or self._pid != os.getpid():  # a fork's first handlers run before ours
            return
        if not body.is_interrupted:
            self._wakeups += 1
        if self._wakeups == 2 * _WAKEUPS_MAX and len(self.asleep) > PERMITS_MAX:
            # A stampede begins (see ``balance``), so lengthen Python's GIL switch interval.
            SWITCH_INTERVAL.request(self, len(self.asleep) * _SWITCH_SECONDS_PER_SLEEPER)
        # A body that has entered a new ``with`` or ``try`` block is spared once, since it may hold
        # a lock briefly. Otherwise ``is_spared`` sets ``body.locations``, which ``_favor`` reads.
        if must_pause and not body.is_spared(open_blocks(frame)):
            body.is_favored = False
            body.set_waiting(True)
            self.paused.append(body)
            self._on_pause(body)
            body.resumed.get()  # this is the pause
            body.set_waiting(False)
        # Clear ``is_interrupted``, and restart ``slice_seconds``, the CPU time of this turn.
        body.begin_slice()
        self.awake[body] = None

    # -- in the pacer's thread --------------------------------------------------------------------

    def balance(self, seconds: float, wait: float, *, is_engine_stuck: bool) -> None:
        """Place gates and resume bodies, ``seconds`` after the previous look. The pacer has just
        waited ``wait`` seconds for the GIL.
        """
        # In a stampede, many bodies have just woken up and many more may follow. The quota of
        # wake-ups then stays used up, so that those bodies pause at their gates.
        is_stampede = self._wakeups >= 2 * _WAKEUPS_MAX and len(self.asleep) > PERMITS_MAX
        if self._wakeups and len(self.asleep) > PERMITS_MAX:
            self._crowd_woke_at = monotonic()
        awake = list(self.awake)
        self._wakeups = _WAKEUPS_MAX if is_stampede else 0
        if not is_stampede:
            SWITCH_INTERVAL.release(self)
        computing = [body for body in awake if body.is_computing]
        is_gil_free = wait < SWITCH_SECONDS_MAX or not computing
        # The capacity halves when the GIL is hard to get, and otherwise grows by one each second.
        if wait > _UNBEARABLE_SECONDS and len(computing) > PERMITS_MIN:
            self._capacity = max(PERMITS_MIN, min(self._capacity, len(computing)) // 2)
        else:
            self._capacity = min(self._capacity + seconds, PERMITS_MAX)
        # While the GIL is easy to get, resume twice as many bodies at each look.
        self._batch = min(2 * self._batch or 1, PERMITS_MAX) if is_gil_free else 0
        # A crowd often wakes through one lock, which changes hands only once per round of the GIL.
        is_waking = monotonic() - self._crowd_woke_at < _CHECK_SECONDS
        capacity = min(self._capacity, _WAKEUPS_MAX) if is_waking or self.paused else self._capacity
        if is_engine_stuck and not self.is_hurrying:
            self._add_gates(computing, is_interrupted=True)
        elif len(computing) + len(self.paused) <= capacity:
            self._resume(len(self.paused))
        elif is_gil_free:
            self._resume(max(self._batch, PERMITS_MIN - len(computing)))
        else:
            self._take_turns(computing)
        # A blocked body has used no CPU time since the last look. A body that only polls is neither
        # blocked nor computing.
        blocked = [body for body in awake if body.is_blocked]
        now = monotonic()
        if len(blocked) < len(awake) or self.paused:
            self._active_at = now
        if now - self._active_at < _CHECK_SECONDS:
            # They may be queueing for a lock that the others pass around.
            blocked = [body for body in blocked if body.needs_gate(now)]
        if len(blocked) > _WAKEUPS_MAX:
            self._add_gates(blocked, is_interrupted=False)
        if monotonic() - self._checked_at > _CHECK_SECONDS:
            self._check_periodically(computing, wait, is_engine_stuck=is_engine_stuck)

    def _check_periodically(
        self, computing: list[PacedBody], wait: float, *, is_engine_stuck: bool
    ) -> None:
        """Look for paused bodies that may hold locks, and for sleepers that missed their gates."""
        self._check_threads()
        if self.is_hurrying or not is_engine_stuck:
            self._favor(_FAVORED_MAX - sum(body.is_favored for body in computing))
        refresh_hooks()
        if wait > SWITCH_SECONDS_MAX:
            for body in list(self.asleep):
                if body.has_run():  # it has woken up in code that has no hook
                    self.asleep.pop(body, None)
                    self.awake[body] = None
        self._checked_at = monotonic()

    def _take_turns(self, computing: list[PacedBody]) -> None:
        """Interrupt the bodies whose turn has ended, and resume paused bodies in their place.

        New bodies (``needs_permit``) and long-running bodies are counted separately, so that a
        stream of new bodies cannot starve the others. A few of each kind get a full turn. The rest
        still run for a moment, since they may have a lock to release.
        """
        full_turns = 0 if self.is_hurrying else PERMITS_MIN
        # The number of bodies that keep running, by ``needs_permit``.
        running = Counter[bool]()
        to_interrupt = []
        for body in computing:
            if body.is_favored:
                if body.slice_seconds > _FAVORED_SLICE_SECONDS:
                    to_interrupt.append(body)
                continue
            has_full_turn = running[body.needs_permit] < full_turns
            turn_seconds = PERMIT_SECONDS if has_full_turn else SWITCH_SECONDS_MAX / 2
            if body.slice_seconds > turn_seconds:
                to_interrupt.append(body)
            else:
                running[body.needs_permit] += 1
        self._add_gates(to_interrupt, is_interrupted=True)
        if self.paused:
            wanted = full_turns or _HURRYING
            next_body = self.paused[0]
            self._resume(wanted - running[next_body.needs_permit])

    def _resume(self, count: int) -> None:
        """Resume up to ``count`` bodies, longest paused first. ``count`` may be negative."""
        for _ in range(min(count, len(self.paused))):
            self.paused[0].resumed.put(None)  # first, so that an error cannot lose the body
            self.paused.popleft()

    def _check_threads(self) -> None:
        """Hurry while a thread that is not paced may be waiting for a lock of a paused body."""
        frames = current_frames() if self.paused else {}
        now = monotonic()
        frames.pop(get_ident(), None)
        for body in (*self.awake, *self.asleep, *self.paused):
            frames.pop(body.thread.hook.thread if body.thread else 0, None)
        # A thread that is at the same instruction as in the previous check counts as blocked.
        positions = [(frame, frame.f_lasti) for frame in frames.values()]
        self._standing = {each: self._standing.get(each, now) for each in positions}
        self.is_hurrying = any(
            0 < now - since < _HURRY_SECONDS and not is_idle(frame)
            for (frame, _), since in self._standing.items()
        )

    def idle(self) -> list[PacedBody]:
        """Return the awake bodies that are in a sleep or wait for an event right now."""
        frames = current_frames()
        del frames[get_ident()]
        idle_bodies = []
        for body in list(self.awake):
            frame = frames.get(body.thread.hook.thread) if body.thread else None
            if frame and is_idle(frame):
                idle_bodies.append(body)
        return idle_bodies

    def _favor(self, count: int) -> None:
        """Resume some of the bodies that have paused where few others have."""
        paused = list(self.paused)
        counts = Counter(location for body in paused for location in body.locations)
        rare = {location for location, bodies in counts.items() if bodies <= _FAVORED_MAX}
        in_rare_locations = [body for body in paused if body.locations & rare]
        for body in in_rare_locations[: max(0, count)]:
            body.is_favored = True
            body.resumed.put(None)
            self.paused.remove(body)

    def release(self) -> None:
        """Resume all paused bodies, and remove all gates."""
        for body in [*self.awake, *self.asleep]:
            self.remove(body)
            self.awake[body] = None
        self._resume(len(self.paused))
        SWITCH_INTERVAL.release(self)

    def _add_gates(self, bodies: list[PacedBody], *, is_interrupted: bool) -> None:
        """Install gates: to pause running bodies if ``is_interrupted``, or else for blocked bodies,
        which then count as asleep.
        """
        if not bodies or GIL_WATCH.is_off:
            return
        frames = current_frames()
        del frames[get_ident()]  # the dict would be a cycle that keeps the locals of all threads
        for body in bodies:
            thread = body.thread
            if thread and body in self.awake and (frame := frames.get(thread.hook.thread)):
                if not is_interrupted:
                    self.awake.pop(body, None)
                    self.asleep[body] = None
                    body.fall_asleep()
                body.is_interrupted = is_interrupted
                was_idle = not is_interrupted and is_idle(frame)
                gate = partial(self._at_gate, body, was_idle)
                thread.add_gate(gate, gate_frames(frame), is_running=is_interrupted)
                # The body may have ended in its own thread while the gate was being added.
                if body.has_ended:
                    self.remove(body)
