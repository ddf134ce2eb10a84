"""Deletes closed runs, on request or when their retention period ends. Since level 4.

A deleted run disappears immediately. Its history and its other unbounded rows are deleted in
batches, and the table ``remains`` lists the runs that still have such rows. Nothing refers to these
rows any more, so they are never migrated.

Each entry may delete as many runs as it closed, so the backlog cannot grow with the load. The
outgoing messages of a deleted run are still delivered. Each run gets a copy of the app's retention
period when it starts.

**Why.** Deleting a run frees its id, so all replicas must agree on the moment. Batches keep a large
backlog from stalling the group. If a new retention period applied to existing runs, one bad
deployment could delete them all. A full ``VACUUM`` would block writes and need twice the space.

**Costs.** The batch size is fixed by the level, and cannot be configured. A backlog adds 50 empty
log entries per second. Run ids are random, so deleting a small share of the runs frees few whole
pages.

**What a change must preserve.** Even a change to the order or size of batches needs a new level.
Tables are found by the form of their key, so a new table with rows of closed runs must begin its
key with ``run_id``, or with ``slot`` (the hash slot of the workflow id) and ``run_id``. A
``RowWrite`` with the value None deletes its row.
"""

from collections.abc import Callable, Container, Iterator
from itertools import islice
from typing import Any, Final

from flowactor.identity import RunId, slot_of
from flowactor.levels import REMEMBERED_FORKS
from flowactor.limits import NANOSECONDS, SWEEP_NS, SWEEP_ROWS, SWEEP_RUNS
from flowactor.machine.actors.rows import ACTOR_STATE, FRESH_ENTRIES
from flowactor.machine.forks.lineage import ORIGINS, NotedFork
from flowactor.machine.history import HISTORY
from flowactor.machine.live_state import LiveState
from flowactor.machine.messages.outbox import OUTBOX
from flowactor.machine.messages.relations import CHILDREN, WATCHERS
from flowactor.machine.notices import RunDeleted
from flowactor.machine.retention.index import ATTRIBUTES, FILING_RECORDS
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.run_records import resident_tables
from flowactor.machine.rows.schema import LOWEST, RUN_ID, Columns, all_tables, declare_table
from flowactor.machine.rows.tables import (
    OPEN_RUNS,
    RUNS,
    WORKFLOWS,
    history_length,
    summary_from_values,
)
from flowactor.machine.runs.counters import REFUSED_ENDS, SUSPICION
from flowactor.machine.runs.inbox import INBOX
from flowactor.machine.runs.steps import STEPS
from flowactor.machine.runs.timers import TIMERS
from flowactor.ports import RowWrite

REMAINS: Final = declare_table(
    "remains", (("deleted_run_id", "TEXT"),), (("history_length", "INTEGER"),), order=52
)


# An actor expires only after its state has been deleted, so its tables belong here too.
_ONLY_WHILE_OPEN: Final = (
    *(OPEN_RUNS, INBOX, STEPS, TIMERS, REFUSED_ENDS, SUSPICION),
    *(CHILDREN, WATCHERS, FRESH_ENTRIES, ACTOR_STATE),
)
_HANDLED_ELSEWHERE: Final = (FILING_RECORDS, ATTRIBUTES, HISTORY, OUTBOX)
"""Messages in the outbox are delivered even if their sender has been deleted."""


def _searched_tables() -> dict[str, Columns]:
    """The keys of the tables in which a closed run may have rows, by table name."""
    skipped = {table.name for table in (*_ONLY_WHILE_OPEN, *_HANDLED_ELSEWHERE)}
    # Resident tables are kept in memory, and have rows only for open runs.
    skipped.update(resident_tables())
    return {table.name: table.key for table in all_tables() if table.name not in skipped}


class Deletion:
    """Deletes a run's rows from every table whose key begins with ``run_id``, or with ``slot`` and
    ``run_id``.

    Args:
        prepare: makes all applied changes readable through ``rows``.

    Attributes:
        unfinished: the deleted runs that still have rows.
    """

    def __init__(self, rows: RowOverlay, live: LiveState, prepare: Callable[[], None]) -> None:
        self._rows: Final = rows
        self._live: Final = live
        self._retention: Final = live.retention
        self._prepare: Final = prepare
        keys = _searched_tables().items()
        # Tables by the form of their key: (run_id), (run_id, ...) and (slot, run_id, ...).
        self._single: Final = [name for name, key in keys if key == (RUN_ID,)]
        self._many: Final = {name: key for name, key in keys if key[0] == RUN_ID and key[1:]}
        self._by_slot: Final = {name: len(key) for name, key in keys if key[1:2] == (RUN_ID,)}
        self.unfinished: Final[set[RunId]] = {row[0] for row in rows.scan(REMAINS.name)}

    @property
    def next_due_ns(self) -> int | None:
        """The time at which the next log entry is needed. Runs that expire in the same second share
        an entry.
        """
        clock_ns = self._live.clock_ns
        due_ns = clock_ns if self.unfinished else self._retention.expiries.next_ns
        if due_ns is None:
            return None
        # Round up to the next sweep period if there is a backlog, and else to the next second.
        period_ns = SWEEP_NS if due_ns <= clock_ns else NANOSECONDS
        return (max(due_ns, clock_ns) // period_ns + 1) * period_ns

    def sweep(self, before_ns: int) -> None:
        """Delete rows at the end of a log entry. ``before_ns`` is the time of the previous entry.

        The first entry of each period deletes one batch. Every entry may also delete as many runs
        as it closed, so that deletion keeps up with any load.
        """
        retention = self._retention
        clock_ns = self._live.clock_ns
        # ``added`` counts the runs whose expiry this entry has scheduled.
        runs_left = retention.added
        rows_left = SWEEP_ROWS * retention.added
        retention.added = 0
        if clock_ns // SWEEP_NS > before_ns // SWEEP_NS:
            runs_left += SWEEP_RUNS
            rows_left += SWEEP_ROWS
        # Finish the deletions that have begun, before beginning new ones.
        while runs_left and rows_left > 0 and self.unfinished:
            runs_left -= 1
            rows_left -= self._clear(min(self.unfinished))
        is_prepared = False
        while runs_left and rows_left > 0 and (expired := retention.expiries.pop(clock_ns)):
            if not is_prepared:
                self._prepare()
                is_prepared = True
            run_id, _ = expired
            runs_left -= 1
            rows_left -= self._delete(run_id, expired=True)

    def delete(self, run_id: RunId) -> None:
        """Delete a closed run in a served hash slot."""
        self._prepare()
        self._delete(run_id, expired=False)

    def _delete(self, run_id: RunId, *, expired: bool) -> int:
        """Delete a run, and return the size of the first batch of its remaining rows."""
        rows = self._rows
        values = rows.get(RUNS.name, (run_id,))
        assert values is not None, f"run {run_id} has no row"
        run = summary_from_values(run_id, values)
        workflow_id = run.workflow_id
        slot = slot_of(workflow_id)
        self._retention.remove(slot, run_id, self._live.level)
        deleted: list[tuple[str, tuple[Any, ...]]] = [(table, (run_id,)) for table in self._single]
        # Free the workflow id, unless a newer run has taken it.
        if rows.get(WORKFLOWS.name, (slot, workflow_id)) == (run_id,):
            deleted.append((WORKFLOWS.name, (slot, workflow_id)))
        # Most runs have no row in most tables, and each statement holds up the group.
        tables = rows.candidates(
            {**dict.fromkeys(self._many, (run_id,)), **dict.fromkeys(self._by_slot, (slot, run_id))}
        )
        # If the run is a fork, the run that it was forked from should remember how it ended.
        if ORIGINS.name in tables and self._live.level >= REMEMBERED_FORKS:
            self._live.lineage.note_deleted(NotedFork(workflow_id, run_id, run.status))
            self._prepare()  # this entry may delete its origin next
        for table, width in self._by_slot.items():
            if table in tables:
                deleted += [(table, row[:width]) for row in rows.scan(table, (slot, run_id))]
        rows.add(RowWrite(table, key, None) for table, key in deleted)
        # Include the deletion in the digest by which replicas are compared.
        self._live.journal.fold(run_id.encode())
        self._live.records.tally["runs_deleted", "retention" if expired else "request"] += 1
        self._live.notices.append(RunDeleted(run_id, workflow_id, expired))
        return self._clear(run_id, history_length(values), tables)

    def discard(self, run_id: RunId, length: int = 0) -> None:
        """Delete a batch of rows that do not belong to any run. ``length`` is the length of their
        history, or 0 to continue an earlier deletion.
        """
        self._prepare()
        self._clear(run_id, length)

    def _clear(self, run_id: RunId, length: int = 0, tables: Container[str] | None = None) -> int:
        """Delete one batch of a run's rows, and return the size of that batch.

        The first call passes the ``length`` of the history. Later calls pass 0, and the length is
        read from ``REMAINS``. ``tables`` limits the search to these tables, and None means all.
        """
        if not length:
            (length,) = self._rows.get(REMAINS.name, (run_id,)) or (0,)
        batch = list(islice(self._remaining_rows(run_id, length, tables), SWEEP_ROWS))
        self._rows.add(RowWrite(table, key, None) for table, key in batch)
        if len(batch) == SWEEP_ROWS:
            self.unfinished.add(run_id)
            self._rows.add((RowWrite(REMAINS.name, (run_id,), (length,)),))
        elif run_id in self.unfinished:
            self.unfinished.remove(run_id)
            self._rows.add((RowWrite(REMAINS.name, (run_id,), None),))
        return len(batch)

    def _remaining_rows(
        self, run_id: RunId, length: int, tables: Container[str] | None
    ) -> Iterator[tuple[str, tuple[Any, ...]]]:
        """Yield table names and keys. History rows can be large, so they are counted, not read."""
        first = 2
        if run_id not in self.unfinished:
            yield HISTORY.name, (run_id, 1)
        # Earlier batches, or a truncation of the history, may have left a gap after row 1. Skip to
        # the first row that still exists.
        if run_id in self.unfinished or length > SWEEP_ROWS:
            next_rows = self._rows.page(HISTORY.name, (run_id,), start=first, limit=1)
            first = next_rows[0][1] if next_rows else length + 1
        for number in range(first, length + 1):
            yield HISTORY.name, (run_id, number)
        for table, key in self._many.items():
            if tables is None or table in tables:
                _, column_type = key[1]
                for row in self._rows.page(table, (run_id,), LOWEST[column_type], SWEEP_ROWS):
                    yield table, row[: len(key)]
