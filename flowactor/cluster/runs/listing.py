"""Finds and counts runs in the state file of a group. It runs outside the engine's thread.

The runs of one type and status are a *cell*. The file keeps the size of each cell, and has its runs
in two indexes, by start and by workflow id. A list merges the chosen cells, so it reads one row for
each cell and one for each listed run, however many runs there are (``docs/decisions/0026``).

To add a criterion, append a field to ``Criteria`` and its condition to ``_conditions``.
"""

import heapq
from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from flowactor.cluster.protocol.requests import RunView, SelectedRuns
from flowactor.cluster.protocol.selection import Criteria, ListPlace, SelectRuns
from flowactor.cluster.runs.views import run_view
from flowactor.errors import InvalidInput
from flowactor.limits import PAGE_ITEMS_MAX
from flowactor.machine.replies import RunStatus
from flowactor.machine.tables import LISTED, RUN_COLUMNS, summary_from_values
from flowactor.storage import Select

__all__ = ["check_selection", "select_runs"]

# ruff: noqa: S608  # texts of clients are parameters

_Cell = tuple[str, str]

_COLUMNS: Final = ", ".join("NULL" if name == "result" else name for name, _ in RUN_COLUMNS)
_SIZES: Final = "SELECT type, status, count FROM runs_per_type_status"
_HIDDEN: Final = """
    SELECT type, status, sum(count) FROM slots
    CROSS JOIN runs_per_slot_type_status ON slot BETWEEN first AND last
    WHERE state NOT IN ('served', 'leaving') GROUP BY type, status
"""
"""The runs that are not ``LISTED``. There are some only while slots move."""
_BY_START: Final = "runs INDEXED BY runs_by_type_status_started_ns"
_BY_ID: Final = "runs INDEXED BY runs_by_type_status_workflow_id"
_FAILING: Final = """
    (SELECT DISTINCT run_id FROM steps WHERE failure IS NOT NULL) CROSS JOIN runs USING (run_id)
"""
"""Only open runs have rows in ``steps``."""
_OLDER: Final = "started_ns <= :at_ns AND (started_ns < :at_ns OR run_id > :at_run)"
_AFTER_EVERY_TEXT: Final = "CAST(x'ff' AS TEXT)"
"""UTF-8 does not have this byte."""


def check_selection(asked: SelectRuns) -> None:
    """Raise ``InvalidInput`` for an unknown status, or a limit out of range."""
    known = [status.value for status in RunStatus]
    for status in asked.criteria.statuses:
        if status not in known:
            raise InvalidInput(f"no status {status!r}; there are: {', '.join(known)}")
    if not 0 <= asked.limit <= PAGE_ITEMS_MAX or asked.count_max < 0:
        raise InvalidInput(f"limit must be 0 to {PAGE_ITEMS_MAX}, count_max 0 or more")


def select_runs(asked: SelectRuns, offset: int, select: Select) -> SelectedRuns:
    """Answer from one state of the file. The first ``offset`` runs are read and left out."""
    listing = _Listing(asked.criteria, select)
    runs = islice(listing.runs(asked.after), offset, offset + asked.limit) if asked.limit else ()
    counts, is_exact = listing.count(asked.count_max)
    by_cell = tuple((*cell, count) for cell, count in sorted(counts.items()) if count)
    return SelectedRuns(tuple(runs), by_cell, is_exact)


def _conditions(criteria: Criteria) -> Iterator[str]:
    """The SQL conditions that narrow a cell."""
    if criteria.id_prefix:
        yield f"workflow_id >= :from_id AND workflow_id < :prefix || {_AFTER_EVERY_TEXT}"
    if criteria.started_since_ns:
        yield "started_ns >= :since_ns"
    if criteria.started_before_ns:
        yield "started_ns < :before_ns"


class _Listing:
    """The runs that match some criteria."""

    def __init__(self, criteria: Criteria, select: Select) -> None:
        self._criteria: Final = criteria
        self._select: Final = select
        hidden = self._sizes(_HIDDEN)
        self._cells: Final = self._sizes(_SIZES) - hidden
        narrowing = list(_conditions(criteria))
        self._is_whole_cells: Final = not (narrowing or criteria.failing)
        source = _FAILING if criteria.failing else _BY_ID if criteria.id_prefix else _BY_START
        where = ["type = :type AND status = :status", *narrowing, *([LISTED] if hidden else [])]
        self._from: Final = f"FROM {source} WHERE {' AND '.join(where)}"
        self._values: Final[dict[str, Any]] = {
            "prefix": criteria.id_prefix,
            "from_id": criteria.id_prefix,
            "since_ns": criteria.started_since_ns,
            "before_ns": criteria.started_before_ns,
        }

    def _sizes(self, sql: str) -> Counter[_Cell]:
        criteria = self._criteria
        return Counter(
            {
                (name, status): count
                for name, status, count in self._select(sql, {})
                if (not criteria.types or name in criteria.types)
                and (not criteria.statuses or status in criteria.statuses)
                and (not criteria.failing or RunStatus(status).is_open)
            }
        )

    def count(self, count_max: int) -> tuple[Counter[_Cell], bool]:
        """The matching runs of each cell, and whether that is all of them."""
        if self._is_whole_cells:
            return self._cells, True
        sql = f"SELECT count(*) FROM (SELECT 1 {self._from} LIMIT :most)"
        counts, left = Counter[_Cell](), count_max
        for cell in self._cells:
            ((found,),) = self._ask(sql, cell, most=left + 1)
            counts[cell] = min(found, left)
            if found > left:
                return counts, False
            left -= found
        return counts, True

    def runs(self, after: ListPlace | None) -> Iterator[RunView]:
        """The runs in their order. Rows are read as they are needed."""
        criteria, behind = self._criteria, ""
        place: dict[str, Any] = {}
        if after is not None:
            place = {"at_ns": after.started_ns, "at_id": after.workflow_id, "at_run": after.run_id}
            # SQLite seeks by one of two bounds on a column, so both must be tight.
            if criteria.id_prefix:
                behind = f"AND (workflow_id != :at_id OR {_OLDER})"
                place["from_id"] = max(criteria.id_prefix, after.workflow_id)
            else:
                behind = f"AND {_OLDER}"
                place["before_ns"] = min(criteria.started_before_ns, after.started_ns + 1)
        order = f"{'workflow_id, ' if criteria.id_prefix else ''}started_ns DESC, run_id"
        sql = f"SELECT run_id, {_COLUMNS} {self._from} {behind} ORDER BY {order}"
        cells = [map(_view, self._ask(sql, cell, **place)) for cell in self._cells]
        return iter(heapq.merge(*cells, key=criteria.order))

    def _ask(self, sql: str, cell: _Cell, **more: Any) -> Iterator[tuple[Any, ...]]:
        return self._select(sql, {**self._values, "type": cell[0], "status": cell[1], **more})


def _view(row: tuple[Any, ...]) -> RunView:
    return run_view(summary_from_values(row[0], row[1:]))
