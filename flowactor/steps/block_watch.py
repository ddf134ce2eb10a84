"""Finds async steps that block their event loop, as ``time.sleep`` does, and reports the line.

A blocked loop cannot report anything itself. So a separate thread samples it four times a second
while steps run, without changing it. Each sample is called a *look*. It reads the number of the
loop's current pass, and the running task, which the code together calls the turn. If successive
looks find the same turn, that task has not yielded in between.

A library that the user's code has properly awaited is given more time, as long as it keeps moving.
On its first use, such a library imports modules and builds schemas, which takes seconds on a busy
machine. The user can do nothing about that.
"""

import asyncio
from collections.abc import Callable
from threading import Thread, get_ident
from types import FrameType
from typing import Any, Final, Protocol

import trio
from attrs import define

# Trio has no public way to see the task of another thread. If a release moves this name, flowactor
# must not start.
from trio._core._run import GLOBAL_RUN_CONTEXT

from flowactor._support.stack_frames import current_frames, is_in_awaited_library, user_line
from flowactor._support.thread_errors import keep_running
from flowactor._support.timed_queue import Empty, TimedQueue
from flowactor.concurrency.bridge.crossing import Crossing
from flowactor.concurrency.gil import Enrolled
from flowactor.limits import BLOCKED_REPORT_SECONDS, NANOSECONDS, WATCH_SECONDS
from flowactor.observability.events import Observer, StepBlocked
from flowactor.ports import Clock
from flowactor.steps.slots import Slots
from flowactor.workflow import StepInfo, step_info_of

_LOOKS_WITHOUT_BODIES_MAX: Final = 4
"""After this many looks without a running step, the thread sleeps until ``stir`` is called. It does
not sleep at once, because waking it for each step would cost more than the looks.
"""

Turn = tuple[int, Any]
"""A pass of a loop, and the task that runs in it."""


@define(eq=False)
class _Block:
    """One task that has not let others run since ``since_ns``.

    Attributes:
        location: the line of user code at the first look that has blamed the step, or else at the
            first look.
        position: the instruction at the last look, and when a look has first found it.
        is_blamed: a look has found the user's own work, or a library that makes no progress.
        is_known: the loop's ``on_block`` has been called.
        is_reported: ``_report_block`` has handled it, which happens only once it has ended or
            lasted long.
    """

    turn: Turn
    since_ns: int
    info: StepInfo
    location: str
    position: tuple[object, int] = (None, 0)
    is_blamed: bool = False
    is_known: bool = False
    is_reported: bool = False

    def examine(self, frame: FrameType, now_ns: int) -> None:
        """Blame the step if this innermost frame of its thread gives a reason."""
        instruction = (frame.f_code, frame.f_lasti)
        if instruction != self.position[0]:
            self.position = (instruction, now_ns)
        stands_still = now_ns - self.position[1] >= BLOCKED_REPORT_SECONDS * NANOSECONDS
        if stands_still or not is_in_awaited_library(frame):
            self.is_blamed, self.location = True, user_line(frame)


class WatchedLoop(Protocol):
    """An event loop, as another thread sees it. Created in the thread of the loop."""

    thread: int
    block: _Block | None
    """The turn in which the last look found a step running. Only ``BlockWatch`` changes it."""
    on_block: Callable[[str], None]
    """Called by the watching thread with the name of a step that blocks the loop."""

    def turn(self) -> Turn | None:
        """The task that is running. None while the loop waits."""

    def info(self, turn: Turn) -> StepInfo | None:
        """The step that it belongs to, if any."""


class WatchedTrio(trio.abc.Instrument):
    """An event loop of Trio."""

    def __init__(self) -> None:
        self.thread = get_ident()
        self.block: _Block | None = None
        self.on_block: Callable[[str], None] = lambda _: None
        self._passes = 0
        # The object is thread-local. This is its dictionary for the loop's thread, which the
        # watching thread can read too.
        self._context: Final[dict[str, Any]] = vars(GLOBAL_RUN_CONTEXT)
        trio.lowlevel.add_instrument(self)

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """Count a pass. Trio calls this once in each iteration of its loop."""
        self._passes += 1

    def turn(self) -> Turn | None:
        """See ``WatchedLoop``."""
        task = self._context.get("task")
        return None if task is None else (self._passes, task)

    def info(self, turn: Turn) -> StepInfo | None:
        """Find the step in the context variables of the turn's task."""
        return step_info_of(turn[1].context)


class WatchedAsyncio:
    """An event loop of asyncio. The loop counts its ``passes``, and gives each task its context."""

    loop: asyncio.AbstractEventLoop

    def __init__(self) -> None:
        self.thread = get_ident()
        self.block: _Block | None = None
        self.on_block: Callable[[str], None] = lambda _: None
        self.passes = 0

    def turn(self) -> Turn | None:
        """See ``WatchedLoop``."""
        task = asyncio.current_task(self.loop)
        return None if task is None else (self.passes, task)

    def info(self, turn: Turn) -> StepInfo | None:
        """See ``WatchedLoop``."""
        # Python 3.11 hides a task's context, so flowactor attaches it as ``step_context``.
        context = getattr(turn[1], "step_context", None)
        return None if context is None else step_info_of(context)


class BlockWatch:
    """Watches event loops. Each line that blocks one is reported once.

    It also delivers the outcomes of bodies that ended in the same pass as a body that blocks.

    Args:
        clock: measures how long a loop is blocked.
        slots: tells whether bodies run.
        back: leads to the event loop of the node.
        observer: called there.
    """

    def __init__(self, clock: Clock, slots: Slots, back: Crossing, observer: Observer) -> None:
        self._clock: Final = clock
        self._slots: Final = slots
        self._back: Final = back
        self._observer: Final = observer
        self._loops: Final[dict[WatchedLoop, Enrolled]] = {}
        self._locations: Final[set[str]] = set()  # the source lines that have been reported
        self._wake: Final[TimedQueue[None]] = TimedQueue()
        self._rests = True  # the thread waits for ``_wake`` without a timeout
        self._is_closed = False
        Thread(
            target=keep_running, args=(self._run,), name="flowactor step watch", daemon=True
        ).start()

    def add(self, loop: WatchedLoop) -> None:
        """Watch a loop, in its thread."""
        # ``Enrolled`` tells the watchdog of the GIL whether this thread is running a step.
        self._loops[loop] = Enrolled(lambda: (turn := loop.turn()) and loop.info(turn))

    def remove(self, loop: WatchedLoop) -> None:
        """Stop watching a loop. Any thread may call this."""
        if (enrolled := self._loops.pop(loop, None)) is not None:
            enrolled.leave()

    def stir(self) -> None:
        """Wake the thread if it is resting. Call this when a body begins."""
        if self._rests:
            self._rests = False
            self._wake.put(None)

    def close(self) -> None:
        """End the thread."""
        self._is_closed = True
        self._wake.put(None)

    def _run(self) -> None:
        looks_without_bodies = 0
        while not self._is_closed:
            try:
                self._wake.get(timeout=None if self._rests else WATCH_SECONDS)
            except Empty:
                try:
                    for loop in list(self._loops):
                        self._look(loop)
                finally:
                    # A blocked loop cannot flush the outcomes that it has already queued.
                    self._back.flush()
                looks_without_bodies = 0 if self._slots.taken else looks_without_bodies + 1
                if looks_without_bodies > _LOOKS_WITHOUT_BODIES_MAX:
                    self._rests = True
                    looks_without_bodies = 0
                    if self._slots.taken:  # a body that began just now wakes nobody
                        self._rests = False

    def _look(self, loop: WatchedLoop) -> None:
        """Report the turn of the previous look if it has lasted too long, and note a new turn."""
        turn = loop.turn()
        block = loop.block
        now_ns = self._clock.monotonic_ns()
        if block is not None:
            seconds = (now_ns - block.since_ns) / NANOSECONDS
            if seconds >= BLOCKED_REPORT_SECONDS and not block.is_known:
                block.is_known = True
                step_name = block.info.step[1]
                loop.on_block(step_name)
            if turn != block.turn:  # the task has yielded, so the report can say how long it took
                loop.block = None
                if seconds >= BLOCKED_REPORT_SECONDS and block.is_blamed:
                    self._report_block(block, seconds)
            elif seconds >= 10 * BLOCKED_REPORT_SECONDS:
                self._report_block(block, seconds)  # it may never end
        if turn is None or (loop.block is not None and loop.block.is_blamed):
            return
        info = loop.info(turn)
        frame = current_frames().get(loop.thread)
        if info is not None and frame is not None:
            loop.block = loop.block or _Block(turn, now_ns, info, user_line(frame))
            loop.block.examine(frame, now_ns)

    def _report_block(self, block: _Block, seconds: float) -> None:
        """Send ``StepBlocked`` to the observer, once for each line of code."""
        if not block.is_reported and block.location not in self._locations:
            self._locations.add(block.location)
            info = block.info
            self._back.put(
                self._observer,
                StepBlocked(
                    info.run_id, info.name, info.attempt, block.location, round(seconds, 1)
                ),
            )
        block.is_reported = True
