"""Finds and counts runs in the state file of a group. This code runs outside the engine's thread.

The runs with the same type and status form a *cell*, and the file stores the size of each cell. A
list takes the first matches of each selected cell from ``cell_search``, and reads only the runs
that it returns.

SQL triggers maintain the size of each cell, and the tables ``parents`` and ``errors``, which are
derived from encoded columns. None of this is replicated state, so it needs no level, covers old
data, and stays correct when an older version writes to the file.

**Why.** A list and its total should cost about the same for any number of runs. SQLite counts by
scanning, cannot know which tenant is small, and an index for every combination of filters would
slow down every write.

**Costs.**

- Ids can be searched only by prefix, and the results are ordered by id.
- Matches of a search or a time range are counted by scanning. A page stops at 1,000 per group, but
  ``Selection.count`` does not.
- A range with few matches scans the index of its attribute. Broad filters that have few runs in
  common each scan theirs.
- The index of attributes has no types, so the bounds of a range decide how values are compared.
- In a search string, new criteria begin with ``@``, as in ``@parent=``. A plain name already
  searches for an attribute, and a search that drives a bulk action must not match more runs after
  an upgrade.
- While a hash slot moves, ``list`` may count its runs twice or not at all. A selection detects this
  and retries.
- The first start on an older data directory reads all runs to build the indexes.
"""

import json
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple

from attrs import evolve

from flowactor.cluster.service.cell_search import SHORT_MAX, Cell, CellSearch, Key
from flowactor.cluster.service.queue_sql import in_queue
from flowactor.cluster.service.range_sql import check_bounds
from flowactor.cluster.service.views import FORKS_FOLLOWED_MAX, run_view
from flowactor.codec import records
from flowactor.errors import InvalidInput
from flowactor.identity import ACTOR_VERSION, BACKUP_TYPE, BUILT_IN_TYPES, QUEUE_TYPE, NodeId
from flowactor.limits import PAGE_ITEMS_MAX
from flowactor.machine.dormancy.index import OfVersion
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import check_attributes
from flowactor.machine.retention.index import QUEUE_ROW
from flowactor.machine.rows.tables import (
    BY_END,
    BY_START,
    LISTED,
    RUN_COLUMNS,
    string_at,
    summary_from_values,
)
from flowactor.protocol.run_views import RunView, SelectedRuns
from flowactor.protocol.selection import Criteria, SelectRuns, VersionCount
from flowactor.storage import Select

# ruff: noqa: S608  # strings from clients are passed as parameters

_COLUMNS: Final = ", ".join("NULL" if name == "result" else name for name, _ in RUN_COLUMNS)
_VIEWS: Final = f"""
    SELECT run_id, (SELECT record FROM filings WHERE filings.run_id = runs.run_id), {_COLUMNS}
    FROM runs WHERE run_id IN (SELECT value FROM json_each(:run_ids))
"""
_SIZES: Final = "SELECT type, status, version, count FROM runs_per_type_status_version"
_HIDDEN: Final = """
    SELECT type, status, sum(count) FROM slots
    CROSS JOIN runs_per_slot_type_status ON slot BETWEEN first AND last
    WHERE state NOT IN ('served', 'leaving') GROUP BY type, status
"""
"""The runs that are not ``LISTED``. Such runs exist only while hash slots move."""
_ANY_HIDDEN: Final = """
    SELECT 1 FROM slots CROSS JOIN runs_per_slot_type_status ON slot BETWEEN first AND last
    WHERE state NOT IN ('served', 'leaving') LIMIT 1
"""
_DELETED: Final = (
    f"SELECT count(*) FROM {BY_END} WHERE type = :type AND status = :status AND closed_ns > 0"
)
"""In a cell of running runs, only deleted actors have an end time."""
_FAILING: Final = (
    """FROM steps AS flagged INDEXED BY steps_with_failure WHERE flagged.failure IS NOT NULL
        AND NOT EXISTS (SELECT 1 FROM recovering_steps AS recovering
            WHERE recovering.run_id = flagged.run_id
            AND recovering.name = lower(hex(flagged.step)))""",
    "FROM failed_counts AS flagged WHERE TRUE",
)
"""Only open runs have rows in ``steps``, and only actors with failed messages have a count."""
_ERROR_OF_STEP: Final = string_at("flagged.failure", 3)
_PAUSED: Final = ("FROM holds AS flagged WHERE flagged.name = 'pause'",)
_LISTED_SLOTS: Final = "SELECT first, last FROM slots WHERE state IN ('served', 'leaving')"
_VERSIONS: Final = f"""
    SELECT type, version, owner, count(*), sum(status = 'parked'), min(started_ns)
    FROM {{runs}} AND {LISTED} GROUP BY type, version, owner
"""
_OPEN: Final = "open_runs CROSS JOIN runs USING (run_id) WHERE TRUE"
_OPEN_OF_TYPES: Final = f"""{BY_START} CROSS JOIN open_runs USING (slot, run_id)
    WHERE type IN (SELECT value FROM json_each(:types)) AND status IN ('running', 'parked')"""
_DORMANT: Final = f"""
    SELECT label, sum(total), min((
        SELECT min(since_ns) FROM dormant_lists AS lists
        WHERE lists.slot = runs.slot AND lists.label = runs.label
    ))
    FROM dormant_totals AS runs WHERE {LISTED} GROUP BY label
"""
_DECLARED: Final = "SELECT 1 FROM declarations WHERE actor = :actor"
_CODE: Final = "SELECT node, workflows FROM nodes JOIN voters USING (node) WHERE alive"


class _Part(NamedTuple):
    """Runs that match the criteria, and do not have the attributes in ``lacking``."""

    criteria: Criteria
    lacking: tuple[str, ...] = ()


def check_selection(asked: SelectRuns) -> None:
    """Raise ``InvalidInput`` for an unknown status, a malformed range, or a limit out of range."""
    criteria = asked.criteria
    check_attributes(criteria.attributes)
    check_bounds(criteria.bounds)
    known = [status.value for status in RunStatus]
    for status in criteria.statuses:
        if status not in known:
            raise InvalidInput(f"no status {status!r}; there are: {', '.join(known)}")
    if not 0 <= asked.limit <= PAGE_ITEMS_MAX or asked.count_max < 0:
        raise InvalidInput(
            f"limit must be 0 to {PAGE_ITEMS_MAX}, and count_max must not be negative"
        )


def select_runs(
    asked: SelectRuns, offset: int, select: Select, housekeeping: Collection[str] = ()
) -> SelectedRuns:
    """Answer from one snapshot of the file. The first ``offset`` runs are skipped.

    ``housekeeping`` has the types whose runs only a specific search finds.
    """
    criteria = asked.criteria
    hidden = () if _is_specific(criteria) else housekeeping
    cells = _Cells(criteria, select, hidden)
    found = _Found(asked, offset)
    for part in _parts(asked.criteria, select):
        for cell, search, size in cells.searches(part):
            found.add(cell, search, size)
    run_ids = [key[-1] for key in sorted(found.keys)[offset : offset + asked.limit]]
    runs = map(_view, select(_VIEWS, {"run_ids": json.dumps(run_ids)})) if run_ids else ()
    return SelectedRuns(
        tuple(sorted(runs, key=asked.criteria.order)),
        tuple((*cell, count) for cell, count in sorted(found.counts.items()) if count),
        found.is_exact,
        tuple(select(_LISTED_SLOTS, {})),
        tuple(_versions(criteria.types, select)) if asked.versions else (),
    )


def has_hidden_runs(select: Select) -> bool:
    """True if some runs are not ``LISTED``, because their hash slots are moving."""
    return bool(list(select(_ANY_HIDDEN, {})))


def _is_specific(criteria: Criteria) -> bool:
    """True if the search names what it looks for, rather than only a status or a period."""
    names = (criteria.types, criteria.id_prefix, criteria.parent, criteria.error_type)
    queues = (criteria.queue, criteria.waiting_in, criteria.running_in)
    return any((*names, *queues, criteria.attributes, criteria.bounds))


def _needs_attention(name: str, status: str) -> bool:
    """True for housekeeping that is listed anyway: a parked run, which ``flowactor status`` counts,
    and a failed backup, which nothing else would show.
    """
    has_failed = status in (RunStatus.FAILED.value, RunStatus.TIMED_OUT.value)
    return status == RunStatus.PARKED.value or (name == BACKUP_TYPE and has_failed)


def _parts(criteria: Criteria, select: Select) -> list[_Part]:
    """Split the criteria into parts that each have an index, and that do not overlap.

    Most runs of a queue are found by their attribute ``queue``, unless they have a ``QUEUE_ROW``.
    The others are found by that row.
    """
    parts = [_Part(criteria)]
    if criteria.queue:
        usual = _with_attribute(criteria, "queue", criteria.queue)
        actor = {"actor": f"{QUEUE_TYPE}/{criteria.queue}"}
        parts = [_Part(usual)]
        if not criteria.or_attribute or list(select(_DECLARED, actor)):
            renamed = _with_attribute(criteria, QUEUE_ROW, criteria.queue)
            parts = [_Part(usual, (QUEUE_ROW,)), _Part(renamed)]
    return parts


def _with_attribute(criteria: Criteria, name: str, value: str) -> Criteria:
    return evolve(criteria, attributes=(*criteria.attributes, (name, f"s{value}")))


def _versions(types: Sequence[str], select: Select) -> Iterator[VersionCount]:
    """Yield the number of open runs for each version and owner, and the versions that each node
    has. If ``types`` is given, the runs of other types are not read.
    """
    sql = _VERSIONS.format(runs=_OPEN_OF_TYPES if types else _OPEN)
    own = json.dumps([name for name in types if name not in BUILT_IN_TYPES])
    rows = select(sql, {"types": own})
    yield from (VersionCount(*row) for row in rows if row[0] not in BUILT_IN_TYPES)
    for data, count, oldest_ns in select(_DORMANT, {}):
        label = records.decode(data)
        if not isinstance(label, OfVersion) or label.workflow_type in BUILT_IN_TYPES:
            continue
        if not types or label.workflow_type in types:
            yield VersionCount(label.workflow_type, label.version, NodeId(0), count, 0, oldest_ns)
    for node, workflows in select(_CODE, {}):
        for name, version in records.decode_plain(workflows):
            if not types or name in types:
                yield VersionCount(name, version, node)


class _Cells:
    """The cells that may have matches, according to their types, statuses, versions and flags.

    A *flag*, such as failing or paused, is a property that is stored in other tables. It is given
    as ``FROM ... WHERE`` clauses, and a run has the flag if any of them has a row for it.
    """

    def __init__(self, criteria: Criteria, select: Select, housekeeping: Collection[str]) -> None:
        self._criteria: Final = criteria
        self._housekeeping: Final = housekeeping
        self._select: Final = select
        self._hidden: Final = {(name, status): n for name, status, n in select(_HIDDEN, {})}
        self._sizes: Final[dict[Cell, dict[int, int]]] = defaultdict(dict)
        for name, status, version, count in select(_SIZES, {}):
            if self._is_selected(name, status):
                self._sizes[name, status][version] = count
        self._flags: Final[list[str]] = []
        self._among: dict[Cell, list[tuple[int, str]]] | None = None
        if criteria.failing:
            self._require(_failing_with(criteria.error_type) if criteria.error_type else _FAILING)
        if criteria.paused:
            self._require(_PAUSED)
        if criteria.waiting_in:
            self._require(in_queue(criteria.waiting_in, criteria.key, "waiting"))
        if criteria.running_in:
            self._require(in_queue(criteria.running_in, criteria.key, "running"))

    def _is_selected(self, name: str, status: str) -> bool:
        criteria = self._criteria
        flags = (criteria.failing, criteria.paused, criteria.waiting_in, criteria.running_in)
        return (
            (name in criteria.types if criteria.types else name not in BUILT_IN_TYPES)
            and (name not in self._housekeeping or _needs_attention(name, status))
            and (not criteria.statuses or status in criteria.statuses)
            and (not any(flags) or RunStatus(status).is_open)
            and (not criteria.repaired or _may_be_repaired(status))
        )

    def _require(self, flag: Sequence[str]) -> None:
        """Select only runs with a row in one of these tables. If they are few, read them now."""
        if self._among is None and self._sizes:
            flagged = " UNION ".join(f"SELECT DISTINCT run_id {rows}" for rows in flag)
            flagged += f" ORDER BY 1 LIMIT {SHORT_MAX}"
            ((count,),) = self._select(f"SELECT count(*) FROM ({flagged})", {})
            if count < SHORT_MAX:
                runs = "json_group_array(json_array(type, status, started_ns, run_id))"
                sql = f"SELECT {runs} FROM ({flagged}) CROSS JOIN runs USING (run_id)"
                ((found,),) = self._select(sql, {})
                self._among = defaultdict(list)
                for name, status, started_ns, run_id in json.loads(found):
                    self._among[name, status].append((started_ns, run_id))
                return
        self._flags.append(_has_flag(flag))

    def searches(self, part: _Part) -> Iterator[tuple[Cell, CellSearch, int | None]]:
        """Yield a search for each cell, and the number of its matches if that is known."""
        criteria = part.criteria
        is_plain = part == _Part(
            Criteria(
                criteria.types, criteria.statuses, version=criteria.version, actors=criteria.actors
            )
        )
        for cell, sizes in self._sizes.items():
            versions = [
                version
                for version in sizes
                if criteria.version in (0, version)
                and criteria.actors in (None, version == ACTOR_VERSION)
            ]
            among = None if self._among is None else self._among[cell]
            if versions and among != []:
                conditions, size = self._conditions(cell, versions)
                search = CellSearch(
                    self._select,
                    cell,
                    criteria,
                    lacking=part.lacking,
                    conditions=conditions,
                    among=among,
                )
                yield cell, search, size if is_plain else None

    def _conditions(self, cell: Cell, versions: Sequence[int]) -> tuple[list[str], int | None]:
        """The conditions for the runs of a cell, and how many listed runs have these versions."""
        conditions = list(self._flags)
        hidden = self._hidden.get(cell, 0)
        size = sum(self._sizes[cell][version] for version in versions) - hidden
        is_mixed = len(versions) < len(self._sizes[cell])
        if is_mixed:
            conditions.append(f"version IN ({', '.join(map(str, versions))})")
        if hidden:
            conditions.append(LISTED)
        if self._criteria.paused is False and RunStatus(cell[1]).is_open:
            conditions.append(f"NOT {_has_flag(_PAUSED)}")
        if self._criteria.repaired is not None and _may_be_repaired(cell[1]):
            conditions.append(f"{'' if self._criteria.repaired else 'NOT '}{is_repaired('runs')}")
        # A deleted actor keeps its failed messages.
        if cell[1] == RunStatus.RUNNING.value and not self._criteria.failing:
            sql = f"{_DELETED} AND {LISTED}" if hidden else _DELETED
            ((deleted,),) = self._select(sql, {"type": cell[0], "status": cell[1]})
            if deleted and ACTOR_VERSION in versions:
                conditions.append("closed_ns = 0")
                size -= deleted
        return conditions, None if hidden and is_mixed else size


def _may_be_repaired(status: str) -> bool:
    return not RunStatus(status).is_open and status != RunStatus.COMPLETED.value


def is_repaired(table: str) -> str:
    """An SQL condition for rows of runs that did not complete: a fork with another id has
    completed, or one in the line of forks that took over the id. See ``views.with_successor``.

    A ``NotedFork`` ends with its status, and a ``ForkedFrom`` with the run id of the origin.
    """

    def ends_with(text: str) -> str:
        return f"substr(record, -length({text})) = CAST({text} AS BLOB)"

    def fork_of(run_id: str) -> str:
        return f"""past_runs CROSS JOIN origins WHERE past_runs.run_id = {run_id}
            AND origins.run_id = successor AND name = '' AND {ends_with(run_id)}"""

    run_id = f"{table}.run_id"
    completed = "'completed'"
    return f"""(
        EXISTS (SELECT 1 FROM origins
            WHERE origins.run_id = {run_id} AND name = 'fork' AND {ends_with(completed)})
        OR EXISTS (SELECT 1 FROM past_runs WHERE past_runs.run_id = {run_id}) AND EXISTS (
            WITH RECURSIVE forks (id) AS (
                SELECT successor FROM {fork_of(run_id)}
                UNION ALL SELECT successor FROM forks CROSS JOIN {fork_of("forks.id")}
                LIMIT {FORKS_FOLLOWED_MAX}
            )
            SELECT 1 FROM forks CROSS JOIN runs AS fork
            WHERE fork.run_id = forks.id AND fork.status = {completed}
        )
    )"""


def _failing_with(error_type: str) -> tuple[str]:
    """The steps whose last error has this name, with or without its module."""
    name = f"CAST(x'{error_type.encode().hex()}' AS TEXT)"
    is_called = f"{_ERROR_OF_STEP} = {name}"
    if "." not in error_type:
        is_called = f"substr('.' || {_ERROR_OF_STEP}, -1 - length({name})) = '.' || {name}"
    return (f"{_FAILING[0]} AND {is_called}",)


def _has_flag(flag: Sequence[str]) -> str:
    tests = (f"EXISTS (SELECT 1 {rows} AND flagged.run_id = runs.run_id)" for rows in flag)
    return f"({' OR '.join(tests)})"


class _Found:
    """Collects the counts of the cells, and the sort keys of their first matches.

    Counting by scanning is slow, so all cells share a budget of ``count_max`` runs. Once it is
    exceeded, ``is_exact`` is False. A cell whose size is already known costs nothing.
    """

    def __init__(self, asked: SelectRuns, offset: int) -> None:
        self._asked: Final = asked
        self._limit: Final = asked.limit and offset + asked.limit
        self._left = asked.count_max
        self.keys: Final[list[Key]] = []
        self.counts: Final = Counter[Cell]()
        self.is_exact = True

    def add(self, cell: Cell, search: CellSearch, size: int | None) -> None:
        """Add a cell. If it has few matches, one query gives both the count and the page."""
        after = self._asked.after
        if size is not None or not self.is_exact:
            self.counts[cell] += size or 0
        elif not self._limit or search.is_by_id_alone:
            self._count(cell, search.count(self._left + 1))
        else:
            most = max(min(self._left, SHORT_MAX) + 1, 0 if after else self._limit)
            keys, are_first = search.some(most)
            is_all = len(keys) < most
            is_enough = is_all or len(keys) > self._left
            self._count(cell, len(keys) if is_enough else search.count(self._left + 1))
            if is_all or (are_first and after is None):
                place = None if after is None else self._asked.criteria.order(after)
                self.keys.extend(key for key in keys if place is None or key > place)
                return
        if self._limit:
            self.keys.sort()
            last_id = self.keys[self._limit - 1][0] if len(self.keys) >= self._limit else ""
            self.keys.extend(search.page(after, self._limit, last_id))

    def _count(self, cell: Cell, found: int) -> None:
        counted = min(found, self._left)
        self.counts[cell] += counted
        self._left -= counted
        self.is_exact = counted == found


def _view(row: tuple[Any, ...]) -> RunView:
    view = run_view(summary_from_values(row[0], row[2:]))
    return view if row[1] is None else evolve(view, filing=records.decode(row[1]))
