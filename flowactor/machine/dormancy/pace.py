"""Limits how fast timers wake dormant runs, and measures how much that has delayed a run.

Without a limit, a million timers at midnight would fill the memory, and all other work would queue
behind them. So each wake-up costs a span of log time, which grows with the load. A busy run is
*active* if it has recently woken or had an activation. With 500 active runs a wake-up costs 4 ms,
so 250 runs wake per second. If the group finishes them faster than that, fewer are active, and the
pace rises. Runs that wait for the engine weigh more than runs in a step. Unused time is saved up
for ``WAKES_AT_ONCE_MAX`` wake-ups, so a few timers always fire on time.

The state does not show whether a step is executing, or is waiting for a worker or a slot. But a run
that has made no progress for ``ACTIVE_RUN_NS`` gives the engine no work, so it does not count as
active. If its step takes CPU time from the engine, the unread inboxes of other runs show that.

A run's timeouts are extended by the delay that this limit has caused. That excludes any *outage*, a
long period without log entries, because the timers of a loaded run would not have fired then
either.
"""

import math
from collections.abc import Iterator
from typing import Final

from flowactor.identity import RunId
from flowactor.levels import TIMELY_WAKING
from flowactor.limits import (
    ACTIVE_RUN_NS,
    BUSY_RUNS_PER_VOTER,
    WAKE_NS_MAX,
    WAKE_NS_MIN,
    WAKE_NS_PER_BUSY_RUN,
    WAKE_NS_PER_UNREAD_INBOX,
    WAKES_AT_ONCE_MAX,
)
from flowactor.machine.live_state import LiveState
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.schema import declare_table
from flowactor.machine.rows.tables import META_KEY

WAKE_PACE: Final = declare_table("wake_pace", (("name", "TEXT"),), (("spent_ns", "INTEGER"),))
"""One row, with the log time up to which wake-ups have been paid for."""
WAKE_OUTAGES: Final = declare_table(
    "wake_outages", (("after_ns", "INTEGER"), ("until_ns", "INTEGER"))
)
"""The outages. Each is kept until all runs that fell due by its end have woken."""

_OUTAGE_NS_MIN: Final = WAKES_AT_ONCE_MAX * WAKE_NS_MAX
"""Twice the longest pause between two entries that the pace itself can cause."""


class WakePace:
    """The budget for wake-ups in one group.

    Attributes:
        previous_ns: the log time before the current entry. The machine sets it.
    """

    def __init__(self, rows: ChainedRows, live: LiveState, ownership: Ownership) -> None:
        self._rows: Final = rows
        self._live: Final = live
        self._ownership: Final = ownership
        # The log time up to which wake-ups have been paid for. The gap to the clock is the budget.
        self._spent_ns: int = (rows.get(WAKE_PACE.name, META_KEY) or (0,))[0]
        self._outages: Final = rows.scan(WAKE_OUTAGES.name)
        self.previous_ns = live.clock_ns

    @property
    def cost_ns(self) -> int:
        """The time between two wake-ups that the group can sustain at present."""
        cost_ns = self._counted_runs() * WAKE_NS_PER_BUSY_RUN
        if cost_ns < WAKE_NS_MAX:
            cost_ns += self._live.load.count_unread() * WAKE_NS_PER_UNREAD_INBOX
        return min(max(cost_ns, WAKE_NS_MIN), WAKE_NS_MAX)

    def _counted_runs(self) -> int:
        """The number of active runs, or of busy runs beyond the owners' limit if that is higher."""
        live = self._live
        if live.level < TIMELY_WAKING:
            return live.load.total
        excess = live.load.total - BUSY_RUNS_PER_VOTER * len(self._ownership.voters)
        return max(live.load.count_active(live.clock_ns - ACTIVE_RUN_NS), excess)

    @property
    def next_ns(self) -> int:
        """When the budget will be large enough to justify another log entry."""
        return self._spent_ns + WAKES_AT_ONCE_MAX // 2 * self.cost_ns

    def take_due(self) -> Iterator[RunId]:
        """Yield as many of the runs that are due as the budget allows, earliest first."""
        clock_ns = self._live.clock_ns
        wake_times = self._live.dormant.wake_times
        cost_ns = self.cost_ns
        self._spent_ns = max(self._spent_ns, clock_ns - WAKES_AT_ONCE_MAX * cost_ns)
        while self._spent_ns + cost_ns <= clock_ns and (due := wake_times.pop(clock_ns)):
            self._spent_ns += cost_ns
            run_id, _ = due
            yield run_id
        self._rows.put(WAKE_PACE.name, META_KEY, (self._spent_ns,))
        if self._live.level >= TIMELY_WAKING:
            self._update_outages()

    def unpaced_ns(self, due_ns: int) -> int:
        """When a timer that is due by now would have fired if its run had been in memory."""
        for after_ns, until_ns in (*self._outages, (self.previous_ns, self._live.clock_ns)):
            if after_ns < due_ns <= until_ns:
                return int(until_ns)
        return due_ns

    def _update_outages(self) -> None:
        """Remember an outage that this entry ends, until the last run that it concerns wakes."""
        clock_ns = self._live.clock_ns
        first_due_ns = self._live.dormant.wake_times.next_ns or math.inf
        while self._outages and self._outages[0][1] < first_due_ns:
            self._rows.put(WAKE_OUTAGES.name, self._outages.pop(0), None)
        outage = (self.previous_ns, clock_ns)
        is_long = clock_ns - self.previous_ns >= _OUTAGE_NS_MIN
        if is_long and first_due_ns <= clock_ns and outage not in self._outages:
            self._outages.append(outage)
            self._rows.put(WAKE_OUTAGES.name, outage, ())
