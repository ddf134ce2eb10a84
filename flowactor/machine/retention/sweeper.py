"""Deletes the obsolete rows of open runs in batches. Since level 5.

A dropped history or actor collection of more than 256 rows is hidden immediately, and deleted at
256 rows per 20 ms. Each entry also deletes as many rows as it added, so deletion keeps up.

**Why.** Retention covers only closed runs, and deleting 200,000 rows in one entry would block the
group for over half a second. Generation numbers in keys would make actor code depend on the group's
level. A timer for each stored answer to an update (``old_answers`` deletes these) would wake idle
groups.

**Costs.**

- Hidden rows move with their hash slot. If the run ends first, they stay until it is deleted.
- A query that overlaps the clearing of a large collection fails with ``Unavailable``, which clients
  retry.
- Answers from a run's first history are kept, and reminders are deleted in one entry.
- The actors behind queues and schedules never expire.
"""

from collections.abc import Iterable
from typing import Final

from flowactor.identity import RunId
from flowactor.limits import SWEEP_NS, SWEEP_ROWS
from flowactor.machine.actors.lifecycle import KeyedActors
from flowactor.machine.live_state import LiveState


class Sweeper:
    """Works through truncated histories, cleared collections and backlogs of failed messages. The
    work of a run that is frozen for a move to another group is suspended, and migrates with the
    run.
    """

    def __init__(self, live: LiveState, actors: KeyedActors) -> None:
        self._live: Final = live
        self._actors: Final = actors
        self._history: Final = live.history
        self._cleared: Final = actors.rows.cleared
        self._failed: Final = actors.failed

    @property
    def next_due_ns(self) -> int | None:
        """The time at which the next log entry is needed."""
        old = self._history.old
        cleared = self._cleared.by_run
        has_rows = (old or cleared) and self._first((*old, *cleared))
        if has_rows or (self._failed.backlogs and self._first_backlog()):
            return (self._live.clock_ns // SWEEP_NS + 1) * SWEEP_NS
        return None

    def sweep(self, before_ns: int) -> None:
        """Delete rows at the end of a log entry. ``before_ns`` is the time of the previous entry.

        The first entry of each period deletes one batch. Every entry also deletes as many rows as
        it added, so that deletion keeps up with any load.
        """
        live = self._live
        history = self._history
        cleared = self._cleared
        added = cleared.added
        cleared.added = 0
        is_new_period = live.clock_ns // SWEEP_NS > before_ns // SWEEP_NS
        if self._failed.backlogs and is_new_period:
            self._continue_backlogs()
        if not (history.old or cleared.by_run):
            return
        # ``ordinals`` is at least the number of history rows that this entry has added. The factor
        # is 1, except in simulations with small batches.
        budget = (added + live.journal.ordinals) * live.batch_rows // SWEEP_ROWS
        if is_new_period:
            budget += live.batch_rows
        while budget and (run_id := self._first(cleared.by_run)):
            budget -= cleared.sweep(run_id, budget)
            if run_id not in cleared.by_run:
                # The clearing has kept the actor active. Restart its idle timer.
                self._actors.resumed(live.open[run_id])
        while budget and (run_id := self._first(history.old)):
            budget -= history.sweep(run_id, budget)

    def _continue_backlogs(self) -> None:
        """Redeliver or discard the next batch of one actor's failed messages."""
        if run_id := self._first_backlog():
            run = self._live.open[run_id]
            self._failed.sweep(run, self._live.batch_rows)
            if run_id not in self._failed.backlogs:
                self._actors.resumed(run)

    def _first_backlog(self) -> RunId | None:
        return min(filter(self._failed.can_continue, self._failed.backlogs), default=None)

    def _first(self, runs: Iterable[RunId]) -> RunId | None:
        """Return the lowest of these run ids whose run is loaded, so that all replicas choose
        alike.
        """
        return min((run_id for run_id in runs if run_id in self._live.open), default=None)
