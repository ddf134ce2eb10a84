"""Computes ``RunStatistics`` from the state file of a group, outside the engine's thread.

A request names a period and divides it into *buckets*, for example a day into 24 hours. The answer
counts the runs that started and ended in each bucket. "The page" below is the inspector's page that
shows these numbers.

Nothing is stored for this purpose. SQLite counts ranges of the indexes that lists use, one cell at
a time. The cost grows with the runs in the period, not with the runs before it.

Errors are grouped by their type alone, because messages may be encrypted. Counts are exact, but
durations cover at most the newest 1,000 completed runs of a type.

**Why.** Counters in memory would be lost in a restart and would differ between nodes. Replicated
counters would add writes to every run, would have to move with hash slots, and would know nothing
about runs from before the upgrade. Counting stored runs has none of these problems, and each figure
agrees with the list that it links to. Durations are limited because sorting 100,000 of them takes
longer than the whole page may.

**Costs.**

- The time grows with the number of runs in the period, and lists wait meanwhile. A group that needs
  more than three seconds is reported as missing.
- Deleted runs no longer count. The page warns about the retention of the apps and of the newest
  runs, but cannot know about runs that were deleted by hand or had their own retention.
- While a hash slot moves, counting reads every run of the period, and the slot's runs may be
  counted twice or not at all. The page says so.
"""

import json
from collections import Counter
from collections.abc import Collection, Iterator
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.service.listing import has_hidden_runs, is_repaired, select_runs
from flowactor.cluster.service.task_statistics import count_ended_tasks, count_open_tasks
from flowactor.codec import records
from flowactor.errors import InvalidInput
from flowactor.identity import TASK_TYPE
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.tables import BY_END, BY_START, ERRORS_BY_END, INTEGER_MAX, LISTED
from flowactor.protocol.selection import Criteria, SelectRuns
from flowactor.protocol.statistics import (
    BUCKETS_MAX,
    RECENT_RUNS_MAX,
    REPAIRS_CHECKED_MAX,
    ErrorCount,
    GetStatistics,
    RunStatistics,
    TypeStatistics,
    added,
    joined,
)
from flowactor.storage import Select

# ruff: noqa: S608  # strings from clients are passed as parameters

_RECENT_RUNS_IN_ALL: Final = 4000
"""The workflow types share this many durations, so that many types do not slow down the page."""
_SHARES: Final = (20, 50, 100, 200, 500, 1000)
"""The round numbers that a type may get. Fewer durations have no meaningful 95th percentile."""

_IN_CELL: Final = "WHERE type = :type AND status = :status"
_BY_START: Final = f"FROM {BY_START} {_IN_CELL}"
_BY_END: Final = f"FROM {BY_END} {_IN_CELL}"
_BY_ERROR: Final = f"FROM {ERRORS_BY_END} WHERE type = :type"
_BUCKETS: Final = """
    WITH RECURSIVE buckets (low, high) AS (
        SELECT :last_ns, :end_ns
        UNION ALL SELECT low - :bucket_ns, low FROM buckets WHERE low > :since_ns
    )
"""
"""The bounds of each bucket, newest first."""


def check_period(asked: GetStatistics) -> None:
    """Raise ``InvalidInput`` unless the buckets are few enough and have valid times."""
    if not 1 <= asked.buckets <= BUCKETS_MAX:
        raise InvalidInput(f"buckets must be 1 to {BUCKETS_MAX}, not {asked.buckets}")
    end_ns = asked.since_ns + asked.buckets * asked.bucket_ns
    if not 0 < asked.since_ns < end_ns <= INTEGER_MAX:
        raise InvalidInput("the period must have a positive length, and lie between 1970 and 2262")


def compute_statistics(
    asked: GetStatistics, select: Select, housekeeping: Collection[str] = ()
) -> RunStatistics:
    """Answer from one snapshot of the file. ``housekeeping`` is as for ``select_runs``."""
    # With ``limit`` and ``count_max`` of 0, this returns no runs, only the sizes of the cells.
    counting = SelectRuns(Criteria(asked.types, actors=False), 0, 0)
    stored = select_runs(counting, 0, select, housekeeping)
    reader = _Reader(asked, select)
    sizes: dict[str, Counter[RunStatus]] = {}
    for name, status, count in stored.counts:
        sizes.setdefault(name, Counter())[RunStatus(status)] = count
    fitting = (share for share in _SHARES if share * len(sizes) <= _RECENT_RUNS_IN_ALL)
    recent_max = min(RECENT_RUNS_MAX, max(fitting, default=_SHARES[0]))
    parts = [reader.of_type(name, cells, recent_max) for name, cells in sizes.items()]
    total = joined(parts, asked.buckets)
    if TASK_TYPE in sizes:
        tasks = count_ended_tasks(asked.since_ns, select)
        total = evolve(total, tasks=tasks, open_tasks=count_open_tasks(select))
    # Report the shortest retention of the newest runs and of the apps. 0 means no retention.
    retentions_ns = [total.retention_ns]
    for (encoded,) in select("SELECT keep FROM retentions", {}):
        keep = records.decode(encoded)
        retentions_ns += (keep.completed_ns, keep.failed_ns)
    retention_ns = min(filter(None, retentions_ns), default=0)
    return evolve(total, retention_ns=retention_ns, slots=stored.slots)


class _Reader:
    """The queries about one period."""

    def __init__(self, asked: GetStatistics, select: Select) -> None:
        self._buckets: Final = asked.buckets
        self._select: Final = select
        # This condition reads each row, so it is used only while hash slots move.
        self._listed: Final = f"AND {LISTED}" if has_hidden_runs(select) else ""
        self._period: Final = {
            "since_ns": asked.since_ns,
            "bucket_ns": asked.bucket_ns,
            "last_ns": asked.since_ns + (asked.buckets - 1) * asked.bucket_ns,
            "end_ns": INTEGER_MAX,  # the newest bucket starts at ``last_ns``, and has no end
        }

    def of_type(self, name: str, sizes: Counter[RunStatus], recent_max: int) -> RunStatistics:
        """The statistics of one workflow type, which has ``sizes`` runs with each status."""

        def ended(*statuses: RunStatus) -> tuple[int, ...]:
            each = (self._series(_BY_END, "closed_ns", name, s) for s in statuses if sizes[s])
            return added(each, self._buckets)

        starts = (self._series(_BY_START, "started_ns", name, status) for status in sizes)
        started = added(starts, self._buckets)
        completed = ended(RunStatus.COMPLETED)
        failed = ended(RunStatus.FAILED, RunStatus.TIMED_OUT)
        recent = self._recent(name, recent_max) if sizes[RunStatus.COMPLETED] else ()
        now_open = sum(count for status, count in sizes.items() if status.is_open)
        retentions_ns = (self._retention(name, status) for status in sizes if not status.is_open)
        return RunStatistics(
            started,
            completed,
            failed,
            ended(RunStatus.CANCELLED, RunStatus.TERMINATED),
            (TypeStatistics(name, sum(started), sum(completed), sum(failed), now_open, recent),),
            tuple(self._errors(name)) if any(failed) else (),
            min(filter(None, retentions_ns), default=0),
        )

    def _series(self, cell: str, column: str, name: str, status: RunStatus) -> list[int]:
        """Count the runs of one type and status whose ``column`` lies in each bucket, oldest
        first. ``cell`` is ``_BY_START`` or ``_BY_END``, whichever is sorted by that column.
        """
        count = f"SELECT count(*) {cell} AND {column} >= low AND {column} < high {self._listed}"
        sql = f"{_BUCKETS} SELECT json_group_array(({count})) FROM buckets"
        ((counts,),) = self._rows(sql, name, status)
        return list(reversed(json.loads(counts)))

    def _recent(self, name: str, limit: int) -> tuple[tuple[int, int], ...]:
        """The end and start times of the runs that completed last. They are fetched as one value,
        because this thread has to wait for the interpreter lock after each row.
        """
        sql = f"""SELECT json_group_array(json_array(closed_ns, started_ns)) FROM (
            SELECT closed_ns, started_ns {_BY_END} AND closed_ns >= :since_ns {self._listed}
            ORDER BY closed_ns DESC, started_ns DESC LIMIT {limit}
        )"""
        ((times,),) = self._rows(sql, name, RunStatus.COMPLETED)
        return tuple(sorted(((end, start) for end, start in json.loads(times)), reverse=True))

    def _errors(self, name: str) -> Iterator[ErrorCount]:
        """Count the runs that timed out, and the failed runs of each error type."""
        with_error = f"{_BY_ERROR} AND error = :error"
        if self._listed:
            run = f"SELECT 1 FROM runs WHERE runs.run_id = errors.run_id {self._listed}"
            with_error += f" AND EXISTS ({run})"
        # The empty error type stands for the runs that timed out.
        for error in ("", *self._error_types(name)):
            rows = with_error if error else f"{_BY_END} {self._listed}"
            rows += " AND closed_ns >= :since_ns"
            newest = f"SELECT run_id {rows} ORDER BY closed_ns DESC LIMIT {REPAIRS_CHECKED_MAX}"
            sql = f"""SELECT (SELECT count(*) {rows}), (SELECT max(closed_ns) {rows}),
                (SELECT count(*) FROM ({newest}) AS newest WHERE {is_repaired("newest")})"""
            status = RunStatus.FAILED if error else RunStatus.TIMED_OUT
            ((count, last_ns, repaired),) = self._rows(sql, name, status, error=error)
            if count:
                yield ErrorCount(name, error, count, last_ns, repaired)

    def _error_types(self, name: str) -> Iterator[str]:
        """Jump through the index from one error type to the next."""
        sql = f"SELECT error {_BY_ERROR} AND error > :error ORDER BY 1 LIMIT 1"
        error = ""
        while found := self._rows(sql, name, RunStatus.FAILED, error=error):
            ((error,),) = found
            yield error

    def _retention(self, name: str, status: RunStatus) -> int:
        """Return the retention of the run that ended last, or 0. It may differ from the app's."""
        last = f"SELECT run_id {_BY_END} ORDER BY closed_ns DESC LIMIT 1"
        for (row,) in self._rows(
            f"SELECT record FROM filings WHERE run_id = ({last})", name, status
        ):
            if keep := records.decode(row).keep:
                return int(keep.completed_ns if status is RunStatus.COMPLETED else keep.failed_ns)
        return 0

    def _rows(self, sql: str, name: str, status: RunStatus, **more: Any) -> list[tuple[Any, ...]]:
        cell = {"type": name, "status": status.value}
        return list(self._select(sql, {**self._period, **cell, **more}))
