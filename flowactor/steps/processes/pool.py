"""Runs the steps with ``process=True`` in child processes. They run in parallel, and are killed
with everything that they have started when they are cancelled.

Each process runs one attempt at a time, in its main thread (``link``). An attempt goes to
an idle process, or to a new one while the pool has room. Otherwise it waits for its turn
(``order``).

**Sending ahead.** The node's event loop may be busy for much longer than a short attempt takes. So
short attempts are sent *ahead* to busy processes, which then continue without the node. Such an
attempt has not begun: its time limit is not running, and the node can take it back
(``tickets``). It does that when:

- another process has nothing to do, or the attempt in front turns out to be slow;
- a more urgent attempt arrives, or one of another queue;
- the process is about to be killed, has died, or is recycled;
- the node begins to drain.

An at-most-once attempt is never sent ahead.

While a process has attempts ahead, the node reads its reports only when about half of that work is
done. Their outcomes then share wake-ups and log entries. The process itself holds nothing back, so
its death loses no outcome.

**Why our own pool.** ``trio-parallel`` kills only the worker, and its workers cannot use
``multiprocessing``. ``ProcessPoolExecutor`` cannot cancel a running job, and one dead worker breaks
the pool. A cleanup thread would not survive a crash, and killing the process group would miss
programs that start their own session.

**Why not threads in each process.** They would suit attempts that wait, but none of them could be
killed alone.
"""

import logging
import math
from collections.abc import Callable
from functools import cached_property
from itertools import islice
from typing import Final

import trio

from flowactor.concurrency.cpu_limit import usable_cpus
from flowactor.steps.jobs import Job
from flowactor.steps.outcomes import Outcome
from flowactor.steps.processes.link import ProcessLink, not_started
from flowactor.steps.processes.order import Entry, ProcessOrder, may_overtake
from flowactor.steps.stopping import Disturbed, withdrawal
from flowactor.steps.worker import Ending, Recycling
from flowactor.workflow import StepCall, StepInfo

_LOGGER: Final = logging.getLogger("flowactor")
_SHORT_SECONDS: Final = 0.25
"""An attempt is sent ahead only if it is expected to begin within this time, and to take less than
this. Beside a slower attempt, a round trip to the node hardly matters.
"""
_COLLECTING_SECONDS: Final = 0.04
"""For how long the reports of a process may stay unread while it has more work."""
_SENT_MAX: Final = 32
"""The attempts that one process may hold. Their tickets must fit into one atomic write."""
_ADVICE_SECONDS: Final = 20.0
_ADVICE_CPU_SHARE: Final = 0.2
"""The pool is too small if attempts use less than this share of a core, over that much of their
time, while others are waiting.
"""


class WorkerProcesses:
    """A ``BodyRunner`` with a pool of worker processes. They start when they are needed, and are
    kept for the next steps.

    Args:
        tasks: runs the pool's own task, and one for each worker, which ends it with the node.
        size: how many workers there are at most. None means one for each usable CPU.
        recycling: checked after each attempt.
        is_stopping: returns whether the node or worker has begun to drain. Call ``wake`` then.
    """

    cancels = True

    def __init__(
        self,
        tasks: trio.Nursery,
        size: int | None,
        recycling: Recycling,
        is_stopping: Callable[[], bool],
    ) -> None:
        self._is_stopping: Final = is_stopping
        self._recycling: Final = recycling
        self._tasks: Final = tasks
        self._given_size: Final = size
        self._order: Final = ProcessOrder[Job]()
        self._links: list[ProcessLink] = []
        self._has_news = trio.Event()
        self._reading_at = -math.inf
        self._is_serving = self._is_closed = False
        self._may_warn = recycling != Recycling()
        self._may_advise = size is None
        # The totals of the recent attempts that have ended while others were waiting.
        self._contended_seconds = self._contended_cpu_seconds = 0.0

    def note_thread(self, call: StepCall, info: StepInfo) -> None:
        """Warn once if a body runs in a thread, while there has been no process to recycle."""
        if self._may_warn and not call.name.startswith("flowactor."):
            self._may_warn = False
            _LOGGER.warning(
                "--recycle-after and --recycle-above have no effect on %s, because it runs in a"
                " thread. To have its memory released, give it %s",
                f"the task {info.task}" if info.task else f"step {call.name}",
                'the option "process": True' if info.task else "process=True",
            )

    @cached_property
    def _size(self) -> int:
        return self._given_size or usable_cpus()

    def begin(self, job: Job) -> None:
        """See ``BodyRunner``. The time limit begins when a process has imported the function."""
        self._may_warn = False
        if not self._is_serving:
            self._tasks.start_soon(self._serve, name="worker processes")
            self._is_serving = True
        job.take(self)
        job.begun = math.inf  # until its process reports that the body begins
        place = job.info.place
        queue, priority = ("", 0) if place is None else (place.queue, place.priority)
        new = job.running = self._order.add(job, queue, priority)
        for link in self._links:
            if any(may_overtake(new, ahead) for ahead in islice(link.entries, 1, None)):
                link.take_back()
        self.wake()

    def cancel(self, job: Job, taker: object) -> None:  # noqa: ARG002
        """See ``BodyRunner``."""
        entry: Entry[Job] = job.running
        for link in self._links:
            link.deliver(entry)
            if entry in link.entries and link.interrupt(entry):
                job.grace_seconds = math.inf  # its caller must not continue beside its programs
        if self._order.take(entry):
            self._settle_unbegun(entry, None)
        self.wake()

    # -- what the links report --------------------------------------------------------------------

    def wake(self) -> None:
        """Hand out the waiting attempts soon. All news of one pass of the loop share that."""
        self._has_news.set()

    def put_back(self, entry: Entry[Job]) -> None:
        """See ``Pool``."""
        self._order.put_back(entry)

    def finish(self, entry: Entry[Job], ending: Ending) -> None:
        """See ``Pool``."""
        job = entry.item
        if self._is_closed and not job.is_given_up:
            self._order.put_back(entry)  # a stop is not an outcome, and ``cancel`` follows
            return
        self._order.remove(entry, ending.seconds)
        self._advise_if_mostly_waiting(ending)
        self.wake()
        assert job.disturbances is not None, "processes are not simulated"
        if isinstance(ending.outcome, Disturbed):
            job.disturbances.note_disturbance()
            job.settle(ending.outcome.failure)
        else:
            job.disturbances.rule_out()  # nothing in this process can have disturbed it
            job.settle(ending.outcome)

    def next_reading(self, link: ProcessLink) -> float:
        """See ``Pool``. The links read at the same time, unless one would run out of work."""
        now = trio.current_time()
        due = now + min(_COLLECTING_SECONDS, _expected_seconds(link) / 2)
        if self._reading_at <= now:
            self._reading_at = due
        return min(due, self._reading_at)

    def _settle_unbegun(self, entry: Entry[Job], outcome: Outcome | None) -> None:
        job = entry.item
        assert job.disturbances is not None, "processes are not simulated"
        self._order.remove(entry, None)
        job.disturbances.rule_out()
        job.settle(outcome)

    def _advise_if_mostly_waiting(self, ending: Ending) -> None:
        """Say once that the default size does not suit attempts that hardly use the CPU."""
        if not self._may_advise or self._order.first() is None:
            return
        self._contended_seconds += ending.seconds
        self._contended_cpu_seconds += ending.cpu_seconds
        if self._contended_seconds < _ADVICE_SECONDS:
            return
        share = self._contended_cpu_seconds / self._contended_seconds
        self._contended_seconds = self._contended_cpu_seconds = 0.0
        if share < _ADVICE_CPU_SHARE:
            self._may_advise = False
            _LOGGER.info(
                "tasks or steps are waiting for one of the %d processes, although each process"
                " uses only %d %% of a core. To run more of them at once, raise --processes",
                self._size,
                round(100 * share),
            )

    # -- handing attempts out ---------------------------------------------------------------------

    async def _serve(self) -> None:
        try:
            while True:
                self._has_news = trio.Event()
                with trio.move_on_at(self._hand_out()):
                    await self._has_news.wait()
        finally:
            self._is_closed = True

    def _hand_out(self) -> float:
        """Return the time at which an attempt with others behind it will turn out to be slow."""
        self._links = [link for link in self._links if link.is_needed]
        slow_since = trio.current_time() - _SHORT_SECONDS
        for link in self._links:
            if len(link.entries) > 1 and link.since <= slow_since:
                link.take_back()
        if self._is_stopping():
            self._withdraw_tasks()
        self._employ_free_processes()
        quick = [link for link in self._links if link.entries and link.since > slow_since]
        self._send_ahead(quick.copy())
        for link in self._links:
            link.flush()
        sinces = [link.since for link in quick if len(link.entries) > 1]
        return min(sinces, default=math.inf) + _SHORT_SECONDS

    def _withdraw_tasks(self) -> None:
        """Give back the tasks that have not begun, so that the drain does not wait for them."""
        for link in self._links:
            if any(entry.item.info.task for entry in link.entries):
                link.take_back()
        for entry in self._order.waiting():
            job = entry.item
            if (failure := withdrawal(job.call, job.info)) and self._order.take(entry):
                self._settle_unbegun(entry, failure)

    def _employ_free_processes(self) -> None:
        """Give an attempt to each idle process, and to new ones while the pool has room."""
        while True:
            idle = [link for link in self._links if link.is_usable and not link.entries]
            if not idle and len(self._links) >= self._size:
                return
            if (entry := self._first_for(None) or self._reclaim()) is None:
                return
            self._order.take(entry)
            try:
                # The one that was used last is preferred, so that the others can exit.
                link = max(idle, key=lambda each: each.since) if idle else self._start_process()
            except OSError as error:  # too many open files
                self._settle_unbegun(entry, not_started(entry.item.info, error))
            else:
                link.add(entry)

    def _reclaim(self) -> Entry[Job] | None:
        """Take back what was sent ahead to the busiest process, and return the first attempt."""
        for link in sorted(self._links, key=lambda each: -len(each.entries)):
            if len(link.entries) > 1:
                link.take_back()
                if entry := self._first_for(None):
                    return entry
        return None

    def _start_process(self) -> ProcessLink:
        link = ProcessLink(self, self._recycling)
        self._tasks.start_soon(link.live, name="worker process")
        self._links.append(link)
        return link

    def _send_ahead(self, links: list[ProcessLink]) -> None:
        """Deal the waiting attempts out to these busy processes, for as long as they are short."""
        while links:
            link = min(links, key=lambda each: len(each.entries))
            entry = self._first_for(link)
            if entry is not None and _may_go_ahead(entry, link):
                self._order.take(entry)
                link.add(entry)
            else:
                links.remove(link)

    def _first_for(self, link: ProcessLink | None) -> Entry[Job] | None:
        """Return the attempt that a process should get next. None stands for a free process."""
        others = [each for each in self._links if each.entries and each is not link]
        return self._order.first([each.entries[-1].line for each in others])


def _may_go_ahead(entry: Entry[Job], link: ProcessLink) -> bool:
    return (
        link.is_ready_for_more
        and not entry.item.info.is_at_most_once
        and len(link.entries) < _SENT_MAX
        and entry.line.last_seconds < _SHORT_SECONDS
        and _expected_seconds(link) < _SHORT_SECONDS
    )


def _expected_seconds(link: ProcessLink) -> float:
    return sum(entry.line.last_seconds for entry in link.entries)
