"""Finds and counts runs in the state file of a group. This code runs outside the engine's thread.

The runs with the same type and status form a *cell*. The file stores the size of each cell, and
indexes its runs by start time, end time, workflow id and attribute. A list merges the selected
cells, so it reads little more than it returns, however many runs there are
(``docs/internals/decisions/0026``).

To add a criterion, append a field to ``Criteria`` and its condition to ``_conditions``.
"""

import heapq
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

from attrs import evolve

from flowactor.cluster.protocol.run_views import RunView, SelectedRuns
from flowactor.cluster.protocol.selection import Criteria, ListPlace, SelectRuns, VersionCount
from flowactor.cluster.service.views import run_view
from flowactor.codec import records
from flowactor.errors import InvalidInput
from flowactor.identity import BUILT_IN_TYPES, QUEUE_TYPE
from flowactor.limits import PAGE_ITEMS_MAX, REQUEST_NUMBER_MAX
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import check_attributes, text_of
from flowactor.machine.retention.index import QUEUE_ROW, phase_of
from flowactor.machine.rows.tables import LISTED, RUN_COLUMNS, summary_from_values
from flowactor.storage import Select

# ruff: noqa: S608  # strings from clients are passed as parameters

_Cell = tuple[str, str]

_COLUMNS: Final = ", ".join("NULL" if name == "result" else name for name, _ in RUN_COLUMNS)
_SIZES: Final = "SELECT type, status, count FROM runs_per_type_status"
_HIDDEN: Final = """
    SELECT type, status, sum(count) FROM slots
    CROSS JOIN runs_per_slot_type_status ON slot BETWEEN first AND last
    WHERE state NOT IN ('served', 'leaving') GROUP BY type, status
"""
"""The runs that are not ``LISTED``. Such runs exist only while hash slots move."""
_BY_START: Final = "runs INDEXED BY runs_by_type_status_started_ns"
_BY_ID: Final = "runs INDEXED BY runs_by_type_status_workflow_id"
_BY_END: Final = "runs INDEXED BY runs_by_type_status_closed_ns_started_ns"
_DELETED: Final = (
    f"SELECT count(*) FROM {_BY_END} WHERE type = :type AND status = :status AND closed_ns > 0"
)
"""In a cell of running runs, only deleted actors have an end time."""
_BY_ATTRIBUTE: Final = "attributes INDEXED BY attributes_by_name_value_type_phase_started_ns"
_TO_RUNS: Final = f"CROSS JOIN {_BY_START} USING (run_id, type, started_ns)"
_FAILING: Final = """(
    SELECT run_id FROM steps INDEXED BY steps_with_failure WHERE failure IS NOT NULL
    UNION SELECT run_id FROM failed_counts
) CROSS JOIN runs USING (run_id)"""
"""Only open runs have rows in ``steps``, and only actors with failed messages have a count."""
_SORTED_MAX: Final = 1000
"""To choose an index, up to this many of its entries are counted. So few can also be sorted."""
_ATTRIBUTES_RECORD: Final = "(SELECT record FROM filings WHERE filings.run_id = runs.run_id)"
_LISTED_SLOTS: Final = "SELECT first, last FROM slots WHERE state IN ('served', 'leaving')"
_VERSIONS: Final = f"""
    SELECT type, version, owner, count(*), sum(status = 'parked'), min(started_ns)
    FROM open_runs CROSS JOIN runs USING (run_id) WHERE {LISTED} GROUP BY type, version, owner
"""
_DECLARED: Final = "SELECT 1 FROM declarations WHERE actor = :actor"
_CODE: Final = "SELECT node, workflows FROM nodes JOIN voters USING (node) WHERE alive"
_IN_CELL: Final = "type = :type AND status = :status"
_OLDER: Final = "started_ns <= :at_ns AND (started_ns < :at_ns OR run_id > :at_run)"
_AFTER_EVERY_STRING: Final = "CAST(x'ff' AS TEXT)"
"""This byte never occurs in UTF-8."""
_PREFIX: Final = f"workflow_id >= :from_id AND workflow_id < :prefix || {_AFTER_EVERY_STRING}"


def check_selection(asked: SelectRuns) -> None:
    """Raise ``InvalidInput`` for an unknown status, or a limit out of range."""
    check_attributes(asked.criteria.attributes)
    known = [status.value for status in RunStatus]
    for status in asked.criteria.statuses:
        if status not in known:
            raise InvalidInput(f"no status {status!r}; there are: {', '.join(known)}")
    if not 0 <= asked.limit <= PAGE_ITEMS_MAX or asked.count_max < 0:
        raise InvalidInput(f"limit must be 0 to {PAGE_ITEMS_MAX}, count_max 0 or more")


def select_runs(asked: SelectRuns, offset: int, select: Select) -> SelectedRuns:
    """Answer from one snapshot of the file. The first ``offset`` runs are read and skipped."""
    listings = [_Listing(part, select) for part in _parts(asked.criteria, select)]
    runs: Iterable[RunView] = ()
    if asked.limit:
        each = (listing.runs(asked.after) for listing in listings)
        runs = islice(heapq.merge(*each, key=asked.criteria.order), offset, offset + asked.limit)
    counts, is_exact = Counter[_Cell](), True
    for listing in listings:
        found, is_all = listing.count(asked.count_max - counts.total())
        counts, is_exact = counts + found, is_exact and is_all
    by_cell = tuple((*cell, count) for cell, count in sorted(counts.items()) if count)
    types = asked.criteria.types
    versions = _versions(select) if asked.versions else ()
    return SelectedRuns(
        tuple(runs),
        by_cell,
        is_exact,
        tuple(select(_LISTED_SLOTS, {})),
        tuple(count for count in versions if not types or count.workflow_type in types),
    )


def _parts(criteria: Criteria, select: Select) -> list[Criteria]:
    """Split the criteria into parts that each have an index, and that do not overlap.

    Most runs of a queue are found by their attribute ``queue``; in that part, ``Criteria.queue``
    excludes the runs that have a ``QUEUE_ROW``. The others are found by that row.
    """
    if not criteria.queue:
        return [criteria]
    value, actor = f"s{criteria.queue}", {"actor": f"{QUEUE_TYPE}/{criteria.queue}"}
    usual = evolve(criteria, attributes=(*criteria.attributes, ("queue", value)))
    if criteria.or_attribute and not list(select(_DECLARED, actor)):
        return [evolve(usual, queue="")]
    renamed = evolve(criteria, attributes=(*criteria.attributes, (QUEUE_ROW, value)), queue="")
    return [usual, renamed]


def _versions(select: Select) -> Iterator[VersionCount]:
    yield from (VersionCount(*row) for row in select(_VERSIONS, {}) if row[0] not in BUILT_IN_TYPES)
    for node, workflows in select(_CODE, {}):
        for name, version in records.decode_plain(workflows):
            yield VersionCount(name, version, node)


class _Index(NamedTuple):
    """An index that leads to the runs of a cell.

    Attributes:
        bounds: the conditions by which it is searched.
        join: how to get from it to ``runs``.
        is_ordered: True if the index is in list order.
        covers: a condition that need not be checked again.
    """

    table: str
    bounds: tuple[str, ...]
    join: str = ""
    is_ordered: bool = False
    covers: str = ""


def _conditions(criteria: Criteria) -> Iterator[str]:
    """The SQL conditions that narrow a cell."""
    if criteria.id_prefix:
        yield _PREFIX
    if criteria.version:
        yield "version = :version"
    if criteria.paused is not None:
        pause = "SELECT 1 FROM holds WHERE holds.run_id = runs.run_id AND holds.name = 'pause'"
        yield f"{'' if criteria.paused else 'NOT '}EXISTS ({pause})"
    if criteria.queue:
        row = f"FROM attributes AS a WHERE a.run_id = runs.run_id AND a.name = '{QUEUE_ROW}'"
        yield f"NOT EXISTS (SELECT 1 {row})"
    yield from _started(criteria)
    yield from _closed(criteria)
    yield from map(_has_attribute, range(len(criteria.attributes)))


def _started(criteria: Criteria) -> Iterator[str]:
    if criteria.started_since_ns:
        yield "started_ns >= :since_ns"
    if criteria.started_before_ns:
        yield "started_ns < :before_ns"


def _closed(criteria: Criteria) -> Iterator[str]:
    if criteria.closed_since_ns or criteria.closed_before_ns:
        yield "closed_ns >= :closed_since_ns AND closed_ns < :closed_before_ns"


def _has_attribute(number: int) -> str:
    row = f"FROM attributes AS a WHERE a.run_id = runs.run_id AND a.name = :name{number}"
    return f"(SELECT a.value {row}) = :value{number}"


def _indexes(criteria: Criteria) -> Iterator[_Index]:
    """Yield the indexes that can serve these criteria, the most selective first."""
    if criteria.failing:
        yield _Index(_FAILING, (), is_ordered=True)
        return
    started, by_start = tuple(_started(criteria)), not criteria.id_prefix
    for number in range(len(criteria.attributes)):
        equal = f"name = :name{number} AND value = :value{number} AND type = :type"
        bounds = (equal, "phase = :phase", *started)
        yield _Index(_BY_ATTRIBUTE, bounds, _TO_RUNS, by_start, _has_attribute(number))
    for closed in _closed(criteria):
        yield _Index(_BY_END, (_IN_CELL, closed))
    if criteria.id_prefix:
        yield _Index(_BY_ID, (_IN_CELL, _PREFIX), is_ordered=True)
    if by_start or started:
        yield _Index(_BY_START, (_IN_CELL, *started), is_ordered=by_start)


class _Listing:
    """The runs that match some criteria."""

    def __init__(self, criteria: Criteria, select: Select) -> None:
        self._criteria: Final = criteria
        self._select: Final = select
        hidden = self._sizes(_HIDDEN)
        cells = self._sizes(_SIZES) - hidden
        self._deleted: Final = self._deleted_actors(cells, f" AND {LISTED}" if hidden else "")
        self._cells: Final = cells - self._deleted
        narrowing = list(_conditions(criteria))
        self._is_whole_cells: Final = not (narrowing or criteria.failing)
        self._where: Final = [_IN_CELL, *narrowing, *([LISTED] if hidden else [])]
        self._values: Final[dict[str, Any]] = {
            "prefix": criteria.id_prefix,
            "from_id": criteria.id_prefix,
            "version": criteria.version,
            "since_ns": criteria.started_since_ns,
            "before_ns": criteria.started_before_ns,
            "closed_since_ns": max(1, criteria.closed_since_ns),
            "closed_before_ns": criteria.closed_before_ns or REQUEST_NUMBER_MAX,
        }
        for number, (name, value) in enumerate(criteria.attributes):
            self._values.update({f"name{number}": name, f"value{number}": text_of(value)})
        self._indexes: Final = list(_indexes(criteria))
        self._short: Final = {cell: self._shortest(cell) for cell in self._cells}

    def _deleted_actors(self, cells: Counter[_Cell], listed: str) -> Counter[_Cell]:
        counts = Counter[_Cell]()
        for name, status in () if self._criteria.failing else cells:  # their failed messages stay
            if status == RunStatus.RUNNING.value:
                ((count,),) = self._select(_DELETED + listed, {"type": name, "status": status})
                counts[name, status] = count
        return counts

    def _shortest(self, cell: _Cell) -> _Index | None:
        """Return the index with the fewest matching entries, if they are few enough to sort."""
        best, most = None, _SORTED_MAX
        for index in self._indexes if len(self._indexes) > 1 else ():
            found = self._count(
                f"FROM {index.table} WHERE {' AND '.join(index.bounds)}", cell, most
            )
            if found < most:
                best, most = index, found
        return best

    def _from(self, cell: _Cell, *, ordered: bool) -> str:
        index = self._short[cell] or next(p for p in self._indexes if p.is_ordered or not ordered)
        where = dict.fromkeys((*index.bounds, *self._where))
        where.pop(index.covers, None)
        if self._deleted[cell]:
            where["closed_ns = 0"] = None
        return f"FROM {index.table} {index.join} WHERE {' AND '.join(where)}"

    def _count(self, rows: str, cell: _Cell, most: int) -> int:
        sql = f"SELECT count(*) FROM (SELECT 1 {rows} LIMIT :most)"
        ((found,),) = self._query(sql, cell, most=most)
        return int(found)

    def _sizes(self, sql: str) -> Counter[_Cell]:
        criteria = self._criteria
        return Counter(
            {
                (name, status): count
                for name, status, count in self._select(sql, {})
                if (name in criteria.types if criteria.types else name not in BUILT_IN_TYPES)
                and (not criteria.statuses or status in criteria.statuses)
                and (not (criteria.failing or criteria.paused) or RunStatus(status).is_open)
            }
        )

    def count(self, count_max: int) -> tuple[Counter[_Cell], bool]:
        """Count the matching runs of each cell. Also return whether the counts are exact."""
        if self._is_whole_cells:
            return self._cells, True
        counts, left = Counter[_Cell](), count_max
        for cell in self._cells:
            found = self._count(self._from(cell, ordered=False), cell, left + 1)
            counts[cell] = min(found, left)
            if found > left:
                return counts, False
            left -= found
        return counts, True

    def runs(self, after: ListPlace | None) -> Iterator[RunView]:
        """Return the runs in list order. Rows are read lazily."""
        criteria, after_place = self._criteria, ""
        place: dict[str, Any] = {}
        if after is not None:
            place = {"at_ns": after.started_ns, "at_id": after.workflow_id, "at_run": after.run_id}
            # SQLite seeks by one of two bounds on a column, so both must be tight.
            if criteria.id_prefix:
                after_place = f"AND (workflow_id != :at_id OR {_OLDER})"
                place["from_id"] = max(criteria.id_prefix, after.workflow_id)
            else:
                after_place = f"AND {_OLDER}"
                place["before_ns"] = min(criteria.started_before_ns, after.started_ns + 1)
        order = f"{'workflow_id, ' if criteria.id_prefix else ''}started_ns DESC, run_id"
        cells = []
        for cell in self._cells:
            rows = f"{self._from(cell, ordered=True)} {after_place} ORDER BY {order}"
            sql = f"SELECT run_id, {_ATTRIBUTES_RECORD}, {_COLUMNS} {rows}"
            cells.append(map(_view, self._query(sql, cell, **place)))
        return iter(heapq.merge(*cells, key=criteria.order))

    def _query(self, sql: str, cell: _Cell, **more: Any) -> Iterator[tuple[Any, ...]]:
        own = {"type": cell[0], "status": cell[1], "phase": phase_of(RunStatus(cell[1]))}
        return self._select(sql, {**self._values, **own, **more})


def _view(row: tuple[Any, ...]) -> RunView:
    view = run_view(summary_from_values(row[0], row[2:]))
    return view if row[1] is None else evolve(view, filing=records.decode(row[1]))
