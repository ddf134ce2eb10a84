"""Finds the runs of one type and status that match the criteria of a search.

For example, a search for the failed ``Order`` runs with the attributes ``tenant=acme`` and
``region=eu`` concerns the cell ``("Order", "failed")``, and reads two ranges of the attribute
index. If acme has 20 such runs, each is looked up in the region's range. If both ranges have many
thousands, they are intersected until the page is full.

Each criterion is a *source*: a part of an index that yields the start time and run id of its
matches. If one source is short, its runs are looked up in the others. Otherwise SQLite merges the
sources, which are all sorted by start time. Neither plan reads the rows of ``runs``, which would
take thirty times as long.

``BY_START``, ``BY_END`` and ``BY_ID`` are indexes of ``runs``. ``BY_VALUE`` and ``BY_NAME`` are
indexes of attributes. Queries for matches select the start time and the run id, which is what
``ORDER BY 1, 2`` refers to.

To add a criterion, append a field to ``Criteria``, and add a source to ``_sources`` or a condition
to ``_run_conditions``.

A change must preserve these rules (see ``tests/cluster/service/test_cell_search.py``):

- Both plans find the same runs. A new source must have the columns ``started_ns`` and ``run_id``,
  and list each run at most once, because lookups do not remove duplicates.
- The first source in ``_all`` is never an excluded one, because ``_merged`` subtracts from it.
- Some source restricts the runs to the cell's exact status. ``needs_runs`` decides whether that
  takes the table ``runs``.
- Plans recognize ``_CLOSED``, ``_PREFIX`` and the indexes by comparing strings, so use these
  constants unchanged.
"""

import json
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple

from flowactor.cluster.service.range_sql import in_range
from flowactor.codec import records
from flowactor.limits import REQUEST_NUMBER_MAX
from flowactor.machine.messages.relations import BY_PARENT
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import text_of
from flowactor.machine.retention.index import BY_NAME, BY_VALUE, phase_of
from flowactor.machine.rows.tables import BY_END, BY_ID, BY_START, ENDED_EARLY, ERRORS_BY_START
from flowactor.machine.values.failure_members import may_be_group, member_types
from flowactor.protocol.selection import Criteria, ListPlace
from flowactor.storage import Select

# ruff: noqa: S608  # strings from clients are passed as parameters

Cell = tuple[str, str]
Key = tuple[str, int, str]
"""A run's sort key, as ``Criteria.order`` returns it: the workflow id (empty unless the search has
an id prefix), the negated start time, and the run id. Newer runs therefore sort first.
"""

SHORT_MAX: Final = 1000
"""A source with fewer entries is short. So few runs can be looked up and sorted."""

_IN_CELL: Final = "type = :type AND status = :status"
_IN_PHASE: Final = "type = :type AND phase = :phase"
"""The attribute index has a *phase* instead of a status. All open statuses share one phase."""
_AFTER_EVERY_STRING: Final = "CAST(x'ff' AS TEXT)"
"""This byte never occurs in UTF-8."""
_PREFIX: Final = f"workflow_id >= :from_id AND workflow_id < :prefix || {_AFTER_EVERY_STRING}"
_CLOSED: Final = "closed_ns >= :closed_since_ns AND closed_ns < :closed_before_ns"
_STARTED: Final = "started_ns >= :since_ns AND started_ns < :before_ns"
# The runs after a cursor, in list order: newest first, and then by ascending run id.
_AFTER: Final = "(started_ns < :at_ns OR (started_ns = :at_ns AND run_id > :at_run))"
# The runs in ``CellSearch``'s argument ``among``, as a table.
_GIVEN: Final = "(SELECT value ->> 0 AS started_ns, value ->> 1 AS run_id FROM json_each(:given))"


class _Source(NamedTuple):
    """The entries of an index that meet a criterion.

    Attributes:
        table: the table and its index, as a ``FROM`` clause names them.
        bounds: the conditions by which the index is searched.
        filters: the conditions that each of these entries is tested for.
        is_excluded: a run must *not* be among these entries.
    """

    table: str
    bounds: str
    filters: tuple[str, ...] = ()
    is_excluded: bool = False

    def rows(self, *more: str) -> str:
        """The ``FROM`` and ``WHERE`` clauses for these entries, with ``more`` conditions."""
        return f"FROM {self.table} WHERE {' AND '.join((self.bounds, *self.filters, *more))}"

    def lookup(self) -> str:
        """An SQL condition that tests the run ``first`` of an outer query against this source."""
        rows = self.rows("started_ns = first.started_ns", "run_id = first.run_id")
        operator = "NOT EXISTS" if self.is_excluded else "EXISTS"
        return f"{operator} (SELECT 1 {rows})"


def _merged(sources: Sequence[_Source], *more: str) -> str:
    """Select the entries that all sources have. With an ``ORDER BY``, SQLite merges them lazily."""
    first, *rest = sources
    sql = f"SELECT started_ns, run_id {first.rows(_STARTED, *more)}"
    for each in rest:
        operator = "EXCEPT" if each.is_excluded else "INTERSECT"
        sql += f" {operator} SELECT started_ns, run_id {each.rows(_STARTED, *more)}"
    return sql


def _is_called(error_type: str, given: str) -> bool:
    """True if ``given`` is the name of this error type, with or without its module."""
    return given in (error_type, error_type.rpartition(".")[2])


class CellSearch:
    """The matching runs of one cell.

    Args:
        criteria: the caller handles their types, statuses, versions, queue and flags.
        lacking: the names of attributes that a run must not have.
        conditions: further SQL conditions for the columns of ``runs``.
        among: if given, only these runs match. Each is a start time and a run id.
    """

    def __init__(
        self,
        select: Select,
        cell: Cell,
        criteria: Criteria,
        *,
        lacking: Collection[str],
        conditions: Sequence[str],
        among: Sequence[tuple[int, str]] | None,
    ) -> None:
        self._select: Final = select
        self._criteria: Final = criteria
        workflow_type, status_name = cell
        status = RunStatus(status_name)
        # The SQL parameters that all queries share. A time of 0 in the criteria means no bound.
        self._values: Final[dict[str, Any]] = {
            "type": workflow_type,
            "status": status_name,
            "phase": phase_of(status),
            "prefix": criteria.id_prefix,
            "from_id": criteria.id_prefix,
            "since_ns": criteria.started_since_ns,
            "before_ns": criteria.started_before_ns or REQUEST_NUMBER_MAX,
            "closed_since_ns": max(1, criteria.closed_since_ns),  # open runs have the end time 0
            "closed_before_ns": criteria.closed_before_ns or REQUEST_NUMBER_MAX,
            "given": json.dumps(among),
        }
        # The conditions on the columns of ``runs``, and the sources in all other tables.
        self._conditions: Final = (*self._run_conditions(), *conditions)
        self._others: Final = [*self._sources(), *self._exclusions(lacking)]
        # For closed runs, the indexes of attributes and errors already select the cell's status.
        has_attribute = bool(criteria.attributes or criteria.bounds)
        is_status_implied = not status.is_open and (has_attribute or bool(criteria.error_type))
        needs_runs = bool(self._conditions) or not is_status_implied
        runs = [_Source(BY_START, _IN_CELL, self._conditions)]
        # Every source that a match has to satisfy.
        self._all: Final = runs + self._others if needs_runs else self._others
        has_other_source = bool(self._others) or among is not None
        has_start_bound = bool(criteria.started_since_ns or criteria.started_before_ns)
        has_other_index = has_other_source or has_start_bound or _CLOSED in self._conditions
        self.is_by_id_alone: Final = bool(criteria.id_prefix) and not has_other_index
        """True if only the index of ids can help. It then counts and pages without a lookup."""
        if criteria.closed_before_ns:
            self._skip_later_starts()
        # The plan: the source whose runs are looked up in the others, or None to merge them all.
        self._short: Final = self._shortest() if among is None else _Source(_GIVEN, "TRUE")
        if criteria.id_prefix and self._short is None:
            self._skip_to_oldest()

    def _parameter(self, value: object) -> str:
        """Bind a value for the queries of this search, and return its placeholder."""
        name = f"value{len(self._values)}"
        self._values[name] = value
        return f":{name}"

    def _run_conditions(self) -> Iterator[str]:
        if self._criteria.id_prefix:
            yield _PREFIX
        if self._criteria.closed_since_ns or self._criteria.closed_before_ns:
            yield _CLOSED

    def _sources(self) -> Iterator[_Source]:
        criteria = self._criteria
        parameter = self._parameter
        if criteria.parent:
            yield _Source(BY_PARENT, f"parent = {parameter(criteria.parent)} AND type = :type")
        # With ``failing``, the error type is about the run's steps, which the caller handles.
        if criteria.error_type and not criteria.failing:
            yield self._errors(criteria.error_type)
        for name, value in criteria.attributes:
            equal = f"name = {parameter(name)} AND value = {parameter(text_of(value))}"
            yield _Source(BY_VALUE, f"{equal} AND {_IN_PHASE}")
        for name in dict.fromkeys(bound.name for bound in criteria.bounds):
            test = in_range([bound for bound in criteria.bounds if bound.name == name], parameter)
            yield _Source(BY_NAME, f"name = {parameter(name)} AND {_IN_PHASE}", (test,))

    def _exclusions(self, names: Collection[str]) -> Iterator[_Source]:
        """Yield an excluded source for each of these attributes, unless no run has it anyway."""
        for name in names:
            bounds = f"name = {self._parameter(name)} AND {_IN_PHASE}"
            source = _Source(BY_NAME, bounds, is_excluded=True)
            if self._count(f"SELECT 1 {source.rows()}", 1):
                yield source

    def _errors(self, given: str) -> _Source:
        """The runs that failed with this type of error, alone or inside an exception group."""
        known = list(self._error_types())
        matching = [name for name in known if _is_called(name, given)]
        groups = [name for name in known if may_be_group(name) and name not in matching]
        runs_with_member = self._in_groups(groups, given) if groups else []
        searched = matching + groups if runs_with_member else matching
        names = ", ".join(map(self._parameter, searched)) or "NULL"
        source = _Source(ERRORS_BY_START, f"type = :type AND error IN ({names})")
        if not runs_with_member:
            return source
        # A run that failed with a group matches only if the group contains the type.
        run_ids = f"SELECT value FROM json_each({self._parameter(json.dumps(runs_with_member))})"
        group_names = ", ".join(map(self._parameter, groups))
        condition = f"(error NOT IN ({group_names}) OR run_id IN ({run_ids}))"
        return source._replace(filters=(condition,))

    def _in_groups(self, groups: list[str], given: str) -> list[str]:
        """The runs whose exception group contains the type. No index lists the members, so this
        decodes each distinct failure that mentions the name.
        """
        names = ", ".join(map(self._parameter, groups))
        failed = f"SELECT run_id FROM {ERRORS_BY_START} WHERE type = :type AND error IN ({names})"
        sql = f"""SELECT failure, json_group_array(run_id) FROM runs
            WHERE run_id IN ({failed} AND {_STARTED}) AND instr(failure, :name) GROUP BY failure"""
        return [
            run_id
            for failure, runs in self._query(sql, name=given.encode())
            if any(_is_called(name, given) for name in member_types(records.decode(failure)))
            for run_id in json.loads(runs)
        ]

    def _error_types(self) -> Iterator[str]:
        """The qualified names of the cell's errors. This jumps from one name to the next."""
        if self._values["status"] != RunStatus.FAILED.value:
            return
        rows = f"FROM {ERRORS_BY_START} WHERE type = :type AND error > :last"
        name = ""
        while found := self._query(f"SELECT error {rows} ORDER BY 1 LIMIT 1", last=name):
            ((name,),) = found
            yield name

    # -- plans ------------------------------------------------------------------------------------

    def _narrow_indexes(self) -> Iterator[_Source]:
        """The indexes of ``runs`` that can be searched by a criterion other than the start time."""
        if _CLOSED in self._conditions:
            yield _Source(BY_END, f"{_IN_CELL} AND {_CLOSED}")
        if _PREFIX in self._conditions:
            yield _Source(BY_ID, f"{_IN_CELL} AND {_PREFIX}")

    def _shortest(self) -> _Source | None:
        """Return the source with the fewest entries, if it is short and there is a choice."""
        if self.is_by_id_alone:
            # This is ``BY_ID``. It is used even if it is not short.
            return next(self._narrow_indexes())
        candidates = [(each, each.bounds) for each in self._narrow_indexes()]
        included = (each for each in reversed(self._all) if not each.is_excluded)
        candidates += [(each, f"{each.bounds} AND {_STARTED}") for each in included]
        if len(candidates) <= 1:
            return None
        shortest = None
        size_to_beat = SHORT_MAX
        for source, bounds in candidates:
            size = self._count(f"SELECT 1 FROM {source.table} WHERE {bounds}", size_to_beat)
            if size < size_to_beat:
                shortest = source
                size_to_beat = size
        return shortest

    def _skip_later_starts(self) -> None:
        """Derive an upper bound for the start time from ``closed_before``, so that a list need not
        scan the newer runs. The bound allows for the rare runs whose recorded end precedes their
        start.
        """
        sql = f"SELECT max(started_ns) FROM {ENDED_EARLY} AND {_IN_CELL} AND {_CLOSED}"
        ((latest_ns,),) = self._query(sql)
        limit_ns = max(self._criteria.closed_before_ns, (latest_ns or 0) + 1)
        self._values["before_ns"] = min(self._values["before_ns"], limit_ns)

    def _skip_to_oldest(self) -> None:
        """Raise the lower bound of the start time to the oldest possible match. A list by id looks
        up each run until it has a page. Ids often grow with time, so this spares it many lookups.
        """
        if included := [each for each in self._others if not each.is_excluded]:
            oldest = self._query(f"{_merged(included)} ORDER BY 1, 2 LIMIT 1")
            self._values["since_ns"] = oldest[0][0] if oldest else REQUEST_NUMBER_MAX

    def _looked_up(self, first: _Source, *more: str) -> str:
        """Select the entries of one source that all the others have too."""
        others = self._all
        columns = "started_ns, run_id"
        if first.table in (BY_END, BY_ID, BY_START):
            # An index of ``runs`` tests the conditions itself, which saves a lookup in that table.
            first = first._replace(filters=self._conditions)
            others = self._others
            columns += ", workflow_id"
        lookups = " AND ".join(each.lookup() for each in others if each is not first) or "TRUE"
        rows = f"SELECT {columns} {first.rows(_STARTED, *more)}"
        return f"SELECT started_ns, run_id FROM ({rows}) AS first WHERE {lookups}"

    def _matches(self, *more: str) -> str:
        """Select the start time and run id of each match."""
        if self._short is not None:
            return self._looked_up(self._short, *more)
        return _merged(self._all, *more)

    # -- results ----------------------------------------------------------------------------------

    def count(self, most: int) -> int:
        """Count the matches, up to ``most``."""
        if self._short is None and len(self._all) > 1:
            return self._count(f"{self._matches()} ORDER BY 1, 2", most)  # a merge needs an order
        if self._short is None and self._conditions in ((_CLOSED,), (_PREFIX,)):
            # The only criterion has its own index, so count a range of that index.
            return self._count(self._looked_up(next(self._narrow_indexes())), most)
        return self._count(self._matches(), most)

    def some(self, most: int) -> tuple[list[Key], bool]:
        """Return all matches, or at least ``most`` of them, in the fastest way. Also return whether
        they are the first ones in list order.
        """
        if self._criteria.id_prefix and self._short is None and self._others:
            # A merge yields the matches by start time, whereas this list is ordered by id.
            return self._keys(f"{self._matches()} ORDER BY 1, 2", most), False
        return self.page(None, most), True

    def page(self, after: ListPlace | None, limit: int, last_id: str = "") -> list[Key]:
        """Return the first ``limit`` matches after a cursor, and perhaps more, in any order. A list
        by id may leave out the ids after ``last_id``.
        """
        if self._criteria.id_prefix:
            return self._page_by_id(after, limit, last_id or self._criteria.id_prefix)
        more: tuple[str, ...] = ()
        overrides: dict[str, Any] = {}
        if after is not None:
            # SQLite seeks by one of two bounds on a column, so there must be only one.
            before_ns = min(self._values["before_ns"], after.started_ns + 1)
            more = (_AFTER,)
            overrides = {"at_ns": after.started_ns, "at_run": after.run_id, "before_ns": before_ns}
        matches = self._matches(*more)
        keys = sorted(self._keys(f"{matches} ORDER BY 1 DESC, 2 DESC", limit + 1, **overrides))
        if len(keys) <= limit:
            return keys
        (_, previous_start, _), (_, last_start, _) = keys[-2:]
        if previous_start != last_start:
            return keys
        # The page ends among runs with the same start time. They are listed by ascending run id,
        # but the index was read backwards, so read the runs of that instant again, forwards.
        started_ns = -last_start
        overrides |= {"since_ns": started_ns, "before_ns": started_ns + 1}
        return list({*keys, *self._keys(f"{matches} ORDER BY 1, 2", limit, **overrides)})

    def _page_by_id(self, after: ListPlace | None, limit: int, last_prefix: str) -> list[Key]:
        """Return a page in the order of workflow ids, up to the ids that start with
        ``last_prefix``. The matches of a short source are sorted. Without such a source, the index
        of ids is read in order, and each run is looked up in the other sources.
        """
        # These values override ``_values`` for one query. In ``_PREFIX``, ``from_id`` is the lower
        # bound of the ids, and ``prefix`` gives only the upper bound.
        cursor: dict[str, Any] = {"prefix": last_prefix}
        is_later = "TRUE"
        if after is not None:
            cursor |= {
                "at_ns": after.started_ns,
                "at_id": after.workflow_id,
                "at_run": after.run_id,
            }
            cursor["from_id"] = max(self._criteria.id_prefix, after.workflow_id)
            is_later = f"(workflow_id != :at_id OR {_AFTER})"
        if self._short is not None and self._short.table != BY_ID:
            rows = f"({self._matches()}) CROSS JOIN {BY_START} USING (started_ns, run_id)"
            sql = f"SELECT started_ns, run_id FROM {rows} WHERE {_IN_CELL} AND {is_later}"
        else:
            sql = self._looked_up(_Source(BY_ID, _IN_CELL), is_later)
        return self._keys(f"{sql} ORDER BY workflow_id, started_ns DESC, run_id", limit, **cursor)

    def _keys(self, matches: str, most: int, **values: Any) -> list[Key]:
        """Run a query, and return the sort keys of its first ``most`` matches. They are fetched as
        one JSON array, because Python has to reacquire the GIL for each row of a result.
        """
        workflow_id = "''"
        if self._criteria.id_prefix:
            same_run = "started_ns = found.started_ns AND run_id = found.run_id"
            workflow_id = f"(SELECT workflow_id FROM {BY_START} WHERE {_IN_CELL} AND {same_run})"
        keys = f"json_group_array(json_array({workflow_id}, -started_ns, run_id))"
        sql = f"SELECT {keys} FROM ({matches} LIMIT :most + 0) AS found"
        ((found,),) = self._query(sql, most=most, **values)
        return list(map(tuple, json.loads(found)))

    def _count(self, rows: str, most: int) -> int:
        # With a bare parameter as its limit, SQLite would compile the statement at each use.
        ((found,),) = self._query(f"SELECT count(*) FROM ({rows} LIMIT :most + 0)", most=most)
        return int(found)

    def _query(self, sql: str, **values: Any) -> list[tuple[Any, ...]]:
        return list(self._select(sql, self._values | values))
