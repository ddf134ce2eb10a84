"""Runs the steps with ``process=True`` in child processes. They run in parallel, and are killed
with everything that they have started when they are cancelled.

Each process runs one attempt at a time, in its main thread (``link``). An attempt goes to
an idle process, or to a new one while the pool has room. Otherwise it waits for its turn
(``order``).

**Extra processes.** Unless the user has chosen the size, a queue that has had no process for two
seconds gets one beyond the size. Otherwise a few long reports would hold up every other queue. Such
a process serves only queues that have no other, so there is less than one for each queue. Reserving
a process instead would halve the rate of a single queue on two cores.

**Trouble before the body.** An attempt that has not begun never fails because of its process. If
the process cannot load the code (``setups``), dies or is frozen, the attempt waits for another one,
and ``waits`` tells operators why. Imports have no time limit, because a large project may need
minutes. The attempt is only offered to other processes as well.

**Sending ahead.** The node's event loop may be busy for much longer than a short attempt takes. So
short attempts are sent *ahead* to busy processes, which then continue without the node. Such an
attempt has not begun: its time limit is not running, and the node can take it back
(``tickets``). It does that when:

- another process has nothing to do, or the attempt in front turns out to be slow;
- a more urgent attempt arrives, or one of another queue;
- the process is about to be killed, has died, or is recycled;
- the node begins to drain, or the attempt's run is about to change its owner.

An attempt that must not be repeated is never sent ahead. It passes its gate (``attempts.gate``)
once a process has loaded its code and is reserved for it.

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
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cached_property
from itertools import islice
from typing import Final

import trio

from flowactor.concurrency.cpu_limit import usable_cpus
from flowactor.steps.attempts.endings import withdrawal
from flowactor.steps.jobs import Job
from flowactor.steps.outcomes import Outcome
from flowactor.steps.processes.link import ProcessLink, code_of, not_started
from flowactor.steps.processes.order import Entry, Line, ProcessOrder, may_overtake
from flowactor.steps.processes.setups import Code, FailedSetups, SetupFailure
from flowactor.steps.worker import MAIN_GUARD_ADVICE, Ending, Recycling
from flowactor.transport.contacts import Contact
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
_STARVED_SECONDS: Final = 2.0
"""A queue that has had no process for this long gets an extra one, or is reported."""
_FROZEN_SECONDS: Final = 5.0
"""A process that has not read its job after this time is replaced."""
_SLOW_LOADING_SECONDS: Final = 30.0
"""After this time, an attempt no longer waits for the one process that is loading its code."""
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
        size: how many workers there are at most. None means one for each usable CPU, and
            the extra ones.
        recycling: checked after each attempt.
        is_stopping: returns whether the node or worker has begun to drain. Call ``wake`` then.
        share: returns how many of the machine's CPUs belong to this pool. None means all.
        contact: how the workers reach the cluster.
    """

    cancels = True

    def __init__(
        self,
        tasks: trio.Nursery,
        size: int | None,
        recycling: Recycling,
        is_stopping: Callable[[], bool],
        share: Callable[[int], int] | None,
        contact: Contact | None = None,
    ) -> None:
        self._contact: Final = contact
        self._share: Final = share
        self._is_stopping: Final = is_stopping
        self._recycling: Final = recycling
        self._tasks: Final = tasks
        self._given_size: Final = size
        self._order: Final = ProcessOrder[Job]()
        self._links: list[ProcessLink] = []
        self._setups: Final = FailedSetups()
        self._starved_since: dict[Line[Job], float] = {}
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
        if self._given_size is not None:
            return self._given_size
        return usable_cpus() if self._share is None else max(1, self._share(usable_cpus()))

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
            if link.held is entry:
                link.take_back()
            elif entry in link.entries and link.interrupt(entry):
                job.grace_seconds = math.inf  # its caller must not continue beside its programs
        if self._order.take(entry):
            self._settle_unbegun(entry, None)
        self.wake()

    def waits(self) -> list[tuple[int, str]]:
        """The waits that need an operator: how many attempts wait, and the error of their set-up.
        Without an error, other queues occupy all processes.
        """
        now = trio.current_time()
        slow = {link.loading for link in self._links if now >= link.since + _SLOW_LOADING_SECONDS}
        counts = Counter[str]()
        for entry in self._unsent_entries():
            code = code_of(entry.item)
            if error := self._setups.error_of(code):
                counts[error] += 1
            elif code in slow:
                counts[f"loading {code} has taken over {_SLOW_LOADING_SECONDS:g} seconds"] += 1
            elif now >= self._starved_since.get(entry.line, now) + _STARVED_SECONDS:
                counts[""] += 1
        return [(count, error) for error, count in counts.items()]

    def _unsent_entries(self) -> list[Entry[Job]]:
        return [*self._order.waiting(), *(link.held for link in self._links if link.held)]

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
        assert job.evidence is not None, "processes are not simulated"
        if ending.was_signalled:
            job.evidence.note()
        else:
            job.evidence.rule_out()  # no signal to this process can have reached its body
        job.settle(ending.outcome)

    def note_loaded(self, code: Code) -> None:
        """See ``Pool``."""
        if self._setups.error_of(code):
            _LOGGER.info("a process has loaded %s, so its steps and tasks run again", code)
        self._setups.note_success(code)
        self.wake()

    def note_setup_failure(self, code: Code, failure: SetupFailure) -> None:
        """See ``Pool``. A failure that repeats is logged only once."""
        is_expected = self._is_closed or self._is_stopping()
        if failure.summary != self._setups.error_of(code) and not is_expected:
            _LOGGER.warning(
                "a process could not load %s: %s. The steps and tasks that need it wait, and new"
                " processes keep trying.\n%s",
                code,
                failure.summary,
                failure.traceback or MAIN_GUARD_ADVICE,
            )
        self._setups.note_failure(code, failure.summary, trio.current_time())

    def next_reading(self, link: ProcessLink) -> float:
        """See ``Pool``. The links read at the same time, unless one would run out of work."""
        now = trio.current_time()
        due = now + min(_COLLECTING_SECONDS, _expected_seconds(link) / 2)
        if self._reading_at <= now:
            self._reading_at = due
        return min(due, self._reading_at)

    def _settle_unbegun(self, entry: Entry[Job], outcome: Outcome | None) -> None:
        job = entry.item
        assert job.evidence is not None, "processes are not simulated"
        self._order.remove(entry, None)
        job.evidence.rule_out()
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
        """Return the time at which this must be called again, even without news."""
        now = trio.current_time()
        for link in self._links:
            self._take_back_if_slow(link, now)
        self._links = [link for link in self._links if link.is_needed]
        if self._is_stopping():
            self._withdraw_unbegun()
        self._employ_free_processes(now)
        for link in self._links:
            if link.held is not None and link.loading is None and link.is_usable:
                # The start of an attempt that must not be repeated is recorded only now.
                gate = link.held.item.gate
                if gate is None or gate.opened.done:
                    link.add(link.held)
                else:
                    gate.ask(self.wake)
        quick = [x for x in self._links if x.entries and now < x.since + _SHORT_SECONDS]
        self._send_ahead(quick)
        for link in self._links:
            link.flush()
        starved = [line for line in self._order.lines() if line.is_starved]
        self._starved_since = {line: self._starved_since.get(line, now) for line in starved}
        return min((time for time in self._times_to_look() if time > now), default=math.inf)

    def _times_to_look(self) -> Iterator[float]:
        yield from self._setups.retry_times()
        for since in self._starved_since.values():
            yield since + _STARVED_SECONDS
        for link in self._links:
            if len(link.entries) > 1:
                yield link.since + _SHORT_SECONDS
            if link.entries or link.loading:
                yield link.since + _FROZEN_SECONDS
            if link.loading:
                yield link.since + _SLOW_LOADING_SECONDS

    def _take_back_if_slow(self, link: ProcessLink, now: float) -> None:
        if len(link.entries) > 1 and now >= link.since + _SHORT_SECONDS:
            link.take_back()
        if now >= link.since + _FROZEN_SECONDS and link.is_usable:
            link.discard_if_frozen()
        if link.loading and now >= link.since + _SLOW_LOADING_SECONDS:
            link.take_back()
            # It may hang for good, and must not keep its place once nobody needs the code.
            if all(code_of(each.item) != link.loading for each in self._unsent_entries()):
                link.discard()

    def _withdraw_unbegun(self) -> None:
        """Give back the attempts that have not begun, if the drain would wait long for them."""
        for link in self._links:
            if any(entry and withdrawal(entry.item.info) for entry in (*link.entries, link.held)):
                link.take_back()
        for entry in self._order.waiting():
            job = entry.item
            if (failure := withdrawal(job.info)) and self._order.take(entry):
                self._settle_unbegun(entry, failure)

    def _employ_free_processes(self, now: float) -> None:
        """Give an attempt to each idle process, and to new ones while the pool has room."""
        while True:
            idle = [link for link in self._links if link.is_idle]
            if len(self._links) - len(idle) < self._size:
                entry = self._next_for(idle, now) or self._reclaim(idle, now)
            else:
                entry = self._next_beyond_size(idle, now)
            if entry is None:
                return
            if self._withdraw_if_leaving(entry):
                continue
            code = code_of(entry.item)
            try:
                # The one that was used last is preferred, so that the others can exit.
                link = max(idle, key=lambda x: (code in x.loaded, x.since), default=None)
                link = link or self._start_process()
            except OSError as error:  # too many open files
                self.note_setup_failure(code, not_started(error))
            else:
                self._order.take(entry)
                link.hold(entry)

    def _withdraw_if_leaving(self, entry: Entry[Job]) -> bool:
        """Give back a waiting attempt instead of beginning it, if its run is about to change its
        owner and would have to wait long for it.
        """
        info = entry.item.info
        is_leaving = getattr(info.reporter, "should_finish", False)
        if is_leaving and (failure := withdrawal(info)):
            self._order.take(entry)
            self._settle_unbegun(entry, failure)
            return True
        return False

    def _next_for(self, idle: list[ProcessLink], now: float) -> Entry[Job] | None:
        """Return the first attempt that one of these processes, or a new one, may get."""
        if not self._setups:
            return self._order.first(self._occupying())
        loaded = {code for link in idle for code in link.loaded}
        loading = {link.loading for link in self._links}

        def accepts(job: Job) -> bool:
            code = code_of(job)
            is_being_loaded = code in loading
            return code in loaded or self._setups.may_load(
                code, now, is_being_loaded=is_being_loaded
            )

        return self._order.first(self._occupying(), accepts)

    def _next_beyond_size(self, idle: list[ProcessLink], now: float) -> Entry[Job] | None:
        """Return the attempt that gets an extra process, because its queue has none."""
        if self._given_size is not None:
            return None
        if not idle:
            has_room = len(self._links) < self._size + len(self._order.lines()) - 1
            sinces = [since for line, since in self._starved_since.items() if line.is_starved]
            if not has_room or now < min(sinces, default=now) + _STARVED_SECONDS:
                return None
        entry = self._next_for(idle, now)
        return entry if entry is not None and entry.line.is_starved else None

    def _reclaim(self, idle: list[ProcessLink], now: float) -> Entry[Job] | None:
        """Take back what was sent ahead to the busiest process, or waits for code that an idle
        process has loaded already. Return the first attempt.
        """
        for link in sorted(self._links, key=lambda each: -len(each.entries)):
            if len(link.entries) > 1 or any(link.loading in each.loaded for each in idle):
                link.take_back()
                if entry := self._next_for(idle, now):
                    return entry
        return None

    def _start_process(self) -> ProcessLink:
        link = ProcessLink(self, self._recycling, self._contact)
        self._tasks.start_soon(link.live, name="worker process")
        self._links.append(link)
        return link

    def _send_ahead(self, links: list[ProcessLink]) -> None:
        """Deal the waiting attempts out to these busy processes, for as long as they are short."""
        while links:
            link = min(links, key=lambda each: len(each.entries))
            entry = self._order.first(self._occupying(but=link))
            if entry is not None and _may_go_ahead(entry, link):
                self._order.take(entry)
                link.add(entry)
            else:
                links.remove(link)

    def _occupying(self, but: ProcessLink | None = None) -> list[Line[Job]]:
        """Return a line for each busy process."""
        lasts = (x.entries[-1] if x.entries else x.held for x in self._links if x is not but)
        return [entry.line for entry in lasts if entry is not None]


def _may_go_ahead(entry: Entry[Job], link: ProcessLink) -> bool:
    return (
        link.is_ready_for_more
        and code_of(entry.item) in link.loaded
        and not entry.item.info.is_at_most_once
        and len(link.entries) < _SENT_MAX
        and entry.line.last_seconds < _SHORT_SECONDS
        and _expected_seconds(link) < _SHORT_SECONDS
    )


def _expected_seconds(link: ProcessLink) -> float:
    return sum(entry.line.last_seconds for entry in link.entries)
