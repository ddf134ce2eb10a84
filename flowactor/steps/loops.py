"""Distributes async step bodies over event loops in the node's own threads.

**All asyncio bodies share one loop,** because their clients and locks work only in the loop that
first used them. A body that blocks this loop delays only other asyncio bodies, and ``block_watch``
names it. ``flowactor node`` creates the loop before it imports the app, so that module-level
objects bind to the right loop. Async tasks run there too (``shared_loop``), so the relay of
Django's outbox has a separate loop.

**A blocked Trio loop gets help.** If a loop has not started its jobs for 100 ms, four other loops
are offered one job each. After another 100 ms sixteen are, and so on, because those jobs may block
too. The first loop that turns out to be free takes the rest. Bodies that have already started
cannot move, so a step that has once blocked for half a second gets a separate loop for each body.

The classes here run in the node's event loop. ``loop.inbox.put(function, *args)`` queues a call in
a loop's thread, and ``back`` leads the other way. Queued calls need a flush, which ``PassEnd`` does
for its ``crossings`` whenever the node's loop has run its ready tasks.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from flowactor.concurrency.bridge.crossing import Crossing, PassEnd
from flowactor.limits import EXIT_SECONDS, LOOP_BLOCKED_SECONDS, SPARE_LOOPS_MAX, STEP_LOOPS_MAX
from flowactor.steps.block_watch import BlockWatch
from flowactor.steps.jobs import Job
from flowactor.steps.loop_threads import LoopOwner, LoopThread
from flowactor.steps.variables import StepVariables
from flowactor.workflow import Lifespan, Resources


class OwnLoops:
    """Event loops in threads of the node, for the bodies that are written for Trio.

    One loop gets all bodies until it is blocked. Each loop enters the app's lifespan.

    To learn when a loop is free, this class queues ``loop.answer`` behind the loop's jobs. When
    those have ended, ``answered`` is called here. Offering a job to several loops is safe,
    because ``Job.take`` succeeds only once.
    """

    cancels = True  # tells the node that a body can be asked to end

    def __init__(
        self,
        kind: Callable[[Crossing, LoopOwner, Resources], LoopThread],
        pass_end: PassEnd,
        back: Crossing,
        block_watch: BlockWatch,
        variables: StepVariables,
    ) -> None:
        self.variables: Final = variables
        self._kind: Final = kind
        self.block_watch: Final = block_watch
        self._pass_end: Final = pass_end
        self._back: Final = back
        self.lifespan: Lifespan | None = None
        # The loop of ``open_resources``, whose resources also serve the steps that are not async.
        # None if this pool has no lifespan.
        self._first: LoopThread | None = None
        self._loops: Final[set[LoopThread]] = set()
        # The loop that gets new jobs. None before the first job, and after that loop was blocked or
        # has ended. While ``_tried`` is not 0, new jobs then wait for a loop that is free.
        self._loop: LoopThread | None = None
        self._spares: Final[list[LoopThread]] = []  # idle loops, kept for reuse
        self._blocking: Final[set[str]] = set()  # the names of steps that have blocked a loop
        # How many loops the last ``_try_others`` could use: 4, 16 and so on. 0 once no job waits.
        self._tried = 0
        # The jobs that may not have begun, oldest first. ``_waiting`` removes those that have.
        self._offered: Final[list[Job]] = []
        self._stirred = trio.Event()  # wakes ``watch`` when ``_offered`` is no longer empty

    async def open_resources(self, lifespan: Lifespan, resources: Resources) -> None:
        """Start the first loop, which has these resources. Others open their own."""
        self.lifespan = lifespan
        self._loop = self._first = self._start(resources)
        await self._first.opened.wait()

    def current(self) -> LoopThread:
        """Return the loop that gets new jobs. Raises ``RuntimeError`` if no thread can start."""
        if self._loop is None:
            self._loop = self._free()
        return self._loop

    def begin(self, job: Job) -> None:
        """Offer the job to a loop, or keep it until one is free."""
        step_name = job.info.step[1]
        if step_name in self._blocking and len(self._loops) < STEP_LOOPS_MAX:
            self._begin_alone(job)
            return
        if self._loop is None and not self._tried:
            self._loop = self._free()
        if self._loop is not None:
            self._loop.inbox.put(self._loop.begin, job)
        self._offered.append(job)
        if len(self._offered) == 1:
            self._stirred.set()

    def cancel(self, job: Job, taker: LoopThread) -> None:
        """See ``BodyRunner``."""
        taker.inbox.put(taker.cancel, job)

    async def watch(self) -> None:
        """Offer jobs again if they have not begun in time. Runs as long as the node."""
        while True:
            waiting = self._waiting()
            if not waiting:
                self._tried = 0
                self._stirred = trio.Event()
                await self._stirred.wait()
                continue
            await trio.sleep(LOOP_BLOCKED_SECONDS)
            if not all(job.is_taken for job in waiting):
                self._try_others(self._waiting())

    def close(self) -> None:
        """Tell all loops to end. Wait only for one that closes resources."""
        for loop in self._loops:
            loop.inbox.put(loop.end, True)  # cancels its bodies
            loop.inbox.flush()
        if self._first is not None:
            self._first.wait_end(EXIT_SECONDS)

    def _waiting(self) -> list[Job]:
        """Return the jobs that no loop has begun, oldest first."""
        waiting = [job for job in self._offered if not job.is_taken]
        self._offered.clear()
        self._offered.extend(waiting)
        return waiting

    def _free(self) -> LoopThread:
        """Take a spare loop, or start one. Raises ``RuntimeError`` if no thread can start."""
        if self._spares:
            return self._spares.pop()
        # A loop of the other kind cannot enter the lifespan, so it uses the node's resources.
        return self._start(self.variables.resources if self.lifespan is None else Resources())

    def _start(self, resources: Resources) -> LoopThread:
        loop = self._kind(self._back, self, resources)
        self._loops.add(loop)
        self._pass_end.crossings.append(loop.inbox)
        return loop

    def _try_others(self, waiting: list[Job]) -> None:
        """Stop using the blocked loop, and offer each of the oldest jobs to a separate loop."""
        if self._loop is not None:
            self._loop.inbox.put(self._loop.answer)
            self._loop = None
        self._tried = max(4, 4 * self._tried)
        for job in waiting[: self._tried]:
            try:
                self._begin_alone(job)
            except RuntimeError:  # the system has no more threads; some may end until next time
                return

    def _begin_alone(self, job: Job) -> None:
        """Offer a job to a loop without other bodies, which reports back when it is free again."""
        loop = self._free()
        loop.inbox.put(loop.begin, job)
        loop.inbox.put(loop.answer)

    # -- called by the loops, in the node's event loop --------------------------------------------

    def answered(self, loop: LoopThread) -> None:
        """A loop is free: it gets all bodies, or is kept as a spare, or ends."""
        if self._loop is None:
            self._loop = loop
            for job in self._waiting():
                loop.inbox.put(loop.begin, job)
        # The first loop must stay, because plain functions use its resources.
        elif loop is self._first or len(self._spares) < SPARE_LOOPS_MAX:
            self._spares.append(loop)
        else:
            loop.inbox.put(loop.end, False)  # cancels nothing

    def ended(self, loop: LoopThread) -> None:
        """The thread of a loop has ended."""
        self._loops.discard(loop)
        self._pass_end.crossings.remove(loop.inbox)
        if self._loop is loop:
            self._loop = None
        if loop in self._spares:
            self._spares.remove(loop)

    def found_blocking(self, step: str) -> None:
        """From now on, give each body of this step a separate loop."""
        self._blocking.add(step)


class OneLoop(OwnLoops):
    """A single event loop for all asyncio bodies, because their clients, connections and locks
    only work in the loop that first used them. While a body blocks the loop, the others wait.
    """

    _reminded: LoopThread | None = None
    """The loop that was offered the waiting jobs again, until it has seen them."""

    def _try_others(self, waiting: list[Job]) -> None:
        """Offer the jobs to the same loop again: other code may have cancelled their tasks before
        they began. The loop is replaced only if it has ended because its lifespan failed.
        """
        if self._loop is None:
            with suppress(RuntimeError):  # no more threads: the next look tries again
                self._loop = self._free()
        if self._loop is not None and self._loop is not self._reminded:
            self._reminded = self._loop
            for job in waiting:
                self._loop.inbox.put(self._loop.begin, job)
            # Wait for this round trip before offering again, or a blocked loop's inbox would keep
            # growing.
            self._loop.inbox.put(self._back.put, self._reminder_seen)

    def _reminder_seen(self) -> None:
        self._reminded = None

    def found_blocking(self, step: str) -> None:
        """See ``LoopOwner``. The step stays in this loop."""
