"""Finds and counts runs in the state file of a group. This code runs outside the engine's thread.

A list takes the first matches of each selected cell from ``cell_search``, and reads only the runs
that it returns. The SQL condition ``LISTED`` excludes *hidden* runs, whose hash slot this group is
still importing or already deleting.

SQL triggers maintain the size of each cell, and the tables ``parents`` and ``errors``, which are
derived from encoded columns. None of this is replicated state, so it needs no feature level, covers
old data, and stays correct when an older version writes to the file.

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
from flowactor.limits import PAGE_ITEMS_MAX, REQUEST_NUMBER_MAX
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
"""An SQL expression that cuts the error type out of an encoded ``Failure``. The type must
remain that record's first field, which begins at the third byte.
"""
_PAUSED: Final = ("FROM holds AS flagged WHERE flagged.name = 'pause'",)
_FAILURES: Final = (RunStatus.FAILED.value, RunStatus.TIMED_OUT.value)
_HAS_SUCCESSOR: Final = """(
    EXISTS (SELECT 1 FROM past_runs WHERE past_runs.run_id = runs.run_id)
    OR EXISTS (SELECT 1 FROM origins WHERE origins.run_id = runs.run_id AND name = 'fork')
)"""
"""A later run has taken over the run's workflow id, or the run has a fork with another id."""
_STOPPED: Final = (RunStatus.TERMINATED.value, RunStatus.CANCELLED.value)
_ORIGIN_ID: Final = "CAST(substr(origins.record, -32) AS TEXT)"
"""A ``ForkedFrom`` ends with the run id of the origin, which has 32 digits."""
_IS_RETRY_OF_FAILURE: Final = f"""(
    EXISTS (SELECT 1 FROM origins WHERE origins.run_id = runs.run_id AND name = '') AND NOT EXISTS (
        WITH RECURSIVE ancestors (id) AS (
            SELECT {_ORIGIN_ID} FROM origins WHERE origins.run_id = runs.run_id AND name = ''
            UNION ALL SELECT {_ORIGIN_ID} FROM ancestors CROSS JOIN runs AS fork CROSS JOIN origins
            WHERE fork.run_id = ancestors.id AND fork.status IN {_STOPPED}
                AND origins.run_id = ancestors.id AND name = ''
            LIMIT {FORKS_FOLLOWED_MAX}
        )
        SELECT 1 FROM ancestors CROSS JOIN runs AS earlier
        WHERE earlier.run_id = ancestors.id AND earlier.status NOT IN {_FAILURES} AND NOT (
            earlier.status IN {_STOPPED}
            AND EXISTS (SELECT 1 FROM origins WHERE origins.run_id = ancestors.id AND name = '')
        )
    )
)"""
"""The run is a fork, and the first of its ancestors that is not a stopped fork has failed. An
ancestor that was deleted or is in another group counts as failed, so that no failure is hidden.
"""
_IS_UNRESOLVED: Final = {
    **dict.fromkeys(_FAILURES, f"(NOT {_HAS_SUCCESSOR})"),
    **dict.fromkeys(_STOPPED, f"({_IS_RETRY_OF_FAILURE} AND NOT {_HAS_SUCCESSOR})"),
}
"""The condition for each status in which a run can need attention. A stopped retry has repaired
nothing. It is listed instead of its origin, because the next retry must continue from its work.
"""
_LISTED_SLOTS: Final = "SELECT first, last FROM slots WHERE state IN ('served', 'leaving')"
_VERSIONS: Final = f"""
    SELECT type, version, owner, count(*), sum(status = 'parked'), min(started_ns)
    FROM {{runs}} AND {LISTED} GROUP BY type, version, owner
"""
_OPEN: Final = "open_runs CROSS JOIN runs USING (run_id) WHERE TRUE"
_OPEN_OF_TYPES: Final = f"""{BY_START} CROSS JOIN open_runs USING (slot, run_id)
    WHERE type IN (SELECT value FROM json_each(:types)) AND status IN ('running', 'parked')"""
# The table has the alias ``runs``, because ``LISTED`` refers to ``runs.slot``.
_DORMANT: Final = f"""
    SELECT label, sum(total), min((
        SELECT min(since_ns) FROM dormant_lists AS lists
        WHERE lists.slot = runs.slot AND lists.label = runs.label
    ))
    FROM dormant_totals AS runs WHERE {LISTED} GROUP BY label
"""
_OLDEST_ACTOR: Final = f"""
    SELECT started_ns FROM {BY_START}
    WHERE type = :type AND status = 'running' AND version = {ACTOR_VERSION} AND closed_ns = 0
        AND {LISTED} ORDER BY started_ns LIMIT 1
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

    ``housekeeping`` has the workflow types that flowactor schedules for itself. Their runs are
    left out, unless the search is specific or they need attention.
    """
    criteria = asked.criteria
    omitted_types = () if _is_specific(criteria) else housekeeping
    cells = _Cells(criteria, select, omitted_types)
    found = _Found(asked, offset)
    for part in _parts(asked.criteria, select):
        for cell, search, size in cells.searches(part):
            found.add(cell, search, size)
    run_ids = [run_id for _, _, run_id in sorted(found.keys)[offset : offset + asked.limit]]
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
    return status == RunStatus.PARKED.value or (name == BACKUP_TYPE and status in _FAILURES)


def _parts(criteria: Criteria, select: Select) -> list[_Part]:
    """Split the criteria into parts that each have an index, and that do not overlap.

    Most runs of a queue are found by their attribute ``queue``. If that attribute says something
    else, the reserved attribute ``QUEUE_ROW`` has the run's real queue, and takes precedence.
    """
    if not criteria.queue:
        return [_Part(criteria)]
    by_attribute = _with_attribute(criteria, "queue", criteria.queue)
    actor = {"actor": f"{QUEUE_TYPE}/{criteria.queue}"}
    if criteria.or_attribute and not list(select(_DECLARED, actor)):
        return [_Part(by_attribute)]  # no such queue is declared, so this is an ordinary attribute
    by_row = _with_attribute(criteria, QUEUE_ROW, criteria.queue)
    return [_Part(by_attribute, lacking=(QUEUE_ROW,)), _Part(by_row)]


def _with_attribute(criteria: Criteria, name: str, value: str) -> Criteria:
    """Require one more attribute. The prefix ``s`` marks its value as a string."""
    return evolve(criteria, attributes=(*criteria.attributes, (name, f"s{value}")))


def _versions(types: Sequence[str], select: Select) -> Iterator[VersionCount]:
    """Yield the number of open runs for each version and owner, and the versions that each node
    has. If ``types`` is given, the runs of other types are not read.
    """
    sql = _VERSIONS.format(runs=_OPEN_OF_TYPES if types else _OPEN)
    user_types = json.dumps([name for name in types if name not in BUILT_IN_TYPES])
    rows = select(sql, {"types": user_types})
    loaded = [VersionCount(*row) for row in rows if row[0] not in BUILT_IN_TYPES]
    yield from loaded
    yield from _idle_actors(types, loaded, select)
    # Dormant runs are only on disk. They have no owner, and their totals are stored separately.
    for data, count, oldest_ns in select(_DORMANT, {}):
        label = records.decode(data)
        if not isinstance(label, OfVersion) or label.workflow_type in BUILT_IN_TYPES:
            continue
        if not types or label.workflow_type in types:
            yield VersionCount(
                label.workflow_type, label.version, NodeId(0), count, parked=0, oldest_ns=oldest_ns
            )
    for node, workflows in select(_CODE, {}):
        for name, version, *_ in records.decode_plain(workflows):
            if not types or name in types:
                yield VersionCount(name, version, node)


def _idle_actors(
    types: Sequence[str], loaded: Sequence[VersionCount], select: Select
) -> Iterator[VersionCount]:
    """An idle actor is only on disk, but its next message or reminder needs the code. There can be
    millions, so their number is derived from the stored sizes.
    """
    actors = SelectRuns(Criteria(tuple(types), actors=True), 0, REQUEST_NUMBER_MAX)
    idle = Counter[str]()
    for name, _, count in select_runs(actors, 0, select).counts:
        idle[name] += count
    for each in loaded:
        if each.version == ACTOR_VERSION:
            idle[each.workflow_type] -= each.runs
    for name, count in idle.items():
        if count > 0 and name not in BUILT_IN_TYPES:
            oldest_ns = min((row[0] for row in select(_OLDEST_ACTOR, {"type": name})), default=0)
            yield VersionCount(name, ACTOR_VERSION, NodeId(0), count, 0, oldest_ns)


class _Cells:
    """The cells that may have matches, according to their types, statuses, versions and flags.

    A *flag*, such as failing or paused, is a property that is stored in other tables. It is given
    as ``FROM ... WHERE`` clauses, and a run has the flag if any of them has a row for it. Each
    clause must call its table ``flagged``, and end with a condition that ``AND`` can extend.
    """

    def __init__(self, criteria: Criteria, select: Select, housekeeping: Collection[str]) -> None:
        self._criteria: Final = criteria
        self._housekeeping: Final = housekeeping
        self._select: Final = select
        # How many runs of each cell are not listed, because their hash slots are moving.
        self._hidden: Final = {(name, status): n for name, status, n in select(_HIDDEN, {})}
        # The number of runs of each selected cell by version, including the hidden runs.
        self._sizes: Final[dict[Cell, dict[int, int]]] = defaultdict(dict)
        for name, status, version, count in select(_SIZES, {}):
            if self._is_selected(name, status):
                self._sizes[name, status][version] = count
        # SQL conditions for the required flags, except for the flag that ``_among`` covers.
        self._flags: Final[list[str]] = []
        # If few runs have some required flag: their start times and run ids. Otherwise None.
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
        is_wanted_type = name in criteria.types if criteria.types else name not in BUILT_IN_TYPES
        if not is_wanted_type:
            return False
        if name in self._housekeeping and not _needs_attention(name, status):
            return False
        if criteria.statuses and status not in criteria.statuses:
            return False
        flags = (criteria.failing, criteria.paused, criteria.waiting_in, criteria.running_in)
        if any(flags) and not RunStatus(status).is_open:  # only open runs have flags
            return False
        if criteria.unresolved and status not in _IS_UNRESOLVED:
            return False
        return not criteria.repaired or _may_be_repaired(status)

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
        # Without any further criterion, the stored sizes give the number of matches.
        # Add a field here only if ``_sizes`` or ``versions`` accounts for it, or totals will be
        # wrong.
        is_plain = part == _Part(
            Criteria(
                criteria.types, criteria.statuses, version=criteria.version, actors=criteria.actors
            )
        )
        for cell, sizes in self._sizes.items():
            # The criteria ``version=0`` and ``actors=None`` match everything.
            versions = [
                version
                for version in sizes
                if criteria.version in (0, version)
                and criteria.actors in (None, version == ACTOR_VERSION)
            ]
            among = None if self._among is None else self._among[cell]
            if versions and among != []:  # None means no restriction, and [] no match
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
        """Return the SQL conditions for the runs of a cell, and how many listed runs have these
        versions. The number is None if it is unknown, as hidden runs are not counted by version.
        """
        workflow_type, status = cell
        conditions = list(self._flags)
        hidden = self._hidden.get(cell, 0)
        size = sum(self._sizes[cell][version] for version in versions) - hidden
        has_other_versions = len(versions) < len(self._sizes[cell])
        if has_other_versions:
            conditions.append(f"version IN ({', '.join(map(str, versions))})")
        if hidden:
            conditions.append(LISTED)
        if self._criteria.paused is False and RunStatus(status).is_open:
            conditions.append(f"NOT {_has_flag(_PAUSED)}")
        if self._criteria.repaired is not None and _may_be_repaired(status):
            conditions.append(f"{'' if self._criteria.repaired else 'NOT '}{is_repaired('runs')}")
        if self._criteria.unresolved is not None and (test := _IS_UNRESOLVED.get(status)):
            conditions.append(test if self._criteria.unresolved else f"NOT {test}")
        if self._criteria.without_successor:
            conditions.append(f"NOT {_HAS_SUCCESSOR}")
        if suffix := self._criteria.id_suffix:
            conditions.append(f"substr(runs.workflow_id, -{len(suffix)}) = {_literal(suffix)}")
        # Leave out deleted actors. A search for failures includes them for their failed messages.
        if status == RunStatus.RUNNING.value and not self._criteria.failing:
            sql = f"{_DELETED} AND {LISTED}" if hidden else _DELETED
            ((deleted,),) = self._select(sql, {"type": workflow_type, "status": status})
            if deleted and ACTOR_VERSION in versions:
                conditions.append("closed_ns = 0")
                size -= deleted
        return conditions, None if hidden and has_other_versions else size


def _may_be_repaired(status: str) -> bool:
    return not RunStatus(status).is_open and status != RunStatus.COMPLETED.value


def is_repaired(table: str) -> str:
    """Return an SQL condition that tests whether a fork has completed an unsuccessful run's work.

    The first half finds a fork with another workflow id. The second half follows the chain of forks
    that took over the run's id. This must agree with ``views.with_successor``.

    SQL cannot decode the records in ``origins``, so it compares their last bytes: a ``NotedFork``
    ends with its status, and a ``ForkedFrom`` with the run id of the origin. Their rows have the
    names ``'fork'`` and ``''``. A field appended to either record would break this comparison.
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
    name = _literal(error_type)
    is_called = f"{_ERROR_OF_STEP} = {name}"
    if "." not in error_type:
        is_called = f"substr('.' || {_ERROR_OF_STEP}, -1 - length({name})) = '.' || {name}"
    failing_steps, _ = _FAILING
    return (f"{failing_steps} AND {is_called}",)


def _literal(text: str) -> str:
    """An SQL expression for any string."""
    return f"CAST(x'{text.encode().hex()}' AS TEXT)"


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
        # How many of the first matches are needed. It is 0 if the request only counts.
        self._limit: Final = offset + asked.limit if asked.limit else 0
        self._left = asked.count_max  # the remaining budget for counting
        self.keys: Final[list[Key]] = []
        self.counts: Final = Counter[Cell]()
        self.is_exact = True

    def add(self, cell: Cell, search: CellSearch, size: int | None) -> None:
        """Add a cell. If it has few matches, one query gives both the count and the page."""
        after = self._asked.after
        if size is not None or not self.is_exact:
            self.counts[cell] += size or 0  # the size is known, or the budget is used up
        elif not self._limit or search.is_by_id_alone:
            self._count(cell, search.count(self._left + 1))
        else:
            has_page = self._count_by_fetching(cell, search)
            if has_page:
                return
        if self._limit:
            self.keys.sort()
            last_id = ""
            if len(self.keys) >= self._limit:  # the page is full, so later ids cannot be on it
                last_id, _, _ = self.keys[self._limit - 1]
            self.keys.extend(search.page(after, self._limit, last_id))

    def _count_by_fetching(self, cell: Cell, search: CellSearch) -> bool:
        """Count a cell's matches, if possible by fetching their keys. If these keys include all
        that the page needs from the cell, add them and return True.
        """
        after = self._asked.after
        needed_for_count = min(self._left, SHORT_MAX) + 1
        needed_for_page = 0 if after else self._limit
        most = max(needed_for_count, needed_for_page)
        keys, are_first = search.some(most)
        are_all = len(keys) < most
        exceeds_budget = len(keys) > self._left
        self._count(cell, len(keys) if are_all or exceeds_budget else search.count(self._left + 1))
        has_page = are_all or (are_first and after is None)
        if has_page:
            cursor = None if after is None else self._asked.criteria.order(after)
            self.keys.extend(key for key in keys if cursor is None or key > cursor)
        return has_page

    def _count(self, cell: Cell, found: int) -> None:
        counted = min(found, self._left)
        self.counts[cell] += counted
        self._left -= counted
        self.is_exact = counted == found


def _view(row: tuple[Any, ...]) -> RunView:
    """Convert a row of ``_VIEWS``."""
    run_id, filing = row[:2]
    view = run_view(summary_from_values(run_id, row[2:]))
    return view if filing is None else evolve(view, filing=records.decode(filing))
